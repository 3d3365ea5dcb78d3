// The layout of one chunk's KV for each layer, and the sections in which it is stored. Values only;
// pure functions.
#pragma once
#include <cstdint>
#include <string>
#include <vector>

#include "base/limits.h"
#include "base/status.h"

namespace terrace {

/// The numbers are part of the formats of the fingerprint and of the object header.
enum class Dtype : uint8_t { f32 = 1, f16 = 2, bf16 = 3, fp8_e4m3 = 4, fp8_e5m2 = 5, int8 = 6 };
enum class Attention : uint8_t { mha = 1, gqa = 2, mla = 3, sliding_window = 4 };
/// How RoPE pairs the dimensions it rotates: (i, i + rotary/2), or (2i, 2i + 1).
enum class RopePairing : uint8_t { none = 0, halves = 1, interleaved = 2 };
/// An MLA layer has a K plane only. So has a layer with Planes::joined: it holds K and V.
/// `auxiliary`: the inputs of a layer, in an object of their own (layer_input_sections()).
enum class SectionKind : uint8_t { k_plane = 1, v_plane = 2, auxiliary = 3, raw = 4 };
/// Whether an engine can give K and V of a layer as two planes. `joined`: each block of its cache
/// has K and V, in an order that Terrace does not need to know (say it in engine_layout).
enum class Planes : uint8_t { separate = 0, joined = 1 };
enum class Codec : uint8_t { identity = 0 };

const char* name_of(Dtype dtype);
/// Bytes of one element.
uint32_t bytes_of(Dtype dtype);

/// Rotary position embedding (Su et al. 2021) as this layer applies it.
struct Rope {
  RopePairing pairing = RopePairing::none;
  uint16_t rotary_dim = 0;         // dimensions that are rotated, <= head_dim
  float attention_scale = 1.0f;    // YaRN-style multiplier on cos and sin
  std::vector<float> frequencies;  // effective inverse frequencies, rotary_dim / 2 of them
  bool operator==(const Rope&) const = default;
};

struct LayerGeometry {
  uint16_t kv_heads = 0;
  uint16_t head_dim = 0;  // MLA: the width of the latent, with kv_heads = 1
  Dtype dtype = Dtype::bf16;
  Attention attention = Attention::gqa;
  uint32_t window_tokens = 0;  // sliding_window only
  int32_t alias_of = -1;  // this layer shares the KV of an earlier one and has no bytes of its own
  uint16_t rope = 0;      // index into Geometry::ropes
  uint16_t v_head_dim = 0;  // the width of V, if it is not that of K; 0: head_dim
  Planes planes = Planes::separate;
  uint16_t v_width() const { return v_head_dim == 0 ? head_dim : v_head_dim; }
  bool operator==(const LayerGeometry&) const = default;
};

struct Geometry {
  uint32_t tokens_per_chunk = 0;
  std::vector<LayerGeometry> layers;
  std::vector<uint16_t> need_order;  // the order in which layers are needed; empty: 0, 1, 2, ...
  std::vector<Rope> ropes;
  bool operator==(const Geometry&) const = default;

  /// kInvalidArgument: no layers or more than kLayersMax; a layer without heads, with head_dim 0 or
  /// with an unknown dtype; a window without sliding_window, or the reverse; an alias that is not
  /// an earlier layer; v_head_dim or joined planes with MLA; a `rope` outside of `ropes`; a
  /// need_order that is not a permutation; tokens_per_chunk 0; a chunk larger than kObjectBytesMax.
  /// The message names the layer and the limit.
  Status validate() const;
  /// Bytes of the K plane of `layer` for `tokens` tokens, V included if they are joined; 0 for an
  /// alias.
  uint64_t plane_bytes(uint16_t layer, uint32_t tokens) const;
  /// Bytes of the V plane; 0 if the layer has none.
  uint64_t v_plane_bytes(uint16_t layer, uint32_t tokens) const;
  /// `need_order`, or 0, 1, 2, ... if it is empty.
  std::vector<uint16_t> order() const;
};

/// A contiguous part of an object's bytes, such as the K plane of one layer.
struct SectionSpec {
  SectionKind kind = SectionKind::raw;
  Codec codec = Codec::identity;
  uint16_t layer = 0;
  uint64_t bytes = 0;
  bool operator==(const SectionSpec&) const = default;
};
/// Number of CRC units of a section.
constexpr uint32_t units_of(uint64_t section_bytes) {
  return static_cast<uint32_t>((section_bytes + kCrcUnitBytes - 1) / kCrcUnitBytes);
}

/// The sections of a full chunk, or of its first `tokens` tokens. They are in need order, with K
/// before V in each layer. A layer with MLA or joined planes has only a K plane, an alias has none.
/// The object's logical bytes are these sections one after the other, without padding.
std::vector<SectionSpec> sections_of(const Geometry& geometry, uint32_t tokens);
/// The sections of the layer inputs that belong to a chunk with the sections `chunk`: an auxiliary
/// one for each layer that has K or V there, in the same order, each of `section_bytes`.
std::vector<SectionSpec> layer_input_sections(const std::vector<SectionSpec>& chunk,
                                              uint64_t section_bytes);
/// Sum of the sections' bytes.
uint64_t total_bytes(const std::vector<SectionSpec>& sections);

/// The geometry as little-endian bytes in a fixed order, for the fingerprint. See
/// docs/reference/formats.md.
std::string canonical_bytes(const Geometry& geometry);
/// True if a layer has joined planes, or a V of another width than K. Builds that do not know them
/// must refuse the fingerprint; all others keep the bytes that they always had.
bool has_unequal_planes(const Geometry& geometry);
}  // namespace terrace
