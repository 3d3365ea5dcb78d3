// `terrace bench`: parses the options and runs the chosen benchmark.
#include <memory>

#include "base/limits.h"
#include "base/loop/io_threads.h"
#include "tools/evaluation/bench/bench.h"
#include "tools/evaluation/commands.h"

namespace terrace {
namespace {
/// An option from 1 to `max`.
void add_count(Command command, const char* name, uint32_t* value, uint32_t max, const char* help) {
  command.add_option(name, value, help).range(1u, max).show_default();
}

void add_report_options(Command command, BenchOptions* options) {
  add_count(command, "--rounds", &options->rounds, 1000, "Rounds; figures are their medians");
  command.add_flag("--check", &options->check,
                   "Exit 1 when a target is missed, 2 when a figure could not be measured");
  command
      .add_option("--directory", &options->directory,
                  "Where the node and fio get their files, on the disk to measure")
      .show_default();
}

void add_round_length(Command command, BenchOptions* options) {
  command
      .add_duration("--seconds-per-round", &options->seconds_per_round,
                    "Duration of each measurement in a round")
      .range(0.05, 3600.0)
      .show_default();
}

void add_common(Command command, BenchOptions* options) {
  add_report_options(command, options);
  add_round_length(command, options);
  command.add_option("--node-cpus", &options->node_cpus, "CPUs of the node's data loop, as in 0-3");
  command.add_option("--client-cpus", &options->client_cpus, "CPUs of the client's data thread");
  command
      .add_option("--io-threads", &options->io_threads,
                  "I/O threads of the node and of the client. 1: their event loops move the bytes. "
                  "0: by the number of CPUs")
      .range(0u, kIoThreadsMax)
      .show_default();
  command
      .add_duration("--poll-us", &options->poll_us,
                    "Time for which the node and the client poll before they sleep",
                    microseconds(1))
      .range(0u, 1'000'000u)
      .show_default();
}

void add_connections(Command command, BenchOptions* options, uint32_t depth_max) {
  add_count(command, "--connections", &options->connections, 15, "Data connections");
  add_count(command, "--depth", &options->depth, depth_max, "Operations in flight");
}

void add_chunk_size(Command command, BenchOptions* options) {
  command.add_size("--chunk-mib", &options->chunk_mib, "Size of a chunk", kMiB)
      .range(uint64_t{1}, uint64_t{1024})
      .show_default();
}

void add_working_set(Command command, BenchOptions* options, uint64_t min_mib, uint64_t max_mib) {
  command.add_size("--working-set-mib", &options->working_set_mib, "Bytes of all objects", kMiB)
      .range(min_mib, max_mib)
      .show_default();
}

void add_tier_option(Command command, BenchOptions* options) {
  command.add_choice("--tier", &options->tier, {{"dram", Tier::dram}, {"nvme", Tier::nvme}},
                     "The tier of the objects (default dram)");
}

void add_chunk_options(Command command, BenchOptions* options) {
  add_common(command, options);
  add_chunk_size(command, options);
  add_count(command, "--layers", &options->layers, 512, "Layers of a chunk");
  add_connections(command, options, 256);
  add_working_set(command, options, 1, 65536);
}

void fetch_options(Command command, BenchOptions* options) {
  add_chunk_options(command, options);
  add_tier_option(command, options);
  command
      .add_option("--transport", &options->transport,
                  "The transport; rdma needs a device, and perftest for its ceiling")
      .one_of({"tcp", "shm", "view", "rdma"})
      .show_default();
  add_count(command, "--block-tokens", &options->block_tokens, 65536,
            "Tokens per block of the paged cache that is also fetched into");
  add_count(command, "--batch", &options->batch, 512, "Chunks of one fetch");
  command.add_flag("!--no-redis", &options->redis, "Leave out the comparison with Redis");
  command.footer(
      examples("  terrace bench fetch --transport tcp --tier dram --check\n"
               "  terrace bench fetch --transport shm --check\n"
               "  terrace bench fetch --transport view --check\n"
               "  terrace bench fetch --transport rdma --chunk-mib 8 --working-set-mib 64\n"
               "  terrace bench fetch --tier nvme --directory /mnt/nvme --json\n"));
}

void put_options(Command command, BenchOptions* options) {
  add_chunk_options(command, options);
  add_tier_option(command, options);
  command.footer(
      examples("  terrace bench put --tier nvme --check\n"
               "  terrace bench put --tier dram --depth 4 --json\n"));
}

void pressure_options(Command command, BenchOptions* options) {
  options->seconds_per_round = 12;
  options->chunk_mib = 4;
  add_chunk_options(command, options);
  command.footer(
      examples("  terrace bench pressure --check\n"
               "  terrace bench pressure --rounds 10 --seconds-per-round 60 --json\n"));
}

void promotion_options(Command command, BenchOptions* options) {
  options->tier = Tier::nvme;
  options->chunk_mib = 8;
  options->working_set_mib = 1024;
  add_chunk_options(command, options);
  command.footer(
      examples("  terrace bench promotion --check\n"
               "  terrace bench promotion --directory /mnt/nvme --json\n"));
}

void small_options(Command command, BenchOptions* options) {
  options->seconds_per_round = 1;
  options->objects = 512;
  options->layers = 4;
  options->depth = 1;
  options->working_set_mib = 256;
  add_common(command, options);
  add_tier_option(command, options);
  command.add_option("--transport", &options->transport, "The transport")
      .one_of({"tcp", "shm"})
      .show_default();
  add_count(command, "--objects", &options->objects, kKeysPerRequestMax,
            "Objects of one fetch or put");
  command.add_size("--object-kib", &options->object_kib, "Size of an object", kKiB)
      .range(uint64_t{4}, uint64_t{65536})
      .show_default();
  add_count(command, "--layers", &options->layers, 512, "Layers or sections of an object");
  add_connections(command, options, 64);
  add_working_set(command, options, 1, 4096);
  command.footer(
      examples("  terrace bench small\n"
               "  terrace bench small --transport shm --depth 4 --json\n"
               "  terrace bench small --tier nvme --directory /mnt/nvme\n"));
}

void latency_options(Command command, BenchOptions* options) {
  add_common(command, options);
  command.footer(
      examples("  terrace bench latency\n"
               "  terrace bench latency --rounds 10 --json\n"));
}

void lookup_options(Command command, BenchOptions* options) {
  options->objects = 100'000;
  options->batch = 128;
  options->working_set_mib = 256;  // of the fetches beside the lookups
  add_common(command, options);
  add_count(command, "--objects", &options->objects, 4'000'000, "Objects in the index");
  add_count(command, "--batch", &options->batch, kKeysPerRequestMax, "Keys of one lookup");
  add_connections(command, options, 256);
  add_count(command, "--paced", &options->paced_per_second, 100'000,
            "Lookups per second beside the fetch");
  command.footer(
      examples("  terrace bench lookup --check\n"
               "  terrace bench lookup --objects 1000000 --json\n"));
}

void host_options(Command command, BenchOptions* options) {
  options->io_threads = 2;
  add_report_options(command, options);
  add_count(command, "--io-threads", &options->io_threads, kIoThreadsMax,
            "I/O threads of the node and of the client. 1: their event loops move the bytes");
  command.add_option("--path", &options->path, "What to measure")
      .one_of({"all", "views", "tcp", "nvme", "save", "lookup"})
      .show_default();
  command.add_option("--baseline", &options->baseline,
                     "The terraced of an older release, to measure in turns");
  command.footer(
      examples("  terrace bench host --directory /mnt/nvme\n"
               "  terrace bench host --baseline old/bin/terraced --check\n"));
}

void index_options(Command command, BenchOptions* options) {
  options->objects = 1'000'000;
  options->depth = 8;
  add_common(command, options);
  add_count(command, "--objects", &options->objects, 10'000'000, "Objects of 4 KiB to store");
  add_count(command, "--depth", &options->depth, 64, "Puts of 128 objects in flight");
  command.footer(
      examples("  terrace bench index --check\n"
               "  terrace bench index --objects 100000 --json\n"));
}

void scale_options(Command command, BenchOptions* options) {
  options->objects = 10'000'000;
  options->batch = 128;
  options->seconds_per_round = 1;
  add_report_options(command, options);
  add_round_length(command, options);
  add_count(command, "--objects", &options->objects, 100'000'000, "Objects of the larger store");
  add_count(command, "--batch", &options->batch, kKeysPerRequestMax, "Keys of one lookup");
  command.footer(
      examples("  terrace bench scale --check\n"
               "  terrace bench scale --objects 1000000 --json\n"));
}

void plan_options(Command command, BenchOptions* options) {
  options->rounds = 3;
  add_report_options(command, options);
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
}

void restart_options(Command command, BenchOptions* options) {
  options->rounds = 3;
  options->chunk_mib = 8;
  options->working_set_mib = 1024;
  add_common(command, options);
  add_chunk_size(command, options);
  add_working_set(command, options, 1024, 1048576);
  command.footer(
      examples("  terrace bench restart --check\n"
               "  terrace bench restart --working-set-mib 8192 --check\n"));
}

struct Benchmark {
  const char* name;
  const char* help;
  void (*add_options)(Command, BenchOptions*);
  StatusOr<BenchReport> (*run)(const BenchOptions&, const Globals&);  // null: bench_plan()
};
constexpr Benchmark kBenchmarks[] = {
    {"fetch", "Measure fetches of chunks from a tier", fetch_options, bench_fetch},
    {"put", "Measure puts of chunks into a tier", put_options, bench_put},
    {"pressure", "Measure puts at full speed into a node whose tiers are all full",
     pressure_options, bench_pressure},
    {"promotion", "Measure fetches from NVMe that promote every chunk to DRAM", promotion_options,
     bench_promotion},
    {"small", "Compare batches of small objects with as many bytes in one chunk", small_options,
     bench_small},
    {"latency", "Measure the latency of single lookups, and of fetches of 64 KiB", latency_options,
     bench_latency},
    {"lookup", "Measure lookups of batches of keys, alone and beside a fetch", lookup_options,
     bench_lookup},
    {"host", "Extrapolate the throughput that saturates a thread on a host with 8 GPUs",
     host_options, bench_host},
    {"index", "Measure the memory per object, and the recovery after SIGKILL", index_options,
     bench_index},
    {"scale", "Compare lookups and memory with ten times as many objects", scale_options,
     bench_scale},
    {"plan", "Compare loading with prefill over links of many speeds", plan_options, nullptr},
    {"restart", "Measure warm recovery of DRAM after SIGKILL", restart_options, bench_restart}};

int run_benchmark(const Benchmark& benchmark, const BenchOptions& options, const Globals& globals) {
  if (benchmark.run == nullptr) return bench_plan(options, globals);
  const StatusOr<BenchReport> report = benchmark.run(options, globals);
  if (report.ok()) return print_report(*report, globals, options.check);
  report_failure(globals, std::string("bench ") + benchmark.name, report.status());
  return kExitError;  // for every error, because nothing was measured
}
}  // namespace

void add_bench(Command app, Invocation* invocation) {
  const Command bench =
      app.add_command("bench", "Measure a node beside this machine's own ceilings");
  bench.require_command();
  for (const Benchmark& benchmark : kBenchmarks) {
    const Command command = bench.add_command(benchmark.name, benchmark.help);
    const auto options = std::make_shared<BenchOptions>();
    benchmark.add_options(command, options.get());
    command.when_chosen([=] {
      invocation->run = [=](const Globals& globals) {
        return run_benchmark(benchmark, *options, globals);
      };
    });
  }
  bench.footer(
      examples("  terrace bench fetch --tier dram --check\n"
               "  terrace bench put --tier nvme --json\n"
               "  terrace bench lookup\n"
               "  terrace bench index --objects 100000\n"));
}
}  // namespace terrace
