// `terrace bench`: parses the options and runs the chosen benchmark.
#include <memory>

#include "base/limits.h"
#include "base/loop/io_threads.h"
#include "tools/evaluation/bench/bench.h"
#include "tools/evaluation/commands.h"

namespace terrace {
namespace {
void add_common(Command command, BenchOptions* options) {
  command.add_option("--rounds", &options->rounds, "Rounds; figures are their medians")
      .range(1u, 1000u)
      .show_default();
  command.add_duration("--seconds-per-round", &options->seconds_per_round, "Length of each part")
      .range(0.05, 3600.0)
      .show_default();
  command.add_flag("--check", &options->check, "Exit 1 when a bar does not hold");
  command
      .add_option("--directory", &options->directory,
                  "Where the node and fio get their files, on the disk to measure")
      .show_default();
  command.add_option("--node-cpus", &options->node_cpus, "CPUs of the node's data loop, as in 0-3");
  command.add_option("--client-cpus", &options->client_cpus, "CPUs of the client's data thread");
  command
      .add_option("--io-threads", &options->io_threads,
                  "Of node and client; 1: their loops move the bytes; 0: by the number of CPUs")
      .range(0u, kIoThreadsMax)
      .show_default();
  command
      .add_duration("--poll-us", &options->poll_us,
                    "How long both look for work before they sleep; 0: event wait", microseconds(1))
      .range(0u, 1'000'000u)
      .show_default();
}

template <class Options>
using Bench = StatusOr<BenchReport> (*)(const Options&, const Globals&);

/// Runs `bench` if `command` is chosen.
template <class Options>
void run_when_chosen(Command command, Invocation* invocation, std::shared_ptr<Options> options,
                     Bench<Options> bench) {
  const std::string name = "bench " + command.name();
  command.when_chosen([=] {
    invocation->run = [=](const Globals& globals) {
      const StatusOr<BenchReport> report = bench(*options, globals);
      if (report.ok()) return print_report(*report, globals, *options);
      report_failure(globals, name, report.status());
      return kExitError;  // for every error, because nothing was measured
    };
  });
}

void add_chunk_options(Command command, ChunkBenchOptions* options) {
  add_common(command, options);
  command.add_size("--chunk-mib", &options->chunk_mib, "Size of a chunk", kMiB)
      .range(uint64_t{1}, uint64_t{1024})
      .show_default();
  command.add_option("--layers", &options->layers, "Layers of a chunk")
      .range(1u, 512u)
      .show_default();
  command.add_option("--connections", &options->connections, "Data connections")
      .range(1u, 15u)
      .show_default();
  command.add_option("--depth", &options->depth, "Operations in flight")
      .range(1u, 256u)
      .show_default();
  command.add_size("--working-set-mib", &options->working_set_mib, "Bytes of all chunks", kMiB)
      .range(uint64_t{1}, uint64_t{65536})
      .show_default();
}

void add_tier_option(Command command, ChunkBenchOptions* options) {
  command.add_choice("--tier", &options->tier, {{"dram", Tier::dram}, {"nvme", Tier::nvme}},
                     "Where the chunks lie (default dram)");
}

void add_transport_option(Command command, ChunkBenchOptions* options,
                          const std::vector<std::string>& transports) {
  command
      .add_option("--transport", &options->transport,
                  "How bytes travel; rdma needs a device, and perftest for its ceiling")
      .one_of(transports)
      .show_default();
}

void add_fetch(Command bench, Invocation* invocation) {
  const Command command = bench.add_command("fetch", "Chunks from a tier into registered memory");
  auto options = std::make_shared<ChunkBenchOptions>();
  add_chunk_options(command, options.get());
  add_tier_option(command, options.get());
  add_transport_option(command, options.get(), {"tcp", "shm", "view", "rdma"});
  command
      .add_option("--block-tokens", &options->block_tokens,
                  "Tokens per block of the paged cache that is also fetched into")
      .range(1u, 65536u)
      .show_default();
  command.add_option("--batch", &options->batch, "Chunks of one fetch")
      .range(1u, 512u)
      .show_default();
  command.add_flag("!--no-redis", &options->redis, "Leave out the comparison with Redis");
  command.footer(
      examples("  terrace bench fetch --transport tcp --tier dram --check\n"
               "  terrace bench fetch --transport shm --check\n"
               "  terrace bench fetch --transport view --check\n"
               "  terrace bench fetch --transport rdma --chunk-mib 8 --working-set-mib 64\n"
               "  terrace bench fetch --tier nvme --directory /mnt/nvme --json\n"));
  run_when_chosen(command, invocation, options, &bench_fetch);
}

void add_put_bench(Command bench, Invocation* invocation) {
  const Command command = bench.add_command("put", "Chunks out of registered memory into a tier");
  auto options = std::make_shared<ChunkBenchOptions>();
  add_chunk_options(command, options.get());
  add_tier_option(command, options.get());
  command.footer(
      examples("  terrace bench put --tier nvme --check\n"
               "  terrace bench put --tier dram --depth 4 --json\n"));
  run_when_chosen(command, invocation, options, &bench_put);
}

void add_pressure(Command bench, Invocation* invocation) {
  const Command command =
      bench.add_command("pressure", "Puts at line rate into a node whose tiers are all full");
  auto options = std::make_shared<ChunkBenchOptions>();
  options->seconds_per_round = 12;
  options->chunk_mib = 4;
  add_chunk_options(command, options.get());
  command.footer(
      examples("  terrace bench pressure --check\n"
               "  terrace bench pressure --rounds 10 --seconds-per-round 60 --json\n"));
  run_when_chosen(command, invocation, options, &bench_pressure);
}

void add_promotion(Command bench, Invocation* invocation) {
  const Command command = bench.add_command(
      "promotion", "Chunks from nvme while every one of them becomes a dram copy");
  auto options = std::make_shared<ChunkBenchOptions>();
  options->chunk_mib = 8;
  options->working_set_mib = 1024;
  add_chunk_options(command, options.get());
  command.footer(
      examples("  terrace bench promotion --check\n"
               "  terrace bench promotion --directory /mnt/nvme --json\n"));
  run_when_chosen(command, invocation, options, &bench_promotion);
}

void add_small(Command bench, Invocation* invocation) {
  const Command command =
      bench.add_command("small", "Batches of small objects beside as many bytes in one chunk");
  auto options = std::make_shared<SmallBenchOptions>();
  options->seconds_per_round = 1;
  add_common(command, options.get());
  command.add_choice("--tier", &options->tier, {{"dram", Tier::dram}, {"nvme", Tier::nvme}},
                     "Where the objects lie (default dram)");
  command.add_option("--transport", &options->transport, "How bytes travel")
      .one_of({"tcp", "shm"})
      .show_default();
  command.add_option("--objects", &options->objects, "Objects of one fetch or put")
      .range(1u, kKeysPerRequestMax)
      .show_default();
  command.add_size("--object-kib", &options->object_kib, "Size of an object", kKiB)
      .range(uint64_t{4}, uint64_t{65536})
      .show_default();
  command.add_option("--layers", &options->layers, "Layers or sections of an object")
      .range(1u, 512u)
      .show_default();
  command.add_option("--connections", &options->connections, "Data connections")
      .range(1u, 15u)
      .show_default();
  command.add_option("--depth", &options->depth, "Operations in flight")
      .range(1u, 64u)
      .show_default();
  command.add_size("--working-set-mib", &options->working_set_mib, "Bytes of all objects", kMiB)
      .range(uint64_t{1}, uint64_t{4096})
      .show_default();
  command.footer(
      examples("  terrace bench small --check\n"
               "  terrace bench small --transport shm --depth 4 --json\n"
               "  terrace bench small --tier nvme --directory /mnt/nvme\n"));
  run_when_chosen(command, invocation, options, &bench_small);
}

void add_latency(Command bench, Invocation* invocation) {
  const Command command =
      bench.add_command("latency", "One small request at a time: lookups, and fetches of 64 KiB");
  auto options = std::make_shared<BenchOptions>();
  add_common(command, options.get());
  command.footer(
      examples("  terrace bench latency --check\n"
               "  terrace bench latency --rounds 10 --json\n"));
  run_when_chosen(command, invocation, options, &bench_latency);
}

void add_lookup(Command bench, Invocation* invocation) {
  const Command command = bench.add_command("lookup", "Batches of keys, alone and beside a fetch");
  auto options = std::make_shared<LookupBenchOptions>();
  add_common(command, options.get());
  command.add_option("--objects", &options->objects, "Objects in the index")
      .range(uint64_t{1}, uint64_t{4'000'000})
      .show_default();
  command.add_option("--batch", &options->batch, "Keys of one lookup").show_default();
  command.add_option("--depth", &options->depth, "Lookups in flight")
      .range(1u, 256u)
      .show_default();
  command.add_option("--connections", &options->connections, "Data connections")
      .range(1u, 15u)
      .show_default();
  command.add_option("--paced", &options->paced_per_second, "Lookups per second beside the fetch")
      .range(1u, 100'000u)
      .show_default();
  command.footer(
      examples("  terrace bench lookup --check\n"
               "  terrace bench lookup --objects 1000000 --json\n"));
  run_when_chosen(command, invocation, options, &bench_lookup);
}

void add_index(Command bench, Invocation* invocation) {
  const Command command =
      bench.add_command("index", "Memory per object, and recovery after SIGKILL");
  auto options = std::make_shared<IndexBenchOptions>();
  add_common(command, options.get());
  command.add_option("--objects", &options->objects, "Objects of 4 KiB to store")
      .range(uint64_t{1}, uint64_t{10'000'000})
      .show_default();
  command.add_option("--depth", &options->depth, "Puts of 128 objects in flight")
      .range(1u, 64u)
      .show_default();
  command.footer(
      examples("  terrace bench index --check\n"
               "  terrace bench index --objects 100000 --json\n"));
  run_when_chosen(command, invocation, options, &bench_index);
}

void add_plan(Command bench, Invocation* invocation) {
  const Command command =
      bench.add_command("plan", "Load or compute: prompts over links of any speed");
  auto options = std::make_shared<PlanBenchOptions>();
  options->rounds = 3;
  command.add_option("--rounds", &options->rounds, "Rounds; figures are their medians")
      .range(1u, 1000u)
      .show_default();
  command.add_flag("--check", &options->check, "Exit 1 when a bar does not hold");
  command.add_option("--directory", &options->directory, "Where the node gets its files")
      .show_default();
  command.add_option("--model", &options->model, "Attention of the engine's built-in model")
      .one_of({"grouped", "multi-head"})
      .show_default();
  command.add_option("--prompt-tokens", &options->prompt_tokens, "Length of the longest prompt")
      .range(1024u, 16384u)
      .show_default();
  command.add_option("--plot", &options->plot, "Draw the times into this PNG file");
  command.footer(
      examples("  terrace bench plan --check\n"
               "  terrace bench plan --model multi-head --plot plan.png\n"));
  command.when_chosen([=] {
    invocation->run = [=](const Globals& globals) { return bench_plan(*options, globals); };
  });
}

void add_restart(Command bench, Invocation* invocation) {
  const Command command =
      bench.add_command("restart", "DRAM hits after SIGKILL, the memory kept meanwhile");
  auto options = std::make_shared<RestartBenchOptions>();
  options->rounds = 3;
  add_common(command, options.get());
  command.add_size("--chunk-mib", &options->chunk_mib, "Size of a chunk", kMiB)
      .range(uint64_t{1}, uint64_t{1024})
      .show_default();
  command.add_size("--working-set-mib", &options->working_set_mib, "Bytes of all chunks", kMiB)
      .range(uint64_t{1024}, uint64_t{1048576})
      .show_default();
  command.footer(
      examples("  terrace bench restart --check\n"
               "  terrace bench restart --working-set-mib 8192 --check\n"));
  run_when_chosen(command, invocation, options, &bench_restart);
}
}  // namespace

void add_bench(Command app, Invocation* invocation) {
  const Command command =
      app.add_command("bench", "Measure a node beside this machine's own ceilings");
  command.require_command();
  add_fetch(command, invocation);
  add_put_bench(command, invocation);
  add_pressure(command, invocation);
  add_promotion(command, invocation);
  add_small(command, invocation);
  add_latency(command, invocation);
  add_lookup(command, invocation);
  add_index(command, invocation);
  add_plan(command, invocation);
  add_restart(command, invocation);
  command.footer(
      examples("  terrace bench fetch --tier dram --check\n"
               "  terrace bench put --tier nvme --json\n"
               "  terrace bench lookup\n"
               "  terrace bench index --objects 100000\n"));
}
}  // namespace terrace
