#include "client/routing/chunk_infos.h"

#include <algorithm>

namespace terrace {
namespace {

/// A lower bit is a faster tier.
TierMask fastest_of(TierMask tiers) {
  return static_cast<TierMask>(tiers & -tiers);
}

/// The tiers that have both objects, and the slowest one that a load of both reads.
TierMask slower_tiers(TierMask a, TierMask b) {
  return static_cast<TierMask>((a & b) | std::max(fastest_of(a), fastest_of(b)));
}

/// Of a load that needs both objects. The bytes stay those of the first one.
KeyInfo with_other_object(KeyInfo first, const KeyInfo& other) {
  if (other.code != StatusCode::kOk) return {.code = other.code};
  first.tiers = slower_tiers(first.tiers, other.tiers);
  first.load_us = std::max(first.load_us, other.load_us);
  return first;
}

KeyInfo with_cold_part(KeyInfo hot, const KeyInfo& cold) {
  hot.bytes += cold.bytes;
  return with_other_object(hot, cold);
}

bool is_found(const KeyInfo& info) {
  return info.code == StatusCode::kOk;
}

bool is_coded(const SearchPart& part, const KeyInfo& info) {
  return is_found(info) && info.bytes < part.whole_bytes;
}
}  // namespace

std::vector<SearchPart> with_cold_parts(std::vector<SearchPart> parts, KvForm form) {
  std::vector<SearchPart> all;
  for (SearchPart& part : parts) {
    all.push_back(std::move(part));
    if (all.back().whole_bytes == 0) continue;
    SearchPart cold = all.back();
    for (ChunkKey& key : cold.keys) key = cold_key(key);
    cold.cold = true;
    if (form == KvForm::hot) cold.trailing = 1;
    all.push_back(std::move(cold));
  }
  return all;
}

std::vector<KeyInfo> merge_shards(std::span<const SearchPart> parts, std::vector<KeyInfo> infos) {
  if (std::ranges::none_of(parts, &SearchPart::further_shard)) return infos;
  std::vector<KeyInfo> merged;
  std::span<const KeyInfo> rest = infos;
  for (const SearchPart& part : parts) {
    const std::span<const KeyInfo> own = rest.first(part.keys.size());
    rest = rest.subspan(own.size());
    if (!part.further_shard) merged.insert(merged.end(), own.begin(), own.end());
    for (size_t i = 0; part.further_shard && i < own.size(); ++i) {
      KeyInfo& block = merged[merged.size() - own.size() + i];
      if (!is_found(block)) continue;
      block = with_other_object(block, own[i]);
    }
  }
  return merged;
}

ChunkInfos chunk_infos(std::span<const SearchPart> parts, std::span<const KeyInfo> objects,
                       KvForm form) {
  ChunkInfos out;
  out.infos.reserve(objects.size());
  const SearchPart& lead = parts[0];
  size_t usable = lead.keys.size();
  for (const SearchPart& part : parts) {
    const std::span<const KeyInfo> own = objects.first(part.keys.size());
    objects = objects.subspan(own.size());
    if (part.cold) continue;
    for (size_t i = 0; i < own.size(); ++i) {
      const bool needs_cold = form != KvForm::hot && is_coded(part, own[i]);
      out.infos.push_back(needs_cold ? with_cold_part(own[i], objects[i]) : own[i]);
      if (needs_cold && !is_found(objects[i])) ++out.cold_missing;
    }
    // Parts that need only their last blocks do not count.
    if (&part != &lead && (part.trailing > 0 || part.tail)) continue;
    const auto chunks = std::span(out.infos).last(own.size());
    const auto found =
        std::ranges::find_if_not(chunks.subspan(part.claimed), is_found) - chunks.begin();
    usable = std::min(usable, lead.keys_for(part, static_cast<size_t>(found)));
  }
  out.usable = static_cast<uint32_t>(usable);
  size_t first = 0;
  for (const SearchPart& part : parts) {
    if (part.cold) continue;
    const size_t end = part.keys_for(lead, usable);
    const size_t needed = part.trailing == 0 ? end : std::min<size_t>(end, part.trailing);
    for (const KeyInfo& info : std::span(out.infos).subspan(first + end - needed, needed)) {
      if (!is_coded(part, info)) continue;
      out.bytes_saved += part.whole_bytes - info.bytes;
      if (&part == &lead) ++out.coded;
    }
    first += part.keys.size();
  }
  return out;
}
}  // namespace terrace
