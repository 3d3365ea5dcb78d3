#include "tools/cli/connection.h"

#include <algorithm>
#include <cstdio>
#include <iterator>
#include <map>

#include "base/clock.h"
#include "base/limits.h"
#include "client/endpoints.h"
#include "proto/control.grpc.pb.h"
#include "proto/controller.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/hex_key.h"
#include "tools/cli/node_round.h"

namespace terrace {
namespace {
constexpr std::string_view kKeyPrefix = "key:";
// How long finish() waits after an operation's deadline for its completion.
constexpr milliseconds kGrace{2'000};
constexpr milliseconds kCommandPatience{2'000};
constexpr milliseconds kNoticeAfter{2'000};

/// A token file or TLS file that is missing is wrong usage. kNotFound would give the exit code of a
/// missing object.
Status as_wrong_usage(const Status& failure) {
  if (failure.code() != StatusCode::kNotFound) return failure;
  return error(StatusCode::kInvalidArgument, failure.message());
}

/// A refusal of the token shows that a server has a service, as an answer does.
bool has_service(const Status& answer) {
  return answer.ok() || answer.code() == StatusCode::kUnauthenticated ||
         answer.code() == StatusCode::kPermissionDenied;
}
}  // namespace

WaitNotice::WaitNotice(std::string what) : what_(std::move(what)), thread_([this] { run(); }) {}

void WaitNotice::run() {
  std::unique_lock lock(mutex_);
  if (changed_.wait_for(lock, kNoticeAfter, [this] { return over_; })) return;
  std::fprintf(stderr, "terrace: waiting for %s\n", what_.c_str());
}

WaitNotice::~WaitNotice() {
  {
    const std::lock_guard lock(mutex_);
    over_ = true;
  }
  changed_.notify_all();
  thread_.join();
}

Status end_of_stream(const grpc::Status& finished, bool over, const std::string& node) {
  TERRACE_RETURN_IF_ERROR(status_of_call(finished, node));
  if (over) return ok_status();
  return error(StatusCode::kUnavailable, "node " + node + ": it is shutting down");
}

StatusOr<std::string> node_of_device(const Globals& globals) {
  const std::vector<std::string> nodes = node_names(globals);
  if (nodes.size() == 1 && globals.scope != Scope::cluster) return nodes[0];
  return error(StatusCode::kInvalidArgument, "a device is of one node: name that one with --node");
}

namespace {
/// Waits until the channel is connected, or has failed: then the call reports why.
Status await_connection(grpc::Channel* channel, const std::string& node, int64_t timeout_ms) {
  const WaitNotice notice("node " + node);
  const gpr_timespec end =
      gpr_time_add(gpr_now(GPR_CLOCK_MONOTONIC), gpr_time_from_millis(timeout_ms, GPR_TIMESPAN));
  while (true) {
    const grpc_connectivity_state state = channel->GetState(true);
    if (state != GRPC_CHANNEL_IDLE && state != GRPC_CHANNEL_CONNECTING) return ok_status();
    if (channel->WaitForStateChange(state, end)) continue;
    return error(StatusCode::kDeadlineExceeded,
                 "node " + node + ": no answer within " + std::to_string(timeout_ms) +
                     " ms: its process hangs, or a firewall drops the packets");
  }
}
}  // namespace

StatusOr<AdminCall> begin_admin_call(const Globals& globals, const std::string& node,
                                     bool endless) {
  TERRACE_ASSIGN_OR_RETURN(const ClientConfig config, client_config(globals));
  AdminCall call;
  const StatusOr<TlsPeer> tls = tls_peer_of(
      node, {globals.tls_certificate, globals.tls_key, globals.tls_ca}, globals.tls_name);
  if (!tls.ok()) return as_wrong_usage(tls.status());
  TERRACE_ASSIGN_OR_RETURN(call.channel, open_channel(node, *tls));
  TERRACE_RETURN_IF_ERROR(await_connection(call.channel.get(), node, globals.timeout_ms));
  call.context = std::make_unique<grpc::ClientContext>();
  const gpr_timespec timeout = gpr_time_from_millis(globals.timeout_ms, GPR_TIMESPAN);
  if (!endless) call.context->set_deadline(gpr_time_add(gpr_now(GPR_CLOCK_MONOTONIC), timeout));
  if (!config.token.empty()) call.context->AddMetadata("authorization", "Bearer " + config.token);
  return call;
}

Fingerprint files_fingerprint() {
  Fingerprint fingerprint;
  fingerprint.model_id = "files";
  return fingerprint;
}

std::vector<std::string> node_names(const Globals& globals) {
  const auto names = node_names_of({&globals.node, 1}, !globals.tls_ca.empty());
  return names.ok() ? *names : std::vector<std::string>{globals.node};
}

StatusOr<ClientConfig> client_config(const Globals& globals) {
  ClientConfig config;
  config.endpoints = node_names(globals);
  config.follow_cluster = globals.scope != Scope::named;
  config.tenant = globals.tenant;
  config.name = globals.client_name;
  config.data_path = globals.data_path;
  config.cpus = globals.client_cpus;
  config.poll_for = globals.client_poll_for;
  config.io_threads = globals.client_io_threads;
  if (!globals.token.ok()) return as_wrong_usage(globals.token.status());
  config.token = *globals.token;
  config.tls_ca_file = globals.tls_ca;
  config.tls_certificate_file = globals.tls_certificate;
  config.tls_key_file = globals.tls_key;
  config.tls_name = globals.tls_name;
  config.rdma_devices = globals.rdma_devices;
  config.transport_options = globals.transport_options;
  config.default_deadline = milliseconds(globals.timeout_ms);
  config.open_timeout = std::min(milliseconds(globals.timeout_ms), config.open_timeout);
  TERRACE_RETURN_IF_ERROR(config.validate());
  return config;
}

namespace {
StatusOr<std::unique_ptr<Client>> open_client(const Globals& globals, ClientConfig config,
                                              bool patient) {
  // A command prefers a right answer to a quick one, and its lookups move nothing between nodes.
  config.node_patience = std::min(milliseconds(globals.timeout_ms), kCommandPatience);
  config.copy_buffer_bytes = 0;
  if (patient) config.open_timeout = milliseconds(globals.timeout_ms);
  const WaitNotice notice("node " + globals.node);
  StatusOr<std::unique_ptr<Client>> client = Client::open(config);
  if (!client.ok()) return as_wrong_usage(client.status());
  return client;
}
}  // namespace

StatusOr<std::unique_ptr<Client>> connect(const Globals& globals, bool patient) {
  TERRACE_ASSIGN_OR_RETURN(ClientConfig config, client_config(globals));
  return open_client(globals, std::move(config), patient);
}

Status try_data_session(const Globals& globals, const std::string& node) {
  Globals one = globals;
  one.node = node;
  one.scope = Scope::named;
  if (one.data_path == DataPath::automatic) one.data_path = DataPath::tcp;
  TERRACE_ASSIGN_OR_RETURN(ClientConfig config, client_config(one));
  config.data_connections_on_demand = false;
  return open_client(one, std::move(config), false).status();
}

std::vector<std::string> nodes_without_session(const Client& client) {
  const std::vector<NodeInfo> nodes = client.nodes();
  std::vector<std::string> endpoints;
  if (nodes.size() > kNodesMax) return endpoints;
  for (const NodeInfo& node : nodes) {
    if (!node.up) endpoints.push_back(node.endpoint);
  }
  return endpoints;
}

Status no_such_object(const Client& client, const std::string& name, const std::string& ns) {
  std::string message = "no object \"" + name + "\" in namespace \"" + ns + "\"";
  for (const std::string& node : nodes_without_session(client)) {
    message += "; node " + node + " does not answer";
  }
  return error(StatusCode::kNotFound, message);
}

StatusOr<NamespaceId> open_existing(const Globals& globals, Client* client,
                                    const std::string& name) {
  if (name == kFilesNamespace) return client->open_namespace(name, files_fingerprint());
  // Nearly always any node knows the namespace, so the command need not wait for a silent one.
  std::vector<std::string> up, all;
  for (const NodeInfo& node : client->nodes()) {
    if (node.up && up.empty()) up.push_back(node.endpoint);
    all.push_back(node.endpoint);
  }
  std::string names;
  for (const std::vector<std::string>& nodes : {up, all}) {
    NodeRound round(globals, nodes);
    names.clear();
    for (const auto& entry : list_namespaces(globals, &round)) {
      if (entry.name() != name) {
        names += (names.empty() ? "" : ", ") + entry.name();
        continue;
      }
      TERRACE_ASSIGN_OR_RETURN(const Fingerprint stored, parse_fingerprint(entry.fingerprint()));
      return client->open_namespace(name, stored);
    }
    if (nodes == all && round.all_failed()) TERRACE_RETURN_IF_ERROR(round.first_failure());
  }
  return error(StatusCode::kNotFound, "no namespace \"" + name + "\" of tenant \"" +
                                          globals.tenant +
                                          "\"; there are: " + (names.empty() ? "none" : names));
}

StatusOr<ChunkKey> key_for(const Client& client, NamespaceId ns, const std::string& text) {
  if (!text.starts_with(kKeyPrefix)) return client.raw_key(ns, text);
  if (const auto key = key_of_hex(std::string_view(text).substr(kKeyPrefix.size()))) return *key;
  return error(StatusCode::kInvalidArgument, "\"" + text + "\": want key: and 64 hex digits");
}

StatusOr<Completion> finish(Client* client, const StatusOr<OpId>& op, const Globals& globals) {
  if (!op.ok()) return op.status();
  const milliseconds all = milliseconds(globals.timeout_ms) + kGrace;
  StatusOr<Completion> done = client->wait(*op, std::min(all, kNoticeAfter));
  if (done.status().code() != StatusCode::kDeadlineExceeded || all <= kNoticeAfter) return done;
  std::fprintf(stderr, "terrace: waiting for node %s\n", globals.node.c_str());
  return client->wait(*op, all - kNoticeAfter);
}

StatusOr<proto::NodeStatusReply> node_status(const Globals& globals) {
  if (node_names(globals).size() > 1) {
    return error(StatusCode::kInvalidArgument,
                 "--node " + globals.node + ": this asks one node; name one");
  }
  return node_status_at(globals, node_names(globals)[0]);
}

StatusOr<proto::NodeStatusReply> node_status_at(const Globals& globals, const std::string& node) {
  return admin_call<proto::Admin>(globals, node, proto::NodeStatusRequest(),
                                  &proto::Admin::Stub::NodeStatus);
}

bool is_node(const Globals& globals, const std::string& name) {
  return has_service(node_status_at(globals, name).status());
}

Status name_wrong_server(const Globals& globals, const Status& failure) {
  if (failure.code() != StatusCode::kUnimplemented) return failure;
  for (const std::string& name : node_names(globals)) {
    if (failure.message().find("node " + name + ":") == std::string::npos) continue;
    const auto status =
        admin_call<proto::Controller>(globals, name, proto::ControllerStatusRequest(),
                                      &proto::Controller::Stub::ControllerStatus);
    if (has_service(status.status()) && !is_node(globals, name)) {
      return error(failure.code(), name +
                                       " is a controller, not a node: use `terrace controller "
                                       "status`, or name a node's control port (7410 by default)");
    }
  }
  return failure;
}

uint64_t counter_of(const proto::NodeStatusReply& status, const std::string& name) {
  const auto found = status.counters().find(name);
  return found == status.counters().end() ? 0 : found->second;
}

std::vector<proto::ListNamespacesReply::Namespace> list_namespaces(const Globals& globals,
                                                                   NodeRound* round) {
  proto::ListNamespacesRequest request;
  request.set_tenant(globals.tenant);
  std::map<std::string, proto::ListNamespacesReply::Namespace> by_name;
  const auto replies = round->ask<proto::ListNamespacesReply>([&](const std::string& node) {
    return admin_call<proto::Admin>(globals, node, request, &proto::Admin::Stub::ListNamespaces);
  });
  for (const auto& [node, reply] : replies) {
    for (const auto& each : reply.namespaces()) {
      const auto [entry, is_new] = by_name.try_emplace(each.name(), each);
      if (is_new) continue;
      entry->second.set_objects(entry->second.objects() + each.objects());
      entry->second.set_bytes(entry->second.bytes() + each.bytes());
      entry->second.set_pinned_bytes(entry->second.pinned_bytes() + each.pinned_bytes());
      if (each.has_idle_ms() &&
          (!entry->second.has_idle_ms() || each.idle_ms() < entry->second.idle_ms()))
        entry->second.set_idle_ms(each.idle_ms());
    }
  }
  std::vector<proto::ListNamespacesReply::Namespace> all;
  all.reserve(by_name.size());
  for (const auto& [name, entry] : by_name) all.push_back(entry);
  return all;
}

std::vector<std::string> tier_names(TierMask tiers) {
  std::vector<std::string> names;
  for (size_t i = 0; i < kTierCount; ++i) {
    const Tier tier = static_cast<Tier>(i);
    if ((tiers & mask_of(tier)) != 0) names.emplace_back(name_of(tier));
  }
  return names;
}

std::string tiers_text(TierMask tiers) {
  std::string text;
  for (const std::string& name : tier_names(tiers)) text += (text.empty() ? "" : ", ") + name;
  return text.empty() ? "none" : text;
}
}  // namespace terrace
