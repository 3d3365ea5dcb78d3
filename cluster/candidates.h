// The nodes as one client sees them, and their order for a key. Pure.
#pragma once
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <vector>

#include "base/chunk_key.h"
#include "base/node_id.h"

namespace terrace {

/// A client asks all nodes up to this number. Beyond it, hints say whom to ask.
inline constexpr uint32_t kAskAllNodesMax = 16;
/// Up to this number, a client connects to all nodes at its start, and all nodes keep hints. Beyond
/// it, the client connects to a node when it needs that node.
inline constexpr uint32_t kConnectToAllMax = 64;
/// In a larger cluster, so many nodes keep all hints.
inline constexpr uint32_t kHintKeepers = 32;
/// In a larger cluster, a full node passes new conversations only to so many others.
inline constexpr uint32_t kNeighbours = 16;
/// A client closes its least recently used sessions beyond this number.
inline constexpr uint32_t kSessionsKept = 128;

struct Candidate {
  NodeId id{};
  double weight = 1;
  uint64_t domain = 0;    // equal for the nodes of one failure domain
  bool local = false;     // the client reaches it over shared memory
  bool near = false;      // in the failure domain of a local node
  bool reachable = true;  // as far as the client knows
  bool takes_puts = true;
  bool keeps_hints = true;  // choose_hint_keepers() sets it
};
/// The functions of this directory name a node by its index in such a list.
using Candidates = std::span<const Candidate>;

std::optional<uint32_t> index_of(Candidates nodes, NodeId id);

/// The first `count` of the nodes that `eligible` accepts, by weighted rendezvous hashing. A node
/// that joins or leaves changes the order of no others. With equal weights and a fixed list, the
/// first of all nodes is the one on which clients before 0.2 store the key.
std::vector<uint32_t> rank_nodes(Candidates nodes, const ChunkKey& key, size_t count,
                                 const std::function<bool(const Candidate&)>& eligible);

/// Sets `keeps_hints` of all members of a cluster. A node that joins or leaves replaces at most one
/// of kHintKeepers.
void choose_hint_keepers(std::span<Candidate> nodes);

/// The reachable nodes that keep the hints for a key. Two, so that one may die or join.
std::vector<uint32_t> hint_owners(Candidates nodes, const ChunkKey& key);

/// `count` of the kNeighbours of the node `own`, as `seed` says. They are reachable and take puts.
std::vector<uint32_t> some_neighbours(Candidates nodes, uint32_t own, const ChunkKey& seed,
                                      size_t count);

/// A key for rank_nodes() that stands for a number.
ChunkKey key_of_seed(uint64_t seed);
}  // namespace terrace
