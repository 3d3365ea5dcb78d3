// A simulated cluster with one rule of placement. Thread-confined.
#pragma once
#include <cstdint>
#include <memory>
#include <vector>

#include "tools/evaluation/sim/cache_trace.h"
#include "tools/evaluation/sim/simulated_node.h"

namespace terrace {

enum class SimPlacement : uint8_t {
  prompt,       // what clients do (cluster/placement.h)
  no_copies,    // the same, but the home gets no copy of the stored prefix
  fixed_depth,  // later blocks follow the block that ends at token 1,024
  hash,         // each key by its hash, as clients before 0.2 do
};

enum class SimEngines : uint8_t {
  dedicated,  // no engine is on the host of a node; they get requests in turn
  in_turn,    // the engines are on the hosts of the nodes, and get requests in turn
  by_cache,   // the same, but a router prefers the host with the longest prefix
  sticky,     // the same, but the first two blocks of a prompt choose its host
  one_busy,   // the same, but one host gets all requests
};

struct ClusterSimOptions {
  uint32_t nodes = 8;
  uint32_t clients = 0;  // 0: one for each node
  SimPlacement placement = SimPlacement::prompt;
  SimEngines engines = SimEngines::dedicated;
  uint64_t capacity = 0;  // blocks of all nodes together, at least one each; 0: they never evict
  PolicyKind policy = kDefaultPolicy;
  /// A block of the trace has so many keys on each rank. Nodes store and evict them together.
  uint32_t keys_per_block = 1;
  uint32_t ranks = 1;
};

struct ClusterCounts {
  uint64_t requests = 0;
  uint64_t tokens = 0;
  uint64_t hit_tokens = 0;
  uint64_t stored_blocks = 0;  // by engines
  uint64_t copied_blocks = 0;  // between nodes
  // Of the placements that search.
  uint64_t held_tokens = 0;   // the hits of a client that asks all nodes
  uint64_t moved_blocks = 0;  // that engines have loaded or stored
  uint64_t local_blocks = 0;  // of these, on their own host
  uint64_t asked = 0;         // nodes, over all lookups
  uint64_t asked_max = 0;     // in one lookup
  uint64_t rounds = 0;
  uint64_t rounds_max = 0;
  uint64_t over_two_rounds = 0;  // lookups
  uint64_t hint_messages = 0;
  uint64_t connections = 0;  // of all nodes, at the end
  uint64_t sessions_opened = 0;
  uint64_t connections_max = 0;  // of one node at one time
};

class ClusterModel {
 public:
  virtual ~ClusterModel() = default;
  /// An engine looks a request up, and stores what is missing. Returns the hits. Adds to
  /// `(*losses)[i]` the hits that the death of node i would cost this request, unless it is null.
  virtual uint64_t serve(const BlockRequest& request, std::vector<uint64_t>* losses) = 0;
  /// The hits that a request would get from the engine whose turn is `ahead` requests away.
  virtual uint64_t probe(const BlockRequest& request, size_t ahead) = 0;
  /// Adds an empty node, without an engine on its host.
  virtual void join();
  /// The node hands its blocks over, if the placement allows that, and leaves.
  virtual void drain(uint32_t node, double /*time_s*/) { set_alive(node, false); }
  /// A node that is not alive keeps its blocks.
  virtual void set_alive(uint32_t node, bool alive) { alive_[node] = alive; }

  std::vector<SimulatedNode>& nodes() { return nodes_; }
  const ClusterCounts& counts() const { return counts_; }

 protected:
  explicit ClusterModel(const ClusterSimOptions& options);
  const ClusterSimOptions& options() const { return options_; }
  bool alive(uint32_t node) const { return alive_[node]; }
  ClusterCounts* count() { return &counts_; }
  /// The tokens of the first `keys` keys of one rank.
  uint64_t tokens_of_keys(const BlockRequest& request, uint64_t keys) const;
  void count_request(const BlockRequest& request, uint64_t hit_tokens);

 private:
  const ClusterSimOptions options_;
  std::vector<SimulatedNode> nodes_;
  std::vector<bool> alive_;
  ClusterCounts counts_;
};

/// For SimPlacement::prompt and no_copies.
std::unique_ptr<ClusterModel> make_searched_cluster(const CacheTrace& trace,
                                                    const ClusterSimOptions& options);
/// For the other placements.
std::unique_ptr<ClusterModel> make_hashed_cluster(const CacheTrace& trace,
                                                  const ClusterSimOptions& options);
}  // namespace terrace
