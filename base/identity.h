// Fingerprints and chunk keys: they decide which engines can share bytes. Pure functions. Byte
// layouts: docs/reference/formats.md; golden vectors: base/identity_test.cc.
#pragma once
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "base/chunk_key.h"
#include "base/geometry.h"

namespace terrace {

/// Everything that must be equal for two engines to exchange KV. A node refuses to open a namespace
/// whose stored fingerprint differs; the message names the field and both values.
struct Fingerprint {
  std::string model_id;
  std::string model_revision;
  std::string weights_digest;  // any stable text
  std::string tokenizer_digest;
  std::string engine_layout;  // how the engine orders bytes inside a plane, e.g. "NHD"
  std::string block_hash;     // algorithm and seed of the engine's own block hash
  std::string quantization;   // digest of the scales; empty if there is no quantization
  uint32_t tensor_parallel = 1;
  uint32_t pipeline_parallel = 1;
  uint32_t context_parallel = 1;
  uint16_t groups = 1;  // KV cache groups (hybrid attention)
  Geometry geometry;    // without layers: a namespace of raw objects
  bool operator==(const Fingerprint&) const = default;

  /// Raw namespaces (no layers) accept any section table, others only that of their geometry.
  bool raw() const { return geometry.layers.empty(); }
  Status validate() const;
};
inline constexpr uint16_t kFingerprintVersion = 1;
/// Of a geometry with has_unequal_planes().
inline constexpr uint16_t kFingerprintVersionPlanes = 2;

/// All fields in a fixed order, little-endian and length-prefixed.
std::string canonical_bytes(const Fingerprint& fingerprint);
/// SHA-256 of canonical_bytes.
ChunkKey digest_of(const Fingerprint& fingerprint);
/// The first field in which they differ, as `field: stored "a", offered "b"`. Empty if they are
/// equal.
std::string first_difference(const Fingerprint& stored, const Fingerprint& offered);
/// Parses canonical_bytes. kDataLoss: truncated, or over a limit. kFailedPrecondition: an unknown
/// version. kInvalidArgument: errors of Fingerprint::validate().
StatusOr<Fingerprint> parse_fingerprint(std::string_view canonical);

enum class KeyKind : uint8_t {
  prefix = 1,                // depends on all tokens before the chunk too
  position_independent = 2,  // depends on the chunk's own tokens only
  raw = 3,                   // the engine's own key bytes
};
/// The inputs of a key. `shard` is the tensor-parallel rank, because ranks store different bytes
/// for the same tokens. Ranks with equal bytes may use the same number.
struct KeyParts {
  ChunkKey fingerprint;  // digest_of(fingerprint)
  std::string salt;      // of the sharing class: the tenant's name, or empty for public
  KeyKind kind = KeyKind::prefix;
  uint16_t group = 0;
  uint32_t shard = 0;
  uint32_t tokens_per_chunk = 0;
  ChunkKey parent;                   // zero for the first chunk and for other kinds
  std::span<const uint32_t> tokens;  // empty for raw
  std::string_view extra;            // LoRA and multimodal digests, or the bytes of the raw key
};
/// SHA-256 of the parts. See docs/reference/formats.md.
ChunkKey key_of(const KeyParts& parts);
/// The keys of the full chunks of a token sequence, first to last. A partial last chunk has no key.
/// `parts.tokens` is the whole sequence, `parts.parent` the key before it or zero.
std::vector<ChunkKey> chain_keys(KeyParts parts);
/// The key of a chunk's layer inputs, an object of their own beside the chunk. `token_bytes`: of
/// one token's input to one layer. Inputs of another width or type have another key, so an engine
/// never loads them. See docs/reference/formats.md.
ChunkKey layer_input_key(const ChunkKey& chunk, uint32_t token_bytes);
/// SHA-256 of any bytes, as a ChunkKey.
ChunkKey sha256(std::string_view bytes);
}  // namespace terrace
