// `terrace locate`: an HTTP service that tells routers which nodes have a prompt
// (docs/engines/routing.md).
#include <cstdio>
#include <memory>

#include "base/system/token_file.h"
#include "base/text/printable.h"
#include "tools/cli/commands.h"
#include "tools/cli/connection.h"
#include "tools/cli/fleet/http_server.h"
#include "tools/cli/fleet/locator.h"
#include "tools/cli/node_round.h"
#include "tools/cli/output.h"
#include "tools/cli/stop_signal.h"

namespace terrace {
namespace {
constexpr Nanos kNamespacesPeriod = seconds(1);
constexpr size_t kNamespaceSourcesMax = 8;  // nodes asked in one period

struct LocateArguments {
  std::string host = "127.0.0.1";
  uint32_t port = 7415;
  std::string access_token_file;
  uint32_t deadline_ms = 200;
  double dram_rate = 10e9, nvme_rate = 2e9, shared_rate = 0.5e9;
  VllmHashing vllm;
};

Json location_json(const Location& location) {
  Json nodes = Json::array(), failed = Json::array();
  for (const NodePrefix& each : location.nodes) {
    const NodeInfo& node = each.node;
    if (!each.failure.ok()) {
      failed.push_back({{"node", node.endpoint}, {"error", json_of(each.failure)}});
    }
    if (each.blocks == 0) continue;
    Json tiers = Json::object();
    for (size_t t = 0; t < kTierCount; ++t) {
      tiers[name_of(static_cast<Tier>(t))] = each.blocks_by_tier[t];
    }
    const StatusOr<HostPort> address = split_host_port(node.endpoint, kDefaultControlPort);
    nodes.push_back({{"node", node.node_id},
                     {"endpoint", node.endpoint},
                     {"host", address.ok() ? address->host : node.endpoint},
                     {"failure_domain", node.failure_domain},
                     {"tokens", each.blocks * location.block_tokens},
                     {"blocks", each.blocks},
                     {"blocks_by_tier", tiers},
                     {"bytes", each.bytes},
                     {"load_ms", 1e3 * each.load_s}});
  }
  return {{"namespace", location.ns},
          {"block_tokens", location.block_tokens},
          {"blocks", location.blocks},
          {"nodes", nodes},
          {"failed_nodes", failed}};
}

ServedAnswer http_error(unsigned code, const Status& why) {
  return {code, Json{{"error", json_of(why)}}.text()};
}

/// `access`: the digest of the header that callers must send; nullopt: none. Digests are compared,
/// so that the time of a refusal says nothing about the token.
ServedAnswer answer_router(const ServedRequest& request, const std::optional<ChunkKey>& access,
                           Locator* locator) {
  const auto refuse = [](unsigned http, StatusCode code, const std::string& why) {
    return http_error(http, error(code, why));
  };
  if (request.path == "/health") return {200, Json{{"ok", true}}.text()};
  if (access && sha256(request.authorization) != *access) {
    return refuse(401, StatusCode::kUnauthenticated,
                  "send the token of --access-token-file as \"Authorization: Bearer TOKEN\"");
  }
  if (request.path != "/query" || request.method != "POST") {
    return refuse(request.path == "/query" ? 405 : 404, StatusCode::kInvalidArgument,
                  "this service has POST /query and GET /health");
  }
  if (request.too_large) {
    return refuse(413, StatusCode::kInvalidArgument,
                  "the body has more than " + human_bytes(kHttpBodyBytesMax));
  }
  const StatusOr<LocateQuery> query = parse_locate_query(request.body);
  const StatusOr<Location> location = query.ok() ? locator->locate(*query) : query.status();
  if (location.ok()) return {200, location_json(*location).text()};
  const Status& why = location.status();
  return http_error(why.code() == StatusCode::kNotFound ? 404 : 400, why);
}

/// Opens the namespaces that some nodes have. `turn` chooses the nodes. A namespace that cannot be
/// opened now is tried again in a later turn.
void find_namespaces(Globals globals, const Client& client, size_t turn, Locator* locator) {
  std::vector<std::string> up, asked;
  for (const NodeInfo& node : client.nodes()) {
    if (node.up) up.push_back(node.endpoint);
  }
  for (size_t i = 0; i < std::min(up.size(), kNamespaceSourcesMax); ++i) {
    asked.push_back(up[(turn * kNamespaceSourcesMax + i) % up.size()]);
  }
  globals.timeout_ms = std::min(globals.timeout_ms, kNamespacesPeriod / milliseconds(1));
  NodeRound round(globals, asked);
  for (const auto& ns : list_namespaces(globals, &round)) {
    const StatusOr<Fingerprint> fingerprint = parse_fingerprint(ns.fingerprint());
    if (fingerprint.ok()) (void)locator->add_namespace(ns.name(), *fingerprint);
  }
}

Status serve_routers(const LocateArguments& arguments, const Globals& globals) {
  std::optional<ChunkKey> access;
  if (!arguments.access_token_file.empty()) {
    const StatusOr<std::string> token = read_token_file(arguments.access_token_file);
    if (!token.ok()) return error(StatusCode::kInvalidArgument, token.status().message());
    access = sha256("Bearer " + *token);
  }
  TERRACE_ASSIGN_OR_RETURN(ClientConfig config, client_config(globals));
  config.open_without_node = true;  // it may start before the nodes
  config.copy_buffer_bytes = 0;
  TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<Client> client, Client::open(config));
  Locator locator(client.get(), {arguments.vllm,
                                 {arguments.dram_rate, arguments.dram_rate, arguments.nvme_rate,
                                  arguments.shared_rate},
                                 milliseconds(arguments.deadline_ms)});
  find_namespaces(globals, *client, 0, &locator);
  const HostPort address{arguments.host, static_cast<uint16_t>(arguments.port), true};
  TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<HttpServer> server,
                           HttpServer::start(address, [&](const ServedRequest& request) {
                             return answer_router(request, access, &locator);
                           }));
  stop_on_signals();
  const std::string url = "http://" + join_host_port(arguments.host, server->port()) + "/query";
  const std::string ready = globals.json ? Json{{"url", url}}.text() : "answers POST " + url;
  std::printf("%s\n", ready.c_str());
  std::fflush(stdout);
  for (size_t turn = 1; !wait_for_stop(kNamespacesPeriod); ++turn) {
    find_namespaces(globals, *client, turn, &locator);
  }
  return ok_status();
}

