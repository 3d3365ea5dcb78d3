// The price of space in a tier: the value of the object that eviction would remove next.
// Thread-confined.
#pragma once
#include <compare>
#include <cstdint>
#include <vector>

#include "storage/catalog/store_parts.h"

namespace terrace {

class TierPrices {
 public:
  explicit TierPrices(StoreParts& store) : store_(store) {}

  /// The price for a sharing domain in DRAM. 0: it has free space.
  double dram(DomainId domain) const;
  double nvme() const;
  /// The mean value of the next `victims` objects that leave the node for those of the domain.
  double of_node(DomainId domain, uint32_t victims) const;
  /// The price in a list of the policy. Its objects share `capacity` bytes, of which `free` are
  /// free.
  double of_list(Tier tier, uint32_t list, uint64_t free, uint64_t capacity) const;
  /// Whether an object is worth a copy in a tier at this price.
  bool worth(uint32_t id, Tier tier, double price) const {
    return store_.policy->worth(id, tier, price, store_.loop->now());
  }

  /// Updates the price in the metrics.
  void tell(Tier tier, double price) const;

  struct ListPrice {
    double value = 0;  // of the least valuable object
    uint32_t list = 0;
    auto operator<=>(const ListPrice&) const =
        default;  // NOLINT(modernize-use-nullptr): has no pointer
  };
  /// The NVMe lists in which eviction can free enough space for an object of `bytes` (0: of any
  /// size), the lowest price first.
  std::vector<ListPrice> nvme_lists(uint64_t bytes = 0) const;

 private:
  /// Eviction works when little more than the watermark is free, so the limit is twice the
  /// watermark.
  bool has_room(uint64_t free, uint64_t capacity) const {
    return free > 2 * store_.config.watermark(capacity);
  }
  /// Value of the object that eviction would remove next; 0 if the list is empty.
  double least_value(Tier tier, uint32_t list) const;

  StoreParts& store_;
};
}  // namespace terrace
