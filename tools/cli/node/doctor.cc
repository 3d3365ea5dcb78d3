// `terrace doctor`: checks whether this machine can run a node, and whether the node answers.
#include <charconv>
#include <cstdio>
#include <fstream>
#include <map>
#include <memory>
#include <optional>
#include <sstream>

#include "base/limits.h"
#include "base/version.h"
#include "tools/cli/child_process.h"
#include "tools/cli/commands.h"
#include "tools/cli/connection.h"
#include "tools/cli/hardware/hardware.h"
#include "tools/cli/node/machine_checks.h"
#include "tools/cli/node/rdma_checks.h"
#include "tools/cli/node_round.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
constexpr Nanos kLookupMax = milliseconds(100);
constexpr int64_t kNodeTimeoutMs = 2'000;
constexpr int64_t kRdmaNodeTimeoutMs = 5'000;  // each side may wait for ports without a route
constexpr milliseconds kEngineTimeout{30'000};
constexpr uint16_t kDefaultPorts[] = {7410, 7411, 7412};  // control, data, metrics

struct DoctorArguments {
  std::string directory = ".";
  std::string engine;  // its Python
  bool hardware = false;
  uint32_t gpu = 0;
  uint64_t bytes = 256 * kMiB;
  std::string report = "terrace-hardware.json";
};

Verdict verdict_of(const std::string& name) {
  if (name == name_of(Verdict::ok)) return Verdict::ok;
  return name == name_of(Verdict::warn) ? Verdict::warn : Verdict::fail;
}

/// What `python -m terrace doctor` finds in the environment of an engine.
std::vector<Check> check_engine(const std::string& python) {
  const StatusOr<std::string> output =
      run_program({python, "-m", "terrace", "doctor", "--lines"}, kEngineTimeout);
  if (!output.ok()) {
    return {{"engine " + python, Verdict::fail, output.status().to_string(),
             "install Terrace's wheel or checkout there: " + python + " -m pip install PATH"}};
  }
  std::vector<Check> checks;
  std::istringstream lines(*output);
  std::string verdict, name, found, advice;
  // Four fields with tabs between them.
  while (std::getline(lines, verdict, '\t') && std::getline(lines, name, '\t') &&
         std::getline(lines, found, '\t') && std::getline(lines, advice)) {
    checks.push_back({"engine: " + name, verdict_of(verdict), found, advice});
  }
  return checks;
}

/// One lookup in a namespace of the node. It creates none, because namespaces cannot be removed.
/// Empty: the node has none.
StatusOr<std::optional<Completion>> probe(Client* client, const Globals& globals,
                                          NodeRound* round) {
  const auto known = list_namespaces(globals, round);
  if (round->all_failed()) return round->first_failure();
  if (known.empty()) return std::optional<Completion>();
  TERRACE_ASSIGN_OR_RETURN(const NamespaceId ns,
                           open_existing(globals, client, known.front().name()));
  TERRACE_ASSIGN_OR_RETURN(const ChunkKey key, client->raw_key(ns, "doctor"));
  LookupOptions uncounted;
  uncounted.uncounted = true;
  TERRACE_ASSIGN_OR_RETURN(Completion done,
                           finish(client, client->lookup(ns, {&key, 1}, uncounted), globals));
  TERRACE_RETURN_IF_ERROR(done.status);
  return std::optional<Completion>(std::move(done));
}

/// Finds a node that --node has under two names, by the number that it draws at each start.
void check_names(const Globals& globals, std::vector<Check>* checks) {
  if (node_names(globals).size() == 1) return;
  NodeRound named(globals, node_names(globals));
  std::map<uint64_t, std::string> by_boot;
  for (const auto& [node, status] : named.ask<proto::NodeStatusReply>(
           [&](const std::string& name) { return node_status_at(globals, name); })) {
    const auto [first, is_new] = by_boot.emplace(status.boot_id(), node);
    if (is_new) continue;
    checks->push_back({"node " + node, Verdict::fail, "is the same node as " + first->second,
                       "name each node once, and in the same way in all clients"});
  }
}

void check_members(const Globals& globals, const Client& client, NodeRound* round,
                   std::vector<Check>* checks) {
  const auto answers = round->ask<proto::NodeStatusReply>(
      [&](const std::string& node) { return node_status_at(globals, node); });
  for (const auto& [node, failure] : round->failures()) {
    checks->push_back({"node " + node, Verdict::fail, "does not answer: " + failure.message(),
                       "start it: what lies there is missed until it is back"});
  }
  for (const std::string& node : nodes_without_session(client)) {
    if (round->failures().contains(node)) continue;
    checks->push_back({"node " + node, Verdict::fail, "answers, but gives no session",
                       "open its data port, and see its log"});
  }
  for (const auto& [node, status] : answers) {
    const bool same = status.version() == kVersion;
    checks->push_back({round->nodes().size() == 1 ? "node version" : "version of " + node,
                       same ? Verdict::ok : Verdict::warn,
                       status.version() + (same ? ", like this program"
                                                : ", this program is " + std::string(kVersion)),
                       same ? "" : "install the same version on both sides"});
    if (auto rdma = check_rdma_of_node(node, status)) checks->push_back(*std::move(rdma));
  }
}

/// Connects to the node and times one lookup. A node that cannot be reached is a failure only if
/// --node was given, else a warning.
std::vector<Check> check_node(Globals globals) {
  globals.timeout_ms =
      std::min(globals.timeout_ms,
               globals.data_path == DataPath::rdma ? kRdmaNodeTimeoutMs : kNodeTimeoutMs);
  globals.transport_options += " rdma_on_own_host=true";
  const std::string name = "node " + globals.node;
  StatusOr<std::unique_ptr<Client>> client = connect(globals);
  if (!client.ok()) {
    const bool absent = client.status().code() == StatusCode::kUnavailable && !globals.node_given;
    return {{name, absent ? Verdict::warn : Verdict::fail, client.status().to_string(),
             "start one (`terraced --dev`), or name it with --node HOST:PORT and --token-file"}};
  }
  std::vector<Check> checks = {{name, Verdict::ok, "session opened", ""}};
  check_names(globals, &checks);
  NodeRound round(globals, Scope::cluster);
  check_members(globals, **client, &round, &checks);
  const StatusOr<std::optional<Completion>> done = probe(client->get(), globals, &round);
  if (globals.data_path == DataPath::rdma) checks.push_back(check_rdma_paths(**client));
  if (!done.ok()) {
    checks.push_back({"lookup", Verdict::fail, done.status().to_string(),
                      "see the node's log and `terrace node status`"});
    return checks;
  }
  if (!*done) {
    checks.push_back({"lookup", Verdict::ok, "the node has no namespace yet", ""});
    return checks;
  }
  const Nanos elapsed = (*done)->elapsed;
  const bool fast = elapsed <= kLookupMax;
  checks.push_back({"lookup", fast ? Verdict::ok : Verdict::fail,
                    "answered in " + human_duration(elapsed),
                    fast ? "" : "want 100 ms: is the node overloaded, or the network slow?"});
  return checks;
}

std::vector<Check> all_checks(const DoctorArguments& arguments, const Globals& globals) {
  std::vector<Check> checks = {check_versions(),
                               check_cpu(),
                               check_io_uring(),
                               check_memlock(),
                               check_huge_pages(),
                               check_open_files(),
                               check_direct_io(arguments.directory),
                               check_clock()};
  std::ranges::copy(check_gpus(), std::back_inserter(checks));
  for (Check& rdma : check_rdma_ports(globals)) checks.push_back(std::move(rdma));
  const std::vector<Check> node = check_node(globals);
  const bool reached = node.front().verdict == Verdict::ok;
  const bool here = reached && node_names(globals).front().starts_with("127.0.0.1:");
  for (const uint16_t port : kDefaultPorts) checks.push_back(check_port(port, here));
  checks.insert(checks.end(), node.begin(), node.end());
  if (!arguments.engine.empty()) {
    const std::vector<Check> engine = check_engine(arguments.engine);
    checks.insert(checks.end(), engine.begin(), engine.end());
  }
  return checks;
}

/// Before the long work.
Status open_report(const DoctorArguments& arguments, std::ofstream* report) {
  if (arguments.bytes < kHardwareChunkBytes ||
      arguments.bytes > kKeysPerRequestMax * kHardwareChunkBytes) {
    return error(StatusCode::kInvalidArgument,
                 "--bytes " + human_bytes(arguments.bytes) + ": 1 MiB to 512 MiB");
  }
  report->open(arguments.report);
  if (*report) return ok_status();
  return error(
      StatusCode::kInvalidArgument,
      "--report " + arguments.report + ": cannot write it; name a file in a folder of yours");
}

int run_doctor(const DoctorArguments& arguments, const Globals& globals) {
  std::ofstream report;
  if (const Status opened = arguments.hardware ? open_report(arguments, &report) : ok_status();
      !opened.ok())
    return report_failure(globals, "doctor", opened);
  std::vector<Check> checks = all_checks(arguments, globals);
  HardwareReport hardware;
  if (arguments.hardware) {
    hardware = check_hardware(static_cast<int>(arguments.gpu),
                              arguments.bytes / kHardwareChunkBytes * kHardwareChunkBytes,
                              globals.transport_options);
    std::ranges::copy(hardware.checks, std::back_inserter(checks));
  }
  Verdict worst = Verdict::ok;
  Json list = Json::array();
  Table table({"verdict", "check", "found"}, true);
  std::string advice;
  for (const Check& check : checks) {
    worst = std::max(worst, check.verdict);
    list.push_back({{"check", check.name},
                    {"verdict", name_of(check.verdict)},
                    {"found", check.found},
                    {"advice", check.advice}});
    table.add({name_of(check.verdict), check.name, check.found});
    if (check.advice.empty()) continue;
    advice += "\n" + std::string(name_of(check.verdict)) + "  " + check.name + ": " + check.advice;
  }
  Json answer = {{"command", "doctor"},
                 {"ok", worst != Verdict::fail},
                 {"worst", name_of(worst)},
                 {"checks", list}};
  if (arguments.hardware) {
    answer["figures"] = hardware.figures;
    report << answer.indented_text() << std::endl;
    advice += report ? "\nThe report is in " + arguments.report +
                           ". Please send it to the developers of Terrace."
                     : "\nThe report could not be written to " + arguments.report + "; use --json.";
  }
  if (globals.json) {
    print_json(answer);
  } else {
    std::printf("%s%s%s", table.text().c_str(), advice.c_str(), advice.empty() ? "" : "\n");
  }
  return worst == Verdict::fail ? kExitNo : kExitOk;
}
}  // namespace

