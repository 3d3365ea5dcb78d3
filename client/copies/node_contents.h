// Lists the objects of one node, with their parents and positions. Thread-confined.
#pragma once
#include <cmath>
#include <cstdint>
#include <functional>
#include <limits>
#include <string>
#include <unordered_map>
#include <utility>
#include <vector>

#include "client/copies/node_calls.h"
#include "client/copies/prompt_tree.h"

namespace terrace {

inline ListedObject listed_object(const ChunkKey& key, NamespaceId ns,
                                  const ObjectDescription& its) {
  ListedObject object{key, ns, total_bytes(its.sections), its.value};
  object.position = its.position;
  if (std::isnan(object.value)) object.value = 0;  // it would have no place in a sorted list
  if (its.retention.pin) object.value = std::numeric_limits<double>::infinity();
  const std::string& session = its.retention.session;
  if (!session.empty()) object.session = ChunkKeyHash()(sha256(session));
  return object;
}

/// Adds the objects that `node` has in tiers of its own. Blocks. Calls `proceed` after each page,
/// and returns its error, or that of the node.
inline Status read_contents(Client* client, NodeId node, NamespaceId ns,
                            const std::function<Status()>& proceed,
                            std::vector<ListedObject>* objects) {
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
      const auto index = static_cast<uint32_t>(objects->size());
      if (its.sections.empty() || !indexes.emplace(keys[i], index).second) continue;
      objects->push_back(listed_object(keys[i], ns, its));
      objects->back().hashed = tokens == 0;
      if (tokens == 0) objects->back().position = {};  // only its key chooses its node
      if (tokens > 0 && its.parent.has_value()) parents.emplace_back(index, *its.parent);
    }
  } while (!cursor.empty());
  for (const auto& [index, parent] : parents) {
    const auto found = indexes.find(parent);
    if (found != indexes.end()) (*objects)[index].parent = found->second;
  }
  return ok_status();
}
}  // namespace terrace
