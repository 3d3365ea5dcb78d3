// The blocks in the caches of one host: the GPUs' cache of one engine, and the tiers of its node.
// All evict in LRU order, and the end of a prompt first. A node without NVMe takes the engine's
// claims (docs/design/claims.md), whose second saves take no time here. Thread-confined.
#pragma once
#include <cstdint>
#include <list>
#include <span>
#include <unordered_map>

namespace terrace {

class HostCaches {
 public:
  using Blocks = std::span<const uint64_t>;  // of a prompt, first to last
  /// In blocks.
  struct Sizes {
    uint64_t gpu = 0;
    uint64_t dram = 0;
    uint64_t nvme = 0;
  };
  /// The blocks of a prompt's stored prefix, by their source.
  struct Hit {
    uint64_t gpu = 0;
    uint64_t dram = 0;
    uint64_t nvme = 0;
  };
  explicit HostCaches(const Sizes& sizes) : sizes_(sizes) {}

  /// Whether the GPUs have room for the prompt and so many blocks of its answer.
  bool fits(Blocks prompt, uint64_t answer_blocks) const;
  /// The request fits, and holds these blocks until release().
  Hit admit(Blocks prompt, uint64_t answer_blocks);
  void release(Blocks prompt, uint64_t answer_blocks);
  /// The engine has computed the prompt of an admitted request.
  void save(Blocks prompt);
  uint64_t nvme_writes() const { return nvme_writes_; }

 private:
  class LruSet {
   public:
    bool has(uint64_t block) const { return places_.contains(block); }
    uint64_t size() const { return places_.size(); }
    /// Adds the block, or makes it the newest one.
    void use(uint64_t block);
    bool erase(uint64_t block);
    uint64_t pop_oldest();

   private:
    std::list<uint64_t> order_;
    std::unordered_map<uint64_t, std::list<uint64_t>::iterator> places_;
  };
  struct Held {
    uint32_t requests = 0;
    bool is_claimed = false;
  };
  bool takes_claims() const { return sizes_.nvme == 0 && sizes_.dram > 0; }
  uint64_t used_gpu_blocks() const { return held_.size() + answer_blocks_; }
  void store(uint64_t block);
  void make_room_on_gpu();

  const Sizes sizes_;
  std::unordered_map<uint64_t, Held> held_;  // by running requests
  uint64_t answer_blocks_ = 0;
  LruSet cached_;  // the GPUs' other blocks
  // Of the node. DRAM is the first two sets together.
  LruSet claimed_;
  LruSet dram_;
  LruSet nvme_;
  uint64_t nvme_writes_ = 0;
};
}  // namespace terrace
