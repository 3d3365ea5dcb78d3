// Which tiers have an object, and how long a client waits for it.
#pragma once
#include <cstdint>
#include <optional>

#include "storage/catalog/store_parts.h"
#include "storage/requests/object_traits.h"
#include "storage/types/object_info.h"

namespace terrace {

/// As ChunkStore::find.
std::optional<ObjectInfo> find_object(StoreParts& store, NamespaceId ns, const ChunkKey& key);
/// The same after Index::find(), which has returned `id`.
std::optional<ObjectInfo> find_object(StoreParts& store, NamespaceId ns, const ChunkKey& key,
                                      uint32_t id);
/// What the store knows of an object in this node's index, including whether the shared tier has
/// it.
ObjectInfo info_of(const StoreParts& store, uint32_t id);
/// As ChunkStore::describe.
std::optional<ObjectTraits> describe_object(const StoreParts& store, NamespaceId ns,
                                            const ChunkKey& key);
/// As ChunkStore::load_us.
uint32_t expected_load_us(const StoreParts& store, TierMask tiers);
}  // namespace terrace
