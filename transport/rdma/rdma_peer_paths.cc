// Connects the paths of a peer: at the start, and again after one has failed.
#include <algorithm>
#include <utility>

#include "transport/frames/peer_status.h"
#include "transport/rdma/rdma_peer.h"

namespace terrace {
namespace {

Status skipped_by_node() {
  return error(StatusCode::kUnavailable, "no port of the node reaches it; see the node's log");
}
}  // namespace

/// Ports that are down come last and are not in the endpoint, because a node without `skips_paths`
/// connects every path of it.
StatusOr<RdmaEndpoint> RdmaPeer::offer(size_t paths_max, std::vector<size_t>* ports) {
  RdmaEndpoint endpoint{.skips_paths = true};
  std::vector<std::pair<size_t, Status>> failed;
  for (size_t port = 0; port < shared_->devices.size() && paths_.size() < paths_max; ++port) {
    paths_.emplace_back();
    const Status made = make_path(paths_.size() - 1, port);
    if (made.ok()) {
      endpoint.paths.push_back(endpoint_of(paths_.back()));
      ports->push_back(port);
    } else {
      drop_paths_from(paths_.size() - 1);
      failed.emplace_back(port, made);
    }
  }
  if (paths_.empty()) return failed.empty() ? Status(StatusCode::kUnavailable) : failed[0].second;
  for (const auto& [port, why] : failed) {
    if (paths_.size() == paths_max) break;
    paths_.push_back({.port = port});
    skip_path(paths_.size() - 1, why);
  }
  return endpoint;
}

StatusOr<RdmaEndpoint> RdmaPeer::answer(const RdmaEndpoint& offer, RdmaRoutes routes,
                                        Nanos deadline) {
  peer_skips_paths_ = offer.skips_paths;
  RdmaEndpoint endpoint{.skips_paths = offer.skips_paths};
  Status exhausted;
  paths_.resize(offer.paths.size());
  for (size_t i = 0; i < paths_.size(); ++i) {
    endpoint.paths.push_back(answer_path(i, offer.paths[i], &routes[i]));
    if (routes[i].status.code() == StatusCode::kResourceExhausted) exhausted = routes[i].status;
    if (paths_[i].alive || peer_skips_paths_) continue;
    endpoint.paths.pop_back();
    drop_paths_from(i);
    routes.resize(i + 1);
  }
  if (!has_path()) return exhausted.ok() ? shared_->router.check_any(offer, routes) : exhausted;
  begin_handshake(deadline, nullptr);
  return endpoint;
}

RdmaPathEndpoint RdmaPeer::answer_path(size_t index, const RdmaPathEndpoint& remote,
                                       RdmaRoute* route) {
  if (!route->port) {
    set_down(&paths_[index], false);
    return {.state = RdmaPathState::unpaired};
  }
  paths_[index].port = *route->port;
  if (route->status.ok()) route->status = make_path(index, *route->port);
  if (route->status.ok()) route->status = connect_path(index, remote);
  if (route->status.ok()) return endpoint_of(paths_[index]);
  skip_path(index, route->status);
  return {.state = RdmaPathState::failed};
}

Status RdmaPeer::establish(const RdmaEndpoint& answer, RdmaRoutes routes, Nanos deadline, Op* op) {
  peer_skips_paths_ = answer.skips_paths;
  if (!peer_skips_paths_) drop_paths_from(answer.paths.size());
  routes.resize(std::min(paths_.size(), answer.paths.size()));
  for (size_t i = 0; i < routes.size(); ++i) {
    if (paths_[i].message == nullptr) return protocol_error("more paths than were offered");
    routes[i].port = paths_[i].port;
    routes[i].status = take_answer(i, answer.paths[i], routes[i].status);
    if (answer.paths[i].state == RdmaPathState::unpaired) routes[i].port.reset();
  }
  TERRACE_RETURN_IF_ERROR(shared_->router.check_any(answer, routes));
  begin_handshake(deadline, op);
  out_.push_control({.type = RdmaRecordType::hello}, secret_);  // waits for the first probe
  probe_new_paths();
  return ok_status();
}

Status RdmaPeer::take_answer(size_t index, const RdmaPathEndpoint& remote, Status route) {
  if (remote.state == RdmaPathState::unpaired) {
    drop_path(index);
    set_down(&paths_[index], false);
    return ok_status();
  }
  if (remote.state == RdmaPathState::failed) route = skipped_by_node();
  if (route.ok()) route = connect_path(index, remote);
  if (route.ok()) return route;
  skip_path(index, route);
  if (remote.state == RdmaPathState::offered) announce_loss(index);
  return route;
}

void RdmaPeer::begin_handshake(Nanos deadline, Op* op) {
  connect_op_ = op;
  state_ = State::handshaking;
  shared_->loop->arm(&deadline_, deadline);
}

Status RdmaPeer::connect_path(size_t index, const RdmaPathEndpoint& remote) {
  Path& path = paths_[index];
  const Nanos limit = shared_->options.dead_peer_timeout;
  path.remote = remote;
  TERRACE_RETURN_IF_ERROR(
      path.message->connect(remote, remote.message_qpn, remote.message_psn, limit));
  TERRACE_RETURN_IF_ERROR(path.data->connect(remote, remote.data_qpn, remote.data_psn, limit));
  path.alive = path.data_connected = true;
  return ok_status();
}

void RdmaPeer::probe_new_paths() {
  for (Path& path : paths_) {
    if (!path.proven) probe(&path);
  }
}

void RdmaPeer::prove(size_t index) {
  Path& path = paths_[index];
  if (!path.alive || std::exchange(path.proven, true)) return;
  shared_->metrics.paths_up.add();
  shared_->router.record_success(path.remote, path.port);
  const std::string& name = device_of(path)->name();
  if (path.down) {
    set_down(&path, false);
    shared_->metrics.paths_restored.add();
    shared_->restored_log.add(LogLevel::info, "event=rdma_path_restored port={} peer=\"{}\"", name,
                              network_of(path.remote));
  }
  if (is_spare(path)) {
    shared_->metrics.spare_paths.add();
    shared_->spare_log.warning(
        "event=rdma_spare_path port={} peer=\"{}\" why=\"no pair of fast and near ports works\"",
        name, network_of(path.remote));
  }
  schedule_pump();
  if (state_ == State::open) grants_.grant_waiting();
}

/// A spare path rests while a regular one works.
bool RdmaPeer::carries_data(const Path& path) const {
  const auto is_better = [this](const Path& other) {
    return other.proven && other.data_connected && !is_spare(other);
  };
  return path.proven && !(is_spare(path) && std::ranges::any_of(paths_, is_better));
}

bool RdmaPeer::may_grant(size_t index) const {
  return paths_[index].data_connected && carries_data(paths_[index]);
}

bool RdmaPeer::uses_any(RdmaPorts ports) const {
  return std::ranges::any_of(
      paths_, [&](const Path& path) { return ports[path.port] && carries_data(path); });
}

void RdmaPeer::skip_path(size_t index, const Status& why) {
  drop_path(index);
  shared_->metrics.paths_skipped.add();
  shared_->skipped_log.warning("event=rdma_path_skipped port={} why=\"{}\"",
                               device_of(paths_[index])->name(), why.message());
  set_down(&paths_[index], true);
}

void RdmaPeer::set_down(Path* path, bool down) {
  path->retry_in = shared_->options.path_retry_interval;
  if (std::exchange(path->down, down) == down) return;
  down ? shared_->metrics.paths_down.add() : shared_->metrics.paths_down.sub();
}

/// Client. One path at a time, so that the node does not give one port to two of them.
void RdmaPeer::retry_paths(Nanos interval) {
  if (accepted_ || !peer_skips_paths_) return;
  for (size_t i = 0; i < paths_.size() && state_ == State::open; ++i) {
    Path& path = paths_[i];
    if (!path.down || path.message != nullptr) continue;
    path.retry_in -= interval;
    if (path.retry_in > Nanos(0) || retry_ != Retry::none) continue;
    if (!device_of(path)->check_active().ok()) continue;
    if (const Status made = make_path(i, path.port); !made.ok()) {
      skip_path(i, made);
      continue;
    }
    // The node may have begun one replacement more. Grants with that version must stay stale.
    path.queue_pair_version += 2;
    retry_ = Retry::offered;
    retry_path_ = i;
    send_path(i, endpoint_of(path));
  }
}

void RdmaPeer::send_path(size_t index, const RdmaPathEndpoint& endpoint) {
  const std::string body = encode(endpoint);
  send_control({.type = RdmaRecordType::path,
                .path = static_cast<uint8_t>(index),
                .id = paths_[index].queue_pair_version},
               std::as_bytes(std::span(body)), {});
}

Status RdmaPeer::path_record(const RdmaRecord& record, std::span<const std::byte> body) {
  TERRACE_ASSIGN_OR_RETURN(const RdmaPathEndpoint remote, decode_rdma_path(body));
  if (!peer_skips_paths_) return protocol_error("a new path from a peer that retries none");
  if (accepted_) return path_offered(record, remote);
  if (retry_ != Retry::offered || record.path != retry_path_) {
    return protocol_error("an answer for a path that was not offered");
  }
  RdmaRoutes routes(1);
  if (remote.state == RdmaPathState::offered) routes[0].port = paths_[retry_path_].port;
  find_route(remote, [router = &shared_->router, remote, routes]() mutable {
    router->resolve({&remote, 1}, &routes);
    return routes[0];
  });
  return ok_status();
}

Status RdmaPeer::path_offered(const RdmaRecord& record, const RdmaPathEndpoint& remote) {
  if (record.path >= kRdmaPathsMax || retry_ != Retry::none ||
      remote.state != RdmaPathState::offered ||
      (record.path < paths_.size() && paths_[record.path].alive)) {
    return protocol_error("an unexpected offer of a path");
  }
  if (record.path >= paths_.size()) paths_.resize(record.path + size_t{1});
  retry_path_ = record.path;
  paths_[retry_path_].queue_pair_version = static_cast<uint32_t>(record.id);
  set_down(&paths_[retry_path_], true);
  RdmaRouter::Ports excluded;
  bool on_spares = false;
  for (const Path& path : paths_) {
    if (path.alive) excluded.set(path.port);
    on_spares = on_spares || (path.alive && is_spare(path));
  }
  for (size_t port = 0; port < shared_->devices.size() && !on_spares; ++port) {
    if (shared_->devices[port]->spare()) excluded.set(port);
  }
  // Soon after it is back, a port may lack its address. So no partner now does not mean never.
  bool may_pair_later = false;
  for (size_t port = 0; port < shared_->devices.size(); ++port) {
    may_pair_later |= !excluded[port] && shared_->devices[port]->ethernet() == remote.ethernet;
  }
  find_route(remote, [router = &shared_->router, remote, excluded, may_pair_later] {
    RdmaRoute route = router->pair({.paths = {remote}, .skips_paths = true}, excluded)[0];
    if (!route.port && may_pair_later) route.status = StatusCode::kUnavailable;
    return route;
  });
  return ok_status();
}

void RdmaPeer::find_route(const RdmaPathEndpoint& remote, std::function<RdmaRoute()> find) {
  retry_ = Retry::resolving;
  retry_remote_ = remote;
  host_->find_route(this, std::move(find));
}

void RdmaPeer::route_found(RdmaRoute route) {
  retry_ = Retry::none;
  if (state_ != State::open) return;
  if (!accepted_) {
    (void)take_answer(retry_path_, retry_remote_, route.status);
  } else if (!route.port && !route.status.ok()) {
    send_path(retry_path_, {.state = RdmaPathState::failed});
  } else {
    send_path(retry_path_, answer_path(retry_path_, retry_remote_, &route));
  }
  probe(&paths_[retry_path_]);
}
}  // namespace terrace
