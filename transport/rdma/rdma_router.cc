#include "transport/rdma/rdma_router.h"

#include <algorithm>
#include <future>

namespace terrace {
namespace {

constexpr Nanos kSilenceCounts = seconds(60);
constexpr Nanos kDoubtLasts = seconds(600);
constexpr size_t kPairsMax = 65536;

PairingPort pairing_port_of(const RdmaPathEndpoint& path) {
  return {.gid = path.gid, .ethernet = path.ethernet, .spare = path.spare, .rail = path.rail};
}

bool route_works(const RdmaRoute& route) {
  return route.port && route.status.ok();
}
}  // namespace

std::string network_of(const RdmaPathEndpoint& path) {
  return network_of(pairing_port_of(path));
}

RdmaRoutes RdmaRouter::choose(const RdmaEndpoint& offer, Ports excluded, const Failures& tried) {
  std::vector<PairingPort> theirs;
  for (const RdmaPathEndpoint& path : offer.paths) theirs.push_back(pairing_port_of(path));
  std::vector<PairingPort> ours;
  std::vector<size_t> ports;  // of `ours`
  std::array<std::array<PairHistory, kRdmaPathsMax>, kRdmaPathsMax> histories{};
  const std::lock_guard lock(mutex_);
  for (size_t port = 0; port < devices_.size(); ++port) {
    if (excluded[port]) continue;
    for (size_t i = 0; i < theirs.size(); ++i) {
      PairHistory& history = histories[i][ours.size()];
      const auto known = tried.find({i, port});
      history.broken = known != tried.end() && !known->second.ok();
      const Pair pair{offer.paths[i].gid, offer.paths[i].lid, port};
      history.worked = successes_.contains(pair);
      const auto silence = silences_.find(pair);
      history.doubted = silence != silences_.end();
      if (history.doubted && now_ - silence->second <= kSilenceCounts) {
        history.last_silence = static_cast<uint64_t>(silence->second.count()) + 1;
      }
    }
    ports.push_back(port);
    ours.push_back(devices_[port]->pairing_port());
    ours.back().last_paired = last_paired_[port];
  }
  const auto partners = pair_rdma_ports(
      theirs, ours, [&histories](size_t c, size_t n) { return histories[c][n]; },
      !offer.skips_paths);
  RdmaRoutes routes(theirs.size());
  for (size_t i = 0; i < routes.size(); ++i) {
    if (!partners[i]) continue;
    const size_t port = ports[*partners[i]];
    routes[i].port = port;
    last_paired_[port] = ++pairings_;
  }
  return routes;
}

/// Resolves the best pairs, and only if none of them works all others. A network without a route
/// shows as a port that does not answer, so each of the two rounds can take a second.
RdmaRoutes RdmaRouter::pair(const RdmaEndpoint& offer, Ports excluded) {
  Failures tried;
  RdmaRoutes routes = choose(offer, excluded, tried);
  for (size_t i = 0; i < routes.size(); ++i) {
    if (routes[i].port) tried[{i, *routes[i].port}] = ok_status();
  }
  const auto set_statuses = [&] {
    for (size_t i = 0; i < routes.size(); ++i) {
      if (routes[i].port) routes[i].status = tried.at({i, *routes[i].port});
    }
  };
  try_pairs(offer, &tried);
  set_statuses();
  if (std::ranges::any_of(routes, route_works)) return routes;
  Failures others;
  for (size_t i = 0; i < routes.size(); ++i) {
    for (size_t port = 0; port < devices_.size(); ++port) {
      const bool possible =
          !excluded[port] && devices_[port]->ethernet() == offer.paths[i].ethernet;
      if (possible && !tried.contains({i, port})) others[{i, port}] = ok_status();
    }
  }
  try_pairs(offer, &others);
  tried.merge(others);
  routes = choose(offer, excluded, tried);
  set_statuses();
  return routes;
}

void RdmaRouter::try_pairs(const RdmaEndpoint& offer, Failures* pairs) {
  std::vector<RdmaPathEndpoint> to;
  RdmaRoutes routes;
  for (const auto& [pair, status] : *pairs) {
    to.push_back(offer.paths[pair.first]);
    routes.push_back({.port = pair.second});
  }
  resolve(to, &routes);
  size_t i = 0;
  for (auto& [pair, status] : *pairs) {
    status = routes[i].status;
    if (!status.ok()) record_silence(to[i], pair.second);
    ++i;
  }
}

void RdmaRouter::resolve(std::span<const RdmaPathEndpoint> to, RdmaRoutes* routes) const {
  // At once, so that all silent ports together take one second.
  std::vector<std::future<int>> failures(routes->size());
  auto launch = std::launch::deferred;  // the first one runs on this thread
  for (size_t i = 0; i < routes->size(); ++i) {
    RdmaRoute& route = (*routes)[i];
    if (!route.port) continue;
    const RdmaDevice* const device = devices_[*route.port].get();
    route.status = device->check_active();
    if (!route.status.ok()) continue;
    failures[i] = std::async(launch, [device, &path = to[i]] { return device->resolve(path); });
    launch = std::launch::async | std::launch::deferred;
  }
  for (size_t i = 0; i < routes->size(); ++i) {
    const int failure = failures[i].valid() ? failures[i].get() : 0;
    if (failure == 0) continue;
    RdmaRoute& route = (*routes)[i];
    route.status = verbs_error(
        failure, "no route from " + devices_[*route.port]->name() + " to " + network_of(to[i]));
  }
}

Status RdmaRouter::check_any(const RdmaEndpoint& remote, const RdmaRoutes& routes) const {
  if (std::ranges::any_of(routes, route_works)) return ok_status();
  Status first;
  for (const RdmaRoute& route : routes) first.update(route.status);
  std::string text = "no pair of RDMA ports works: " +
                     (first.ok() ? "none share a link layer and a network" : first.message()) +
                     ". One side has";
  for (const auto& device : devices_) {
    text += " " + device->name() + " (" + network_of(device->pairing_port()) + ")";
  }
  text += ", the other";
  for (const RdmaPathEndpoint& path : remote.paths) {
    if (path.state == RdmaPathState::offered) text += " (" + network_of(path) + ")";
  }
  return error(StatusCode::kUnavailable,
               text + "; name ports of one network in rdma_devices, or use tcp");
}

void RdmaRouter::record_silence(const RdmaPathEndpoint& remote, size_t port) {
  const std::lock_guard lock(mutex_);
  successes_.erase({remote.gid, remote.lid, port});
  if (silences_.size() < kPairsMax) silences_[{remote.gid, remote.lid, port}] = now_;
}

void RdmaRouter::record_success(const RdmaPathEndpoint& remote, size_t port) {
  const std::lock_guard lock(mutex_);
  silences_.erase({remote.gid, remote.lid, port});
  if (successes_.size() == kPairsMax) successes_.clear();
  successes_.insert({remote.gid, remote.lid, port});
}

void RdmaRouter::tick(Nanos now) {
  const std::lock_guard lock(mutex_);
  now_ = now;
  std::erase_if(silences_, [now](const auto& pair) { return now - pair.second > kDoubtLasts; });
}
}  // namespace terrace
