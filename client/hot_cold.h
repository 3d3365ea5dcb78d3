// The values for a coded namespace (Client::open_coded_namespace()), which can store a chunk as two
// objects: a hot part of 5.5 bits a value, and a cold part that makes it exact.
// docs/engines/compression.md compares the forms. client/terrace.h includes this file.
#pragma once
#include <cstdint>
#include <span>

#include "base/cold_key.h"
#include "base/geometry.h"

namespace terrace {

/// How a call treats the chunks of a coded namespace. Other namespaces ignore it.
enum class KvForm : uint8_t {
  /// Saves both parts. Lookups and loads need both, and give the bits that were saved.
  exact = 0,
  /// Lookups and loads need only the hot part, so the KV is approximate. Saves store both parts,
  /// and the nodes evict the cold one early. The engine must give keys of their own to all chunks
  /// that it computes after such a load.
  hot = 1,
  /// As `exact`, but saves whole chunks unless the client has measured that parts load faster.
  automatic = 2,
};

/// K or V of some heads within the bytes of a chunk. Channel c of head h of token t is the value
/// number t * token_stride + h * head_stride + c * channel_stride after `offset`. A plane must lie
/// within one block of one segment of the engine's pool. The latent of MLA is K with one head.
struct CodedPlane {
  uint64_t offset = 0;  // bytes
  uint32_t tokens = 0, heads = 0, head_size = 0;
  uint32_t token_stride = 0, head_stride = 0, channel_stride = 0;
  bool keys = false;
  Dtype dtype = Dtype::bf16;  // or f16; or fp8_e4m3 in all planes, which ignore Scores
  // Its place in the Scores of a chunk. K and V of a head have the same.
  uint32_t first_head = 0, first_token = 0;
};

/// How important the KV of a save is; higher is more. In each chunk, the more important half gets
/// one hot bit more, and the other half one less. The size of the hot part stays the same.
struct Scores {
  std::span<const float> values{};  // [key][head][token]; empty: all KV gets the same bits
  uint32_t heads = 1;               // 1, or the KV heads of all layers, layer after layer
  uint32_t tokens = 1;              // 1, or the tokens of a chunk
};
}  // namespace terrace
