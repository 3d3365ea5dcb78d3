// What a node remembers of the prompts that clients search for: where they fork, and which other
// nodes hold them. Blocks are named by numbers that are not 0. It is only advice: a lost entry
// costs a hit or some balance. No I/O, no clock. Thread-confined.
#pragma once
#include <array>
#include <cstdint>
#include <span>
#include <vector>

#include "cluster/prompt_search.h"
#include "cluster/recent_map.h"

namespace terrace {

class PromptIndex {
 public:
  /// It remembers at least the last `entries` forks, and as many blocks with hints.
  explicit PromptIndex(size_t entries) : forks_(entries), hints_(entries) {}

  /// Records that a prompt has the block `next` after `last`, the last one of it that the node
  /// holds. Returns NodeAnswer::forks. With a `next` of 0 it records nothing.
  uint32_t forked(uint64_t last, uint64_t next);
  /// Returns what forked() would, and records nothing.
  uint32_t forks_with(uint64_t last, uint64_t next) const;
  void add_hint(uint64_t block, NodeId holder);
  /// The hints for any of a prompt's blocks.
  std::vector<HolderHint> hints_for(std::span<const uint64_t> blocks) const;
  /// Calls visit(block, holder) in an order in which add_hint() restores the hints.
  template <class Visit>
  void for_each_hint(const Visit& visit) const {
    hints_.for_each([&visit](uint64_t block, const std::array<NodeId, 2>& holders) {
      if (holders[1] != kAnyNode) visit(block, holders[1]);
      visit(block, holders[0]);
    });
  }

 private:
  struct Fork {
    uint64_t next = 0;
    uint32_t count = 0;
  };
  RecentMap<Fork> forks_;
  RecentMap<std::array<NodeId, 2>> hints_;  // the newest holder first
};
}  // namespace terrace
