// Evicts the least recently used object first, whatever it is worth. The baseline for other
// policies. ChunkStore::touch uses the last chunk of a prefix first, so a prefix loses its end
// before its beginning. After a restart objects are ordered as they are recovered. Thread-confined.
#pragma once
#include <array>

#include "storage/policy/eviction_policy.h"
#include "storage/policy/lru_lists.h"

namespace terrace {

/// Higher for a later last use; has no unit.
inline double lru_value(Nanos last_use, Nanos now) {
  return 1 / (1 + std::chrono::duration<double>(now - last_use).count());
}

class LruPolicy final : public EvictionPolicy {
 public:
  void known(uint32_t id, const ObjectWorth& worth, Nanos now) override;
  void forgotten(uint32_t) override {}
  void used(uint32_t id, Nanos now) override;
  void follows(uint32_t, uint32_t) override {}
  void entered(Tier tier, uint32_t list, uint32_t id) override;
  void left(Tier tier, uint32_t id) override;
  void walk(Tier tier, uint32_t list, Nanos now,
            const std::function<Visit(uint32_t id)>& visit) const override;
  double value(uint32_t id, Nanos now) const override { return lru_value(last_use_[id], now); }
  bool worth(uint32_t, Tier, double, Nanos) const override { return true; }
  PolicyFacts facts(uint32_t id, Nanos now) const override;
  uint64_t size(Tier tier, uint32_t list) const override;
  uint64_t memory_bytes() const override;

 private:
  std::array<LruLists, kTierCount> tiers_;
  ChunkedArray<Nanos> last_use_;
};
}  // namespace terrace
