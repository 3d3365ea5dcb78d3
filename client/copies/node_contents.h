// The objects of one node, linked to prompts by their parents. Thread-confined.
#pragma once
#include <algorithm>
#include <bit>
#include <cmath>
#include <cstdint>
#include <functional>
#include <limits>
#include <numeric>
#include <string>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

#include "client/copies/node_calls.h"

namespace terrace {

inline constexpr uint32_t kNoObject = std::numeric_limits<uint32_t>::max();

struct ListedObject {
  ChunkKey key;
  NamespaceId ns{};
  uint64_t bytes = 0;
  double value = 0;             // by the node's policy; infinite if it is pinned
  uint64_t session = 0;         // a hash of its tag; 0: it has none
  bool hashed = false;          // clients look for it on the node that its key chooses
  uint32_t parent = kNoObject;  // an index; kNoObject: the node does not have it
  bool needs_hint = false;      // in a large cluster, a search asks for hints at this block
};

/// The blocks of one conversation on one rank and in one KV cache group, after the prefix that it
/// shares with other conversations.
struct BlockChain {
  std::vector<uint32_t> ends;  // its blocks without successors; the last one is the deepest
  uint64_t bytes = 0;          // that its objects take on a node
  double value = std::numeric_limits<double>::lowest();  // the highest of its ends
  /// Equal for the ranks of a conversation: its session tag, or else its length.
  std::pair<uint64_t, uint32_t> shape{};
  uint32_t target = kNoObject;  // for the caller
};

class NodeContents {
 public:
  /// Adds the objects that `node` has in tiers of its own. Blocks. Calls `proceed` after each page,
  /// and returns its error, or that of the node.
  Status read(Client* client, NodeId node, NamespaceId ns, const std::function<Status()>& proceed);
  /// Call it once, after the last read().
  void link();

  const std::vector<ListedObject>& objects() const { return objects_; }
  /// Every object is an end of one chain, or comes before such an end.
  const std::vector<BlockChain>& chains() const { return chains_; }
  /// The objects up to `end` that `taken` lacks, parents first. Adds them to `taken`.
  std::vector<uint32_t> take_prefix(uint32_t end, std::unordered_set<uint32_t>* taken) const;

 private:
  /// A block with fewer successors is a turn of one conversation, not a shared prefix.
  static constexpr uint32_t kSuccessorsOfSharedMin = 3;
  /// A node stores an object in whole pages, after a page for its header.
  static constexpr uint64_t kPageBytes = 4096;

  std::vector<uint32_t> depths();

