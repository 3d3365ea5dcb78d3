// Lists of blocks in the order in which they were added. Each block is in one list at most.
#pragma once
#include <cstdint>
#include <vector>

#include "tools/evaluation/sim/baselines/block_policy.h"

namespace terrace {

/// 16 bytes per block. Thread-confined.
class BlockLists {
 public:
  explicit BlockLists(uint32_t lists)
      : sizes_(lists), links_(lists), passed_(lists), lists_(lists) {
    for (uint32_t list = 0; list < lists; ++list) links_[list] = {list, list, list};
    forget_passed();
  }
  /// Adds `block`, which is in no list, as the newest of `list`.
  void add(uint32_t list, uint32_t block) {
    const uint32_t node = block + lists_;
    if (node >= links_.size()) links_.resize(std::max<size_t>(node + 1, 2 * links_.size()));
    const uint32_t last = links_[list].older;
    links_[node] = {last, list, list};
    links_[last].newer = node;
    links_[list].older = node;
    ++sizes_[list];
  }
  /// `block` must be in a list.
  void remove(uint32_t block) {
    Link& link = links_[block + lists_];
    if (passed_[link.list] == block + lists_) passed_[link.list] = link.older;
    links_[link.older].newer = link.newer;
    links_[link.newer].older = link.older;
    --sizes_[link.list];
    link.list = kNoList;
  }
  void move(uint32_t list, uint32_t block) {
    remove(block);
    add(list, block);
  }
  bool in(uint32_t list, uint32_t block) const {
    const size_t node = size_t{block} + lists_;
    return node < links_.size() && links_[node].list == list;
  }
  uint64_t size(uint32_t list) const { return sizes_[list]; }
  /// kNoBlock if the list is empty.
  uint32_t oldest(uint32_t list) const { return block_of(links_[list].newer); }
  /// kNoBlock if `block` is the newest of its list.
  uint32_t newer(uint32_t block) const { return block_of(links_[block + lists_].newer); }

  /// The first block from the oldest on for which `pinned` is false; kNoBlock: there is none.
  /// Blocks that it has passed over are skipped until forget_passed(), so they must stay pinned.
  template <class Pinned>
  uint32_t oldest_free(uint32_t list, const Pinned& pinned) {
    uint32_t block = block_of(links_[passed_[list]].newer);
    for (; block != kNoBlock && pinned(block); block = newer(block)) {
      passed_[list] = block + lists_;
    }
    return block;
  }
  void forget_passed() {
    for (uint32_t list = 0; list < lists_; ++list) passed_[list] = list;
  }

 private:
  static constexpr uint32_t kNoList = kNoBlock;
  /// The first nodes are the ends of the lists.
  struct Link {
    uint32_t older = 0;
    uint32_t newer = 0;
    uint32_t list = kNoList;
  };
  uint32_t block_of(uint32_t node) const { return node < lists_ ? kNoBlock : node - lists_; }
  std::vector<uint64_t> sizes_;
  std::vector<Link> links_;
  std::vector<uint32_t> passed_;  // by list: the newest node that oldest_free() has passed over
  const uint32_t lists_;
};
}  // namespace terrace
