// Registers the memory of new slabs with the NVMe devices and the listener, and unregisters it
// before the memory is replaced. Each turn does a bounded step. Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <span>
#include <vector>

#include "base/loop/loop.h"
#include "storage/catalog/store_parts.h"

namespace terrace {

class SlabRegistry {
 public:
  /// `replaced` runs when replace() or add() has ended.
  SlabRegistry(StoreParts& store, std::function<void(uint32_t slab)> replaced);
  /// Begins to report slabs.
  void start();
  void stop();
  /// All slabs of the start are populated and reported.
  bool knows_all() const;
  /// As ChunkStore::on_slab_memory.
  using SlabListener =
      std::function<void(uint32_t slab, std::span<std::byte> memory, bool present)>;
  void listen(SlabListener listener);
  /// Unregisters the memory of a retired, empty slab, then calls Arena::replace.
  void replace(uint32_t slab, DomainId next);
  /// As Arena::add.
  bool add();

 private:
  /// Bytes registered with or unregistered from the devices per turn. This takes 0.4 ms with 4 KiB
  /// pages (measured).
  static constexpr uint64_t kStepBytes = uint64_t{16} << 20;
  struct Slab {
    bool present = false;
    DomainId next = kNoDomain;  // the next owner, while `present` is false
    uint64_t registered = 0;    // bytes registered with the devices, from the start of the slab
  };
  void look();
  void came(uint32_t slab);
  bool step(uint32_t slab);
  void tell(uint32_t slab);

  StoreParts& store_;
  const std::function<void(uint32_t slab)> replaced_;
  SlabListener listener_;
  std::vector<Slab> slabs_;
  uint32_t known_ = 0;
  std::vector<uint32_t> moving_;  // slabs to register or unregister
  Timer timer_;
};
}  // namespace terrace
