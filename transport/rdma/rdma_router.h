// Finds the port of this side for each port of a peer, and remembers which pairs packets have
// crossed. Thread-safe. The kernel takes a second to give up on a port that does not answer, so the
// functions that resolve routes do not belong on the loop.
#pragma once
#include <map>
#include <memory>
#include <mutex>
#include <set>
#include <span>
#include <tuple>
#include <vector>

#include "transport/rdma/rdma_device.h"
#include "transport/rdma/rdma_route.h"

namespace terrace {

class RdmaRouter {
 public:
  using Ports = RdmaPorts;
  /// `devices` outlives the router, and does not change after the first call.
  explicit RdmaRouter(const std::vector<std::unique_ptr<RdmaDevice>>* devices)
      : devices_(*devices) {}

  /// Node: a route for each path of `offer`, over ports that are not `excluded`. Blocks.
  RdmaRoutes pair(const RdmaEndpoint& offer, Ports excluded = {});
  /// Sets the status of each route that has a port. They lead to the paths of `to`. Blocks.
  void resolve(std::span<const RdmaPathEndpoint> to, RdmaRoutes* routes) const;
  /// kUnavailable, with the ports of both sides and the first failure. OK if a route works.
  Status check_any(const RdmaEndpoint& remote, const RdmaRoutes& routes) const;

  /// No packet crossed the pair. pair() prefers others for a minute, and those that have worked for
  /// ten.
  void record_silence(const RdmaPathEndpoint& remote, size_t port);
  void record_success(const RdmaPathEndpoint& remote, size_t port);
  /// Tells the time of the loop, at the start and then about every second.
  void tick(Nanos now);

 private:
  using Pair = std::tuple<std::array<uint8_t, 16>, uint16_t, size_t>;  // GID, LID, port
  using Failures = std::map<std::pair<size_t, size_t>, Status>;        // by path and port
  RdmaRoutes choose(const RdmaEndpoint& offer, Ports excluded, const Failures& tried);
  void try_pairs(const RdmaEndpoint& offer, Failures* pairs);

  const std::vector<std::unique_ptr<RdmaDevice>>& devices_;
  std::mutex mutex_;  // guards all below
  std::map<Pair, Nanos> silences_;
  std::set<Pair> successes_;
  std::array<uint64_t, kRdmaPathsMax> last_paired_{};
  uint64_t pairings_ = 0;
  Nanos now_{0};
};

/// Such as "RoCE 10.1.2.3".
std::string network_of(const RdmaPathEndpoint& path);
}  // namespace terrace