void add_doctor(Command app, Invocation* invocation) {
  const Command command =
      app.add_command("doctor", "Check this machine and the node, and suggest remedies");
  auto arguments = std::make_shared<DoctorArguments>();
  command.add_option("--directory", &arguments->directory, "The data directory to check")
      .show_default();
  command.add_option("--engine", &arguments->engine,
                     "Python of an inference engine: checks its packages and its connection too");
  command.add_flag(
      "--hardware", &arguments->hardware,
      "Verify and measure each path between a GPU and a node of its own; takes a minute");
  command.add_option("--gpu", &arguments->gpu, "With --hardware: the ordinal of an idle GPU")
      .range(uint32_t{0}, uint32_t{1023})
      .show_default();
  command.add_size("--bytes", &arguments->bytes,
                   "With --hardware: bytes of KV in each measurement; default 256MiB");
  command.add_option("--report", &arguments->report, "With --hardware: the file for the report")
      .show_default();
  command.footer(
      examples("  terrace doctor\n"
               "  terrace doctor --hardware --gpu 3\n"
               "  terrace doctor --engine /opt/vllm/bin/python\n"
               "  terrace doctor --directory /var/lib/terrace\n"
               "  terrace --node 10.0.0.7:7410 doctor --json\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) {
      return run_doctor(*arguments, globals);
    };
  });
}
}  // namespace terrace
