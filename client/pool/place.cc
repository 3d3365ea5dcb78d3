#include "client/pool/place.h"

#include <algorithm>

namespace terrace {
namespace {

std::byte* in_slot(const ObjectRead& object, uint64_t offset) {
  return object.fetched.data() + object.proof.bytes + (offset - object.data.offset);
}

/// Calls `visit(offset in the object, bytes)` for each contiguous piece of the range.
template <class Visit>
void for_pieces(const ObjectRead& object, ByteRange range, const Visit& visit) {
  if (object.view == nullptr)
    return visit(range.offset, {in_slot(object, range.offset), range.bytes});
  uint64_t at = object.view->offset;
  for (const ViewedSection& section : object.view->sections) {
    for (const std::span<const std::byte> piece : section.pieces) {
      const uint64_t begin = std::max(at, range.offset),
                     end = std::min(at + piece.size(), range.end());
      if (begin < end) visit(begin, piece.subspan(begin - at, end - begin));
      at += piece.size();
    }
  }
}

void copy_head(const ObjectRead& object, uint64_t bytes, std::vector<CopyPiece>* copies) {
  if (object.code != StatusCode::kOk) return;
  if (object.view == nullptr) {
    if (object.fetched.data() == object.slot.data()) return;
    return copies->push_back({object.slot.data(), object.fetched.data(), bytes});
  }
  for_pieces(object, {0, bytes}, [&](uint64_t offset, std::span<const std::byte> piece) {
    copies->push_back({&object.slot[offset], piece.data(), piece.size()});
  });
}

/// Where a plane of a hot or a cold part is after the copies.
std::span<const std::byte> plane_bytes(const ObjectRead& object, size_t plane,
                                       std::vector<CopyPiece>* copies) {
  const ByteRange range{object.starts[plane], object.starts[plane + 1] - object.starts[plane]};
  std::span<const std::byte> bytes(in_slot(object, range.offset), range.bytes);
  for_pieces(object, range, [&](uint64_t offset, std::span<const std::byte> piece) {
    if (piece.size() == range.bytes) {
      bytes = piece;
    } else {
      copies->push_back({in_slot(object, offset), piece.data(), piece.size()});
    }
  });
  return bytes;
}
}  // namespace

std::vector<CopyPiece> head_copies(const LoadPart& part) {
  std::vector<CopyPiece> copies;
  for (const ChunkRead& read : part.reads) {
    if (!read.coded) continue;
    copy_head(read.first, part.batch->codec->hot_head_bytes(), &copies);
    if (read.cold) copy_head(*read.cold, part.batch->codec->cold_head_bytes(), &copies);
  }
  return copies;
}

Placement placement_of(const LoadPart& part) {
  const BlockMap& blocks = part.batch->blocks;
  Placement out;
  for (uint32_t i = 0; i < part.reads.size(); ++i) {
    const ChunkRead& read = part.reads[i];
    if (read.code != StatusCode::kOk) continue;
    if (!read.coded) {
      for_pieces(read.first, part.range, [&](uint64_t offset, std::span<const std::byte> piece) {
        blocks.add_pieces(read.chunk, offset, piece, PagedDirection::scatter, &out.copies);
      });
      continue;
    }
    const ChunkCodec& codec = *part.batch->codec;
    const size_t end = codec.planes_before(part.range.end());
    for (size_t plane = codec.planes_before(part.range.offset); plane < end; ++plane) {
      std::byte* const values = blocks.address(read.chunk, codec.planes()[plane].offset);
      if (values == nullptr) continue;
      DecodeJob& job = out.jobs.emplace_back(codec.job_for(plane, read.first.slot));
      job.values = values;
      job.hot = plane_bytes(read.first, plane, &out.copies).data();
      if (!read.cold) continue;
      const std::span<const std::byte> cold = plane_bytes(*read.cold, plane, &out.copies);
      job.cold = cold.data();
      job.cold_bytes = static_cast<uint32_t>(cold.size());
    }
    out.job_reads.resize(out.jobs.size(), i);
  }
  return out;
}

std::vector<CopyPiece> redirection_of(const LoadPart& part) {
  // With shorter pieces the kernel and the checksums lose more than the second copy costs.
  constexpr uint64_t kPieceBytesMin = 2048;
  if (part.step != LoadStep::ring || std::ranges::any_of(part.reads, &ChunkRead::coded) ||
      part.batch->blocks.mean_piece_bytes() < kPieceBytesMin) {
    return {};
  }
  return placement_of(part).copies;
}
}  // namespace terrace
