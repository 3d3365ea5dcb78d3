// `terrace replay`: replays a trace with the real client against a real node, and compares every
// fetched byte.
#include <cstdio>
#include <memory>
#include <optional>

#include "base/limits.h"
#include "tools/cli/connection.h"
#include "tools/cli/local_node.h"
#include "tools/evaluation/commands.h"
#include "tools/evaluation/replay/geometry_option.h"
#include "tools/evaluation/replay/replay_driver.h"
#include "tools/evaluation/replay/trace_option.h"
#include "tools/evaluation/temporary_directory.h"

namespace terrace {
namespace {

struct ReplayArguments {
  TraceOption trace;
  std::string geometry = "small";
  double scale = 1;
  uint32_t connections = 2;
  uint64_t dram_mib = 512;
  uint64_t nvme_mib = 0;
  std::string directory = "/var/tmp";
  std::vector<std::string> node_flags;
  ReplayOptions driver;
};

/// A node that the command starts, and its directory. The destructor removes both.
struct OwnNode {
  TemporaryDirectory directory;
  LocalNode node;
};

StatusOr<std::unique_ptr<OwnNode>> start_node(const ReplayArguments& arguments) {
  TERRACE_ASSIGN_OR_RETURN(TemporaryDirectory directory,
                           TemporaryDirectory::create("replay", arguments.directory));
  LocalNodeOptions options;
  options.dram_bytes = arguments.dram_mib << 20;
  options.nvme_bytes = arguments.nvme_mib << 20;
  if (options.nvme_bytes > 0) options.data_directory = directory.path() + "/data";
  options.log_file = directory.path() + "/log";
  options.flags = arguments.node_flags;
  TERRACE_ASSIGN_OR_RETURN(LocalNode node, LocalNode::start(options));
  return std::unique_ptr<OwnNode>(new OwnNode{std::move(directory), std::move(node)});
}

Fingerprint fingerprint_of(const Geometry& geometry) {
  Fingerprint fingerprint;
  fingerprint.model_id = "replay";
  fingerprint.geometry = geometry;
  return fingerprint;
}

StatusOr<ReplayCounts> replay(const ReplayArguments& arguments, Globals globals,
                              ReplayFacts* facts) {
  TERRACE_ASSIGN_OR_RETURN(Geometry geometry, parse_geometry(arguments.geometry));
  TERRACE_ASSIGN_OR_RETURN(geometry, scale_geometry(std::move(geometry), arguments.scale));
  TERRACE_ASSIGN_OR_RETURN(const LoadedTrace trace, arguments.trace.load(arguments.driver.seed));
  std::unique_ptr<OwnNode> own;
  if (!globals.node_given) {
    TERRACE_ASSIGN_OR_RETURN(own, start_node(arguments));
    globals.node = own->node.endpoint();
  }
  TERRACE_ASSIGN_OR_RETURN(ClientConfig config, client_config(globals));
  config.data_connections = arguments.connections;
  TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<Client> client, Client::open(config));
  facts->geometry = describe(geometry);
  facts->block_bytes = total_bytes(sections_of(geometry, geometry.tokens_per_chunk));
  facts->trace = arguments.trace.name;
  facts->speed = arguments.driver.speed;
  TERRACE_ASSIGN_OR_RETURN(const NamespaceId ns,
                           client->open_namespace("replay-" + std::to_string(facts->block_bytes),
                                                  fingerprint_of(geometry)));
  ReplayOptions options = arguments.driver;
  options.deadline = milliseconds(globals.timeout_ms);
  options.block_tokens = trace.block_tokens;
  TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<ReplayDriver> driver,
                           ReplayDriver::create(client.get(), ns, facts->block_bytes, options));
  Progress progress("replay", trace.requests.size(), !globals.json);
  return driver->run(trace.requests, [&](uint64_t done) {
    progress.show(done, human_count(done) + " of " + human_count(trace.requests.size()));
  });
}

int run_replay(const ReplayArguments& arguments, const Globals& globals) {
  ReplayFacts facts;
  const StatusOr<ReplayCounts> counts = replay(arguments, globals, &facts);
  if (!counts.ok()) return report_failure(globals, "replay", counts.status());
  if (globals.json) {
    Json out = {{"command", "replay"}, {"ok", counts->held()}};
    out.update(to_json(*counts, facts));
    print_json(out);
  } else {
    std::fputs(to_text(*counts, facts).c_str(), stdout);
    if (!counts->held()) std::fputs("FAILED: see wrong bytes, failures, refusals\n", stdout);
  }
  return counts->held() ? kExitOk : kExitNo;
}

void add_options(Command command, ReplayArguments* arguments) {
  ReplayOptions* const driver = &arguments->driver;
  arguments->trace.add_to(command);
  command
      .add_option("--geometry", &arguments->geometry,
                  "The KV of one block, as a preset or as fields")
      .show_default();
  command.add_option("--scale", &arguments->scale, "Factor for the bytes of a block")
      .show_default();
  command
      .add_option("--speed", &driver->speed,
                  "Speed relative to the trace; 0: one request after the other")
      .range(0.0, 1e6)
      .show_default();
  command.add_option("--in-flight", &driver->requests_in_flight, "Limit of concurrent requests")
      .range(1u, 256u)
      .show_default();
  command.add_choice(
      "--durability", &driver->durability,
      {{"memory", Durability::memory}, {"nvme", Durability::nvme}, {"shared", Durability::shared}},
      "Durability of the puts (default memory)");
  command.add_option("--seed", &driver->seed, "Seed of the contents and keys").show_default();
  command.add_option("--connections", &arguments->connections, "Data connections")
      .range(1u, 15u)
      .show_default();
  command
      .add_size("--dram-mib", &arguments->dram_mib,
                "Size of the DRAM tier of the command's own node", kMiB)
      .show_default();
  command
      .add_size("--nvme-mib", &arguments->nvme_mib,
                "Size of the NVMe tier of the command's own node; 0: none", kMiB)
      .show_default();
  command
      .add_option("--directory", &arguments->directory,
                  "Directory for the files of the command's own node")
      .show_default();
  command.add_option("--node-flag", &arguments->node_flags,
                     "More flags of its own node, e.g. --node-flag=--promote-hits=1");
}
}  // namespace

void add_replay(Command app, Invocation* invocation) {
  const Command command =
      app.add_command("replay", "Replay a trace against a node, and compare every byte");
  auto arguments = std::make_shared<ReplayArguments>();
  add_options(command, arguments.get());
  command.footer(
      examples("  terrace replay --trace generated --requests 500\n"
               "  terrace replay --trace conversation.jsonl.zst --speed 100 --nvme-mib 4096\n"
               "  terrace replay --trace agents.kvt --geometry llama-8b --scale 0.01 --json\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) {
      return run_replay(*arguments, globals);
    };
  });
}
}  // namespace terrace