void add_locate_options(const Command& command, LocateArguments* to) {
  command.add_option("--listen-host", &to->host, "Address to listen on; 0.0.0.0: all")
      .show_default();
  command.add_option("--port", &to->port, "Port to listen on; 0 picks a free port")
      .range(0u, 65535u)
      .show_default();
  command.add_option(
      "--access-token-file", &to->access_token_file,
      "Callers must send this file's token as a bearer token. Default: anyone may ask");
  command.add_duration("--deadline-ms", &to->deadline_ms,
                       "Time after which a silent node is left out (default 200ms)",
                       milliseconds(1));
  command.add_size("--dram-rate", &to->dram_rate,
                   "Bytes per second that an engine loads from DRAM, for load_ms (default 10GB)");
  command.add_size("--nvme-rate", &to->nvme_rate,
                   "Bytes per second that an engine loads from NVMe (default 2GB)");
  command.add_size("--shared-rate", &to->shared_rate,
                   "Bytes per second that an engine loads from the shared tier (default 500MB)");
  using Algorithm = VllmHashing::Algorithm;
  command.add_choice<Algorithm>(
      "--vllm-hash", &to->vllm.algorithm,
      {{"sha256", Algorithm::sha256}, {"sha256_cbor", Algorithm::sha256_cbor}},
      "The engines' --prefix-caching-hash-algo (default sha256)");
  command.add_option("--vllm-seed", &to->vllm.seed,
                     "The engines' PYTHONHASHSEED, if they have one");
}
}  // namespace

void add_locate(Command app, Invocation* invocation) {
  const Command command = app.add_command(
      "locate", "Tell routers over HTTP which nodes have how much of a prompt, until Ctrl-C");
  const auto arguments = std::make_shared<LocateArguments>();
  add_locate_options(command, arguments.get());
  command.footer(
      examples("  terrace locate\n"
               "  terrace --node cache-1 --tenant chat --token-file chat.token locate &\n"
               "  curl -d '{\"model\": \"Llama-3.1-8B\", \"token_ids\": [1, 2, 3]}' "
               "127.0.0.1:7415/query\n"));
  command.when_chosen([command, arguments, invocation] {
    if (std::min({arguments->dram_rate, arguments->nvme_rate, arguments->shared_rate}) < 1) {
      command.refuse("a rate must be at least one byte per second");
    }
    if (arguments->deadline_ms == 0) command.refuse("--deadline-ms must be at least 1");
    if (arguments->vllm.seed.size() > kVllmSeedBytesMax) {
      command.refuse("--vllm-seed has more than " + std::to_string(kVllmSeedBytesMax) + " bytes");
    }
    invocation->run = [arguments](const Globals& globals) {
      const Status served = serve_routers(*arguments, globals);
      return served.ok() ? kExitOk : report_failure(globals, "locate", served);
    };
  });
}
}  // namespace terrace
