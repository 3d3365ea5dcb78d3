// The short name of an object. Pure functions.
#pragma once
#include <cstdint>

#include "base/chunk_key.h"
#include "base/cold_key.h"

namespace terrace {

/// The name of an object in PromptUse::names and ObjectWorth::name. Saved statistics contain it, so
/// it must not change.
inline uint64_t block_name(NamespaceId ns, uint64_t key_hash) {
  return key_hash ^ static_cast<uint64_t>(ns);
}
inline uint64_t block_name(NamespaceId ns, const ChunkKey& key) {
  return block_name(ns, ChunkKeyHash()(key));
}

/// The name of a chunk's cold part from that of its hot part, and the reverse.
inline uint64_t other_part_name(uint64_t name) {
  return name ^ ChunkKeyHash()(cold_key(ChunkKey()));
}
}  // namespace terrace
