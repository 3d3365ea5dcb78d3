#include "storage/catalog/tier_prices.h"

#include <algorithm>

#include "storage/dram/arena.h"
#include "storage/nvme/nvme_tier.h"

namespace terrace {

double TierPrices::least_value(Tier tier, uint32_t list) const {
  constexpr uint32_t kLooksMax = 64;
  const Nanos now = store_.loop->now();
  double least = 0;
  uint32_t looked = 0;
  store_.policy->walk(tier, list, now, [&](uint32_t id) {
    least = store_.policy->value_in(tier, id, now);
    // After many pinned objects, the value of the next one is a good estimate.
    const bool pinned = store_.index[id].pins > 0;
    // A few objects without a value do not make room for a whole prompt.
    if ((!pinned && least > 0) || ++looked == kLooksMax) return EvictionPolicy::Visit::stop;
    return pinned ? EvictionPolicy::Visit::passed : EvictionPolicy::Visit::taken;
  });
  return least;
}

double TierPrices::of_list(Tier tier, uint32_t list, uint64_t free, uint64_t capacity) const {
  return has_room(free, capacity) ? 0 : least_value(tier, list);
}

double TierPrices::dram(DomainId domain) const {
  const Arena::Holding& held = store_.arena->holding(domain);
  return of_list(Tier::dram, static_cast<uint32_t>(domain),
                 held.free + store_.arena->unowned_bytes(), held.capacity);
}

double TierPrices::nvme() const {
  if (has_room(store_.nvme->free_bytes(), store_.nvme->capacity_bytes())) return 0;
  const std::vector<ListPrice> lists = nvme_lists();
  return lists.empty() ? 0 : lists[0].value;
}

double TierPrices::of_node(DomainId domain, uint32_t victims) const {
  const std::vector<ListPrice> lists =
      store_.nvme->works() ? nvme_lists() : std::vector<ListPrice>();
  const Tier tier = lists.empty() ? Tier::dram : Tier::nvme;
  const uint32_t list = lists.empty() ? static_cast<uint32_t>(domain) : lists[0].list;
  const Nanos now = store_.loop->now();
  const std::vector<uint32_t> ids = first_victims(*store_.policy, tier, list, now, victims);
  double sum = 0;
  for (const uint32_t id : ids) sum += store_.policy->value(id, now);
  return ids.empty() ? 0 : sum / static_cast<double>(ids.size());
}

void TierPrices::tell(Tier tier, double price) const {
  constexpr double kScale = 1e18;  // values are bounded (base/recompute_cost.h)
  store_.metrics.price_e18[static_cast<size_t>(tier)].set(static_cast<uint64_t>(price * kScale));
}

std::vector<TierPrices::ListPrice> TierPrices::nvme_lists(uint64_t bytes) const {
  std::vector<ListPrice> lists;
  for (const uint16_t device : store_.nvme->devices_that_make_room(bytes)) {
    if (store_.policy->size(Tier::nvme, device) == 0) continue;
    lists.push_back({least_value(Tier::nvme, device), device});
  }
  std::sort(lists.begin(), lists.end());
  return lists;
}
}  // namespace terrace
