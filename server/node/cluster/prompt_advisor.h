// What a node tells the clients that search several nodes for a prompt: forks, hints, heat, its
// fill, its pressure, and whether to claim the prompt. Loop thread only.
#pragma once
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <unordered_map>
#include <vector>

#include "cluster/claim_rule.h"
#include "cluster/pressure.h"
#include "cluster/prompt_heat.h"
#include "cluster/prompt_index.h"
#include "proto/data.pb.h"
#include "storage/chunk_store.h"

namespace terrace {

class PromptAdvisor {
 public:
  /// Reads the hints that the previous run left in `data_directory`, which may be empty. `store`
  /// and `loop` outlive the advisor.
  PromptAdvisor(ChunkStore* store, const Loop* loop, std::string data_directory);
  /// Writes the hints for the next run. Blocks.
  void save_hints() const;

  /// Fills `facts` for a lookup of `keys`. `held`: for each key the bytes of its object in the
  /// node's own tiers, or 0. kInvalidArgument: `request.next` is no key.
  Status advise(NamespaceId ns, std::span<const ChunkKey> keys, std::span<const uint64_t> held,
                const proto::LookupRequest& request, proto::PromptFacts* facts);
  /// Fills only the forks and hints, for the first LookupRequest::tail_keys of those keys.
  void advise_on_tail(NamespaceId ns, std::span<const ChunkKey> keys,
                      std::span<const uint64_t> held, const proto::LookupRequest& request,
                      proto::PromptFacts* facts);
  void add_hints(NamespaceId ns, std::span<const ChunkKey> keys, NodeId holder);
  /// Notes how many objects a block of the namespace has on all ranks and in all groups.
  void note_parts(NamespaceId ns, const proto::PromptUsed& prompt);
  /// As ClaimRule::requested() and searched(). The prompt has a part.
  void note_request(NamespaceId ns, uint64_t engine, const proto::PromptUsed& prompt);
  void note_search(NamespaceId ns, uint64_t engine, std::span<const ChunkKey> keys);
  /// PromptFacts::claim_stamp. Nullopt: engines should claim nothing.
  std::optional<uint64_t> claim_stamp(NamespaceId ns);
  void forget(NamespaceId ns);
  /// The view says how many copies a prefix is worth.
  void follow(std::shared_ptr<const ClusterView> view) { view_ = std::move(view); }

  /// Gives the meter the evictions since the last call. Call it about once a second.
  void note_evictions();

  /// DRAM and NVMe together. HBM has only second copies.
  ChunkStore::TierUse own_use() const;
  std::vector<uint64_t> bytes_by_rate() const { return heat_.bytes_by_rate(loop_->now()); }

 private:
  uint64_t objects_per_block(NamespaceId ns) const;
  double fill() const;
  void add_hints_of(std::span<const uint64_t> names, proto::PromptFacts* facts) const;
  void add_heat(NamespaceId ns, std::span<const uint64_t> names, std::span<const uint64_t> held,
                bool counts, proto::PromptFacts* facts);
  void add_pressure(NamespaceId ns, uint64_t fresh_blocks, proto::PromptFacts* facts);

  ChunkStore* const store_;
  const Loop* const loop_;
  const std::string data_directory_;
  PromptIndex index_;
  PromptHeat heat_;
  TenantPressures<DomainId> pressure_;
  ClaimRule claim_rule_;
  // The price of one victim serves many lookups.
  NamespaceId priced_ns_{};
  Nanos priced_until_{0};
  double price_ = 0;
  std::unordered_map<NamespaceId, uint64_t> objects_per_block_;  // absent: 1
  std::shared_ptr<const ClusterView> view_;                      // null: the node has none
};
}  // namespace terrace
