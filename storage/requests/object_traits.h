// What a store knows of an object beside its header, as far as a put of a copy needs it. Values.
#pragma once
#include <optional>

#include "base/chunk_key.h"
#include "base/prompt_position.h"
#include "base/retention.h"
#include "storage/format/object_hints.h"

namespace terrace {

struct ObjectTraits {
  WorthHint worth;
  Retention retention;             // as it is now: the TTL is the time that is left
  std::optional<ChunkKey> parent;  // nullopt: none, or not on this node
  PromptPosition position;
  Durability durability = Durability::memory;
  double value = 0;          // EvictionPolicy::value
  uint64_t purge_stamp = 0;  // base/purge/purge_rules.h
};
}  // namespace terrace
