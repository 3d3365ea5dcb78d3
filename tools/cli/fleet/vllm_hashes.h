// The names under which the vLLM connector stores the blocks of a text prompt, for the base model
// and without a cache salt. Pure. python/tests/engines/vllm/test_vllm_events.py compares them with
// vLLM's.
#pragma once
#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/chunk_key.h"

namespace terrace {

struct VllmHashing {
  /// vLLM's --prefix-caching-hash-algo: SHA-256 of a block as Python's pickle or as CBOR.
  enum class Algorithm : uint8_t { sha256, sha256_cbor };
  Algorithm algorithm = Algorithm::sha256;
  std::string seed = "vllm-none-hash";  // the engines' PYTHONHASHSEED, if they have one
};
inline constexpr size_t kVllmSeedBytesMax = 255;
/// Python's pickle splits larger blocks into frames.
inline constexpr uint32_t kVllmBlockTokensMax = 8192;

/// The tokens behind a block that its hash covers, because a draft model's KV depends on them.
/// `block_hash`: that field of the namespace's fingerprint.
uint32_t vllm_lookahead_tokens(std::string_view block_hash);
/// vLLM's hash of each full block that `lookahead` more tokens follow. `block_tokens`: 1 to
/// kVllmBlockTokensMax.
std::vector<ChunkKey> vllm_block_hashes(const VllmHashing& hashing,
                                        std::span<const uint32_t> tokens, uint32_t block_tokens,
                                        uint32_t lookahead);
/// The name of a block's object on one rank, for Client::raw_key().
std::string vllm_object_name(const ChunkKey& hash, uint16_t rank);
}  // namespace terrace
