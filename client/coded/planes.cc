#include "client/coded/planes.h"

#include <algorithm>
#include <array>
#include <string>

#include "base/bytes.h"

namespace terrace {
namespace {

constexpr uint32_t kScorePlaceMax = 1 << 24;

uint64_t value_bytes(const CodedPlane& plane) {
  return plane.dtype == Dtype::fp8_e4m3 ? 1 : 2;
}

Status bad_plane(size_t plane, const std::string& what) {
  return error(StatusCode::kInvalidArgument, "plane " + std::to_string(plane) + " " + what);
}

Status check_plane(const CodedPlane& plane, size_t number, uint64_t chunk_bytes) {
  if (plane.dtype == Dtype::fp8_e4m3) {
    if (plane.tokens % 16 != 0 || plane.head_size % 16 != 0)
      return bad_plane(number, "is fp8, so its tokens and head size must be multiples of 16");
  } else if (plane.dtype != Dtype::bf16 && plane.dtype != Dtype::f16) {
    return bad_plane(number, "is neither bf16 nor f16 nor fp8_e4m3: use a plain namespace");
  }
  const uint64_t values = chunk_bytes / value_bytes(plane);
  const std::array<uint32_t, 3> sizes = {plane.tokens, plane.heads, plane.head_size};
  const auto fits = [values](uint32_t size) { return size > 0 && size <= values; };
  if (!std::all_of(sizes.begin(), sizes.end(), fits) || plane.offset % 2 != 0 ||
      plane.offset > chunk_bytes || extent_bytes(plane) > chunk_bytes - plane.offset) {
    return bad_plane(number, "is empty, at an odd offset, or not within the chunk's " +
                                 std::to_string(chunk_bytes) + " bytes");
  }
  if (std::max(plane.first_head, plane.first_token) <= kScorePlaceMax) return ok_status();
  return bad_plane(number, "has a first head or token above " + std::to_string(kScorePlaceMax));
}

/// False at the first value that is covered already.
bool cover(const CodedPlane& plane, std::vector<bool>* covered) {
  for (uint64_t token = 0; token < plane.tokens; ++token) {
    for (uint64_t head = 0; head < plane.heads; ++head) {
      uint64_t at =
          plane.offset / value_bytes(plane) + token * plane.token_stride + head * plane.head_stride;
      for (uint32_t channel = 0; channel < plane.head_size; ++channel, at += plane.channel_stride) {
        if ((*covered)[at]) return false;
        (*covered)[at] = true;
      }
    }
  }
  return true;
}
}  // namespace

StatusOr<std::vector<CodedPlane>> planes_of(const Geometry& geometry) {
  std::vector<uint32_t> first_heads = {0};
  for (const LayerGeometry& layer : geometry.layers) {
    first_heads.push_back(first_heads.back() + layer.kv_heads);
  }
  std::vector<CodedPlane> planes;
  uint64_t offset = 0;
  for (const SectionSpec& section : sections_of(geometry, geometry.tokens_per_chunk)) {
    const LayerGeometry& layer = geometry.layers[section.layer];
    if (layer.planes == Planes::joined) {
      return error(StatusCode::kInvalidArgument,
                   "layer " + std::to_string(section.layer) +
                       " joins K and V: say in planes where they are");
    }
    const bool keys = section.kind == SectionKind::k_plane;
    const uint32_t size = keys ? layer.head_dim : layer.v_width();
    planes.push_back({offset, geometry.tokens_per_chunk, layer.kv_heads, size,
                      layer.kv_heads * size, size, 1, keys, layer.dtype, first_heads[section.layer],
                      0});
    offset += section.bytes;
  }
  return planes;
}

Status check_planes(std::span<const CodedPlane> planes, uint64_t chunk_bytes) {
  const uint64_t size = planes.empty() ? 1 : value_bytes(planes[0]);
  std::vector<bool> covered(chunk_bytes / size);
  uint64_t bytes = 0;
  for (size_t p = 0; p < planes.size(); ++p) {
    TERRACE_RETURN_IF_ERROR(check_plane(planes[p], p, chunk_bytes));
    if (value_bytes(planes[p]) != size) return bad_plane(p, "mixes fp8 with a type of 16 bits");
    if (!cover(planes[p], &covered)) return bad_plane(p, "overlaps itself or an earlier one");
    bytes += size * planes[p].tokens * planes[p].heads * planes[p].head_size;
  }
  if (bytes == chunk_bytes && bytes > 0) return ok_status();
  return error(StatusCode::kInvalidArgument,
               "the planes cover " + std::to_string(bytes) + " of a chunk's " +
                   std::to_string(chunk_bytes) +
                   " bytes; a coded namespace needs layers, all covered");
}

uint64_t extent_bytes(const CodedPlane& plane) {
  return value_bytes(plane) * (uint64_t{plane.tokens - 1} * plane.token_stride +
                               uint64_t{plane.heads - 1} * plane.head_stride +
                               uint64_t{plane.head_size - 1} * plane.channel_stride + 1);
}

Fingerprint coded_fingerprint(Fingerprint plain, std::span<const CodedPlane> planes) {
  ByteWriter bytes(canonical_bytes(plain));
  for (const CodedPlane& plane : planes) {
    bytes.u64(plane.offset);
    for (const uint32_t number : {plane.tokens, plane.heads, plane.head_size, plane.token_stride,
                                  plane.head_stride, plane.channel_stride}) {
      bytes.u32(number);
    }
    bytes.u8(plane.keys ? 1 : 0);
    bytes.u8(static_cast<uint8_t>(plane.dtype));
  }
  plain.engine_layout = "hot and cold 1 " + sha256(bytes.take()).hex();
  plain.geometry = {plain.geometry.tokens_per_chunk, {}, {}, {}};
  return plain;
}
}  // namespace terrace
