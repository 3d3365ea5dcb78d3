#include "client/documents.h"

#include <algorithm>

#include "base/bytes.h"

namespace terrace {
namespace {

void write_tokens(std::span<const uint32_t> tokens, ByteWriter* out) {
  out->u64(tokens.size());
  out->raw(tokens.data(), tokens.size_bytes());
}

void write_digest(const ChunkKey& key, ByteWriter* out) {
  out->raw(key.digest.data(), key.digest.size());
}

// Stored anchors depend on these numbers.
constexpr uint64_t kRollingBase = 0x9e3779b97f4a7c15;
constexpr uint64_t kScrambleFactor = 0xd6e8feb86659fd93;
constexpr int kScrambleShift = 32;

/// Without this, passages that differ only in their last token would have almost the same rank.
uint64_t scrambled(uint64_t hash) {
  return (hash ^ (hash >> kScrambleShift)) * kScrambleFactor;
}

/// The hash of the kAnchorTokens tokens from each position on.
std::vector<uint64_t> passage_hashes(std::span<const uint32_t> tokens) {
  uint64_t oldest_weight = 1;
  for (uint32_t i = 1; i < kAnchorTokens; ++i) oldest_weight *= kRollingBase;
  std::vector<uint64_t> hashes;
  hashes.reserve(tokens.size());
  uint64_t hash = 0;
  for (size_t end = 1; end <= tokens.size(); ++end) {
    hash = hash * kRollingBase + tokens[end - 1];
    if (end < kAnchorTokens) continue;
    hashes.push_back(scrambled(hash));
    hash -= tokens[end - kAnchorTokens] * oldest_weight;
  }
  return hashes;
}
}  // namespace

DocumentId document_root(std::span<const uint32_t> prefix, std::string_view extra) {
  ByteWriter bytes;
  bytes.text("terrace document root");
  bytes.text(extra);
  write_tokens(prefix, &bytes);
  return {sha256(bytes.take())};
}

DocumentId document_behind(const DocumentId& before, std::span<const uint32_t> tokens,
                           Quality quality) {
  quality = std::max(quality, before.quality);
  ByteWriter bytes;
  bytes.text("terrace document");
  write_digest(before.digest, &bytes);
  bytes.u8(static_cast<uint8_t>(quality));
  write_tokens(tokens, &bytes);
  return {sha256(bytes.take()), static_cast<uint32_t>(tokens.size()), quality};
}

Fingerprint document_fingerprint(Fingerprint model) {
  Geometry& geometry = model.geometry;
  if (!geometry.need_order.empty()) {
    geometry.need_order.push_back(static_cast<uint16_t>(geometry.layers.size()));
  }
  geometry.layers.push_back({1, sizeof(uint32_t), Dtype::int8, Attention::mla});
  model.engine_layout = "documents, K before RoPE; " + model.engine_layout;
  return model;
}

StatusOr<std::vector<ChunkKey>> document_keys(const Client& client, NamespaceId ns,
                                              const DocumentId& document, uint32_t shard) {
  TERRACE_ASSIGN_OR_RETURN(const uint32_t chunk_tokens, client.tokens_per_chunk(ns));
  if (chunk_tokens == 0) {
    return error(StatusCode::kInvalidArgument,
                 "document keys: the namespace has no tokens_per_chunk; open it with the "
                 "document_fingerprint() of a model");
  }
  std::vector<ChunkKey> keys((uint64_t{document.tokens} + chunk_tokens - 1) / chunk_tokens);
  for (uint32_t chunk = 0; chunk < keys.size(); ++chunk) {
    ByteWriter name;
    name.text("terrace document chunk");
    write_digest(document.digest, &name);
    name.u32(shard);
    name.u32(chunk);
    TERRACE_ASSIGN_OR_RETURN(keys[chunk], client.raw_key(ns, name.take()));
  }
  return keys;
}

std::vector<uint32_t> anchor_positions(std::span<const uint32_t> tokens) {
  const std::vector<uint64_t> hashes = passage_hashes(tokens);
  std::vector<uint32_t> positions;
  for (uint32_t first = 0; size_t{first} + kAnchorWindow <= hashes.size(); ++first) {
    const uint32_t last = first + kAnchorWindow - 1;
    if (!positions.empty() && positions.back() >= first) {
      if (hashes[last] < hashes[positions.back()]) positions.push_back(last);
      continue;
    }
    // The last of equal hashes, so that a repetitive text does not get an anchor at each token.
    uint32_t least = first;
    for (uint32_t at = first + 1; at <= last; ++at) {
      if (hashes[at] <= hashes[least]) least = at;
    }
    positions.push_back(least);
  }
  return positions;
}

StatusOr<ChunkKey> anchor_key(const Client& client, NamespaceId ns, const DocumentId& root,
                              std::span<const uint32_t, kAnchorTokens> tokens) {
  ByteWriter name;
  name.text("terrace document anchor");
  write_digest(root.digest, &name);
  write_tokens(tokens, &name);
  return client.raw_key(ns, name.take());
}
}  // namespace terrace
