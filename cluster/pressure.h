// How hard a node evicts, by which clients choose the home of a conversation. No clock.
// Thread-confined.
#pragma once
#include <algorithm>
#include <cstdint>
#include <optional>
#include <unordered_map>

#include "base/clock.h"
#include "base/loop/decaying_sum.h"

namespace terrace {

struct Pressure {
  bool has_room = true;  // it takes new blocks without evicting others
  /// The share of its capacity that it has evicted lately. Unlike the price, it changes slowly.
  double turnover = 0;
  /// The mean value of the objects that the prompt would displace. Nullopt: the node evicts in LRU
  /// order, whose values have another unit.
  std::optional<double> price{};
};

/// Over how many victims a node with `stored` objects takes the price for `fresh` new ones. One is
/// enough for a prompt that is small beside the node.
inline uint32_t priced_victims(uint64_t fresh, uint64_t stored) {
  constexpr uint64_t kVictimsMax = 256;
  return fresh <= stored / kVictimsMax ? 1 : static_cast<uint32_t>(std::min(fresh, kVictimsMax));
}

class PressureMeter {
 public:
  /// `share`: of the node's capacity.
  void evicted(double share, Nanos now) {
    turnover_.add(share, now);
    evicts_until_ = now + kCalmAfter;
  }
  /// `fill`: the used share of the capacity. The result has no price.
  Pressure at(double fill, Nanos now) const {
    return {fill < kFillOfFull && now >= evicts_until_, turnover_.at(now)};
  }

 private:
  static constexpr double kFillOfFull = 0.9;
  /// A node may evict below that fill, because of its own quotas or of the slabs of other tenants.
  static constexpr Nanos kCalmAfter = seconds(60);

  DecayingSum turnover_{seconds(1200)};
  Nanos evicts_until_ = Nanos::min();
};

/// The pressure that a node shows to each tenant. Below the fill of a full node, only a tenant that
/// has lost objects lacks room. `Tenant` is a key of a hash table.
template <class Tenant>
class TenantPressures {
 public:
  /// The tenant has lost this `share` of the node's capacity, because a tier lacked space.
  void evicted_for_space(Tenant tenant, double share, Nanos now) {
    for_space_.evicted(share, now);
    own_[tenant].evicted(0, now);
  }
  /// The same because of a quota of this node, which concerns no other tenant.
  void evicted_for_quota(Tenant tenant, double share, Nanos now) {
    own_[tenant].evicted(share, now);
  }
  /// As PressureMeter::at().
  Pressure at(Tenant tenant, double fill, Nanos now) const {
    const auto own = own_.find(tenant);
    Pressure pressure = (own == own_.end() ? PressureMeter() : own->second).at(fill, now);
    pressure.turnover += for_space_.at(fill, now).turnover;
    return pressure;
  }

 private:
  PressureMeter for_space_;
  std::unordered_map<Tenant, PressureMeter> own_;
};
}  // namespace terrace
