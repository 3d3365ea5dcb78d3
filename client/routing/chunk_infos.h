// What a search has found of chunks, which in a coded namespace may be two objects. Pure.
#pragma once
#include <span>
#include <vector>

#include "client/prompt_types.h"
#include "client/routing/search_part.h"

namespace terrace {

struct ChunkInfos {
  /// One for each key of the parts that are not cold: can the chunk be loaded, and from where?
  std::vector<KeyInfo> infos;
  uint32_t usable = 0;       // blocks of the first part, from the first one on, that all parts have
                             // or that the engine has claimed
  uint32_t coded = 0;        // of these, those that the engine decodes
  uint64_t bytes_saved = 0;  // by decoding the usable blocks of all parts
  uint64_t cold_missing = 0;  // chunks that count as missing because only their hot part is there
};

/// Adds the cold parts behind each part of a coded namespace.
std::vector<SearchPart> with_cold_parts(std::vector<SearchPart> parts, KvForm form);

/// `objects`: one for each key, part after part.
ChunkInfos chunk_infos(std::span<const SearchPart> parts, std::span<const KeyInfo> objects,
                       KvForm form);

/// Takes an info for each key of the parts, and merges those of the shards of each block.
std::vector<KeyInfo> merge_shards(std::span<const SearchPart> parts, std::vector<KeyInfo> infos);
}  // namespace terrace