  std::vector<ListedObject> objects_;
  std::vector<BlockChain> chains_;
};

inline ListedObject listed_object(const ChunkKey& key, NamespaceId ns,
                                  const ObjectDescription& its) {
  ListedObject object{key, ns, total_bytes(its.sections), its.value};
  if (std::isnan(object.value)) object.value = 0;  // it would have no place in a sorted list
  if (its.retention.pin) object.value = std::numeric_limits<double>::infinity();
  const std::string& session = its.retention.session;
  if (!session.empty()) object.session = ChunkKeyHash()(sha256(session));
  return object;
}

inline Status NodeContents::read(Client* client, NodeId node, NamespaceId ns,
                                 const std::function<Status()>& proceed) {
  TERRACE_ASSIGN_OR_RETURN(const uint32_t tokens, client->tokens_per_chunk(ns));
  NodeCalls calls(Submitter::of(client));
  std::unordered_map<ChunkKey, uint32_t, ChunkKeyHash> indexes;
  std::vector<std::pair<uint32_t, ChunkKey>> parents;
  std::string cursor;
  do {
    Completion page = calls.finish(calls.start(node, OpOptions(), [&](const OpOptions& options) {
      return client->list(ns, cursor, NodeCalls::kKeysPerCall, options);
    }));
    TERRACE_RETURN_IF_ERROR(page.status);
    TERRACE_RETURN_IF_ERROR(proceed());
    cursor = std::move(page.cursor);
    std::vector<ChunkKey> keys;
    for (const ObjectEntry& entry : page.entries) {
      if (held_by_node(entry.info)) keys.push_back(entry.key);
    }
    if (keys.empty()) continue;
    TERRACE_ASSIGN_OR_RETURN(const auto described, calls.describe(node, ns, keys));
    for (size_t i = 0; i < keys.size(); ++i) {
      const ObjectDescription& its = described[i];
      const auto index = static_cast<uint32_t>(objects_.size());
      if (its.sections.empty() || !indexes.emplace(keys[i], index).second) continue;
      objects_.push_back(listed_object(keys[i], ns, its));
      objects_.back().hashed = tokens == 0;
      if (tokens > 0 && its.parent.has_value()) parents.emplace_back(index, *its.parent);
    }
  } while (!cursor.empty());
  for (const auto& [index, parent] : parents) {
    const auto found = indexes.find(parent);
    if (found != indexes.end()) objects_[index].parent = found->second;
  }
  return ok_status();
}

/// The number of blocks before each object. Clients name the parents, so they may form a cycle,
/// which this cuts.
inline std::vector<uint32_t> NodeContents::depths() {
  constexpr uint32_t kOnPath = kNoObject - 1;
  std::vector<uint32_t> depth(objects_.size(), kNoObject);
  std::vector<uint32_t> path;
  for (uint32_t first = 0; first < objects_.size(); ++first) {
    for (uint32_t at = first; at != kNoObject && depth[at] == kNoObject; at = objects_[at].parent) {
      depth[at] = kOnPath;
      path.push_back(at);
    }
    for (; !path.empty(); path.pop_back()) {
      uint32_t& parent = objects_[path.back()].parent;
      if (parent != kNoObject && depth[parent] == kOnPath) parent = kNoObject;
      depth[path.back()] = parent == kNoObject ? 0 : depth[parent] + 1;
    }
  }
  return depth;
}

inline void NodeContents::link() {
  const std::vector<uint32_t> depth = depths();
  std::vector<uint32_t> successors(objects_.size());
  for (const ListedObject& object : objects_) {
    if (object.parent != kNoObject) ++successors[object.parent];
  }
  std::vector<uint32_t> order(objects_.size());
  std::iota(order.begin(), order.end(), 0);
  std::stable_sort(order.begin(), order.end(),
                   [&depth](uint32_t a, uint32_t b) { return depth[a] < depth[b]; });
  std::vector<uint32_t> chain_of(objects_.size());
  for (const uint32_t index : order) {
    ListedObject& object = objects_[index];
    const uint32_t siblings = object.parent == kNoObject ? 0 : successors[object.parent];
    const bool begins = object.parent == kNoObject || siblings >= kSuccessorsOfSharedMin;
    chain_of[index] = begins ? static_cast<uint32_t>(chains_.size()) : chain_of[object.parent];
    if (begins) chains_.emplace_back();
    object.needs_hint = !object.hashed && (siblings != 1 || std::has_single_bit(depth[index]));
    BlockChain& chain = chains_[chain_of[index]];
    chain.bytes += (object.bytes + 2 * kPageBytes - 1) / kPageBytes * kPageBytes;
    if (successors[index] > 0) continue;
    chain.ends.push_back(index);
    chain.value = std::max(chain.value, object.value);
    chain.shape = {object.session, object.session == 0 ? depth[index] : 0};
  }
  std::erase_if(chains_, [](const BlockChain& chain) { return chain.ends.empty(); });
}

inline std::vector<uint32_t> NodeContents::take_prefix(uint32_t end,
                                                       std::unordered_set<uint32_t>* taken) const {
  std::vector<uint32_t> prefix;
  for (uint32_t at = end; at != kNoObject && taken->insert(at).second; at = objects_[at].parent) {
    prefix.push_back(at);
  }
  std::reverse(prefix.begin(), prefix.end());
  return prefix;
}
}  // namespace terrace
