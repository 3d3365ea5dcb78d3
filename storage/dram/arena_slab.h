// The arena's record of one slab. Only the arena's own files include this.
#pragma once
#include <cstdint>
#include <optional>
#include <vector>

#include "storage/allocator/extent_map.h"
#include "storage/dram/arena_space.h"
#include "storage/dram/slab.h"
#include "storage/dram/slab_worker.h"
#include "storage/types/tenant_domain.h"

namespace terrace {

struct ArenaSlab {
  enum class State : uint8_t {
    unowned,    // or not ready yet
    owned,      // takes objects of `domain`
    retired,    // holds objects of `domain`, takes no more
    replacing,  // the worker uses its memory
    absent,     // has no memory
  };
  ArenaSlab(std::byte* data, uint64_t first_byte, uint64_t bytes, HugePages huge_pages,
            std::optional<uint32_t> numa_node)
      : space(first_byte, bytes),
        held(first_byte, bytes),
        memory(data, first_byte / ExtentMap::kBlockBytes, bytes, huge_pages, numa_node) {}
  ExtentMap space;
  ExtentMap held;  // as `space` after eviction has freed all that it may
  SlabMemory memory;
  State state = State::unowned;
  SlabJob::Work work = SlabJob::Work::replace;  // of the job, while `replacing`
  bool exported = false;
  bool recovered = false;  // from an earlier run
  DomainId domain = kNoDomain;
  uint64_t epoch = 0;
  uint64_t withheld = 0;
  uint64_t pinned = 0;  // bytes of pinned objects, a part of `held`
  std::vector<ArenaSpace*> spaces;
};
}  // namespace terrace
