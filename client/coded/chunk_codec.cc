#include "client/coded/chunk_codec.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <cstring>
#include <limits>
#include <string>
#include <utility>

#include "base/check.h"
#include "base/system/crc32c.h"

namespace terrace {
namespace {

constexpr uint8_t kKeyBits = 6, kValueBits = 4;
constexpr uint8_t kFp8ValueBits = 5;  // its error adds to that of fp8
constexpr uint64_t kMarkBytes = 2;    // of a tile
constexpr uint64_t kMarkedBytes =
    2 * kTileChannels / 8;  // that a marked token of a tile takes more

enum class PartKind : uint32_t { hot = 0x544f4854, marked_hot = 0x4b524d54, cold = 0x444c4354 };
struct PartHeader {
  PartKind kind{};
  /// Of the hot part behind its header: the CRC32C of each quarter.
  std::array<uint32_t, 4> digest{};
  std::array<uint32_t, 3> zero{};
};
static_assert(sizeof(PartHeader) == 32);

template <class Value>
Value value_at(std::span<const std::byte> bytes, uint64_t offset) {
  Value value;
  std::memcpy(&value, bytes.data() + offset, sizeof(value));
  return value;
}

std::array<uint32_t, 4> digest_of_hot(std::span<const std::byte> body) {
  std::array<uint32_t, 4> digest{};
  for (size_t i = 0; i < digest.size(); ++i) {
    const size_t begin = body.size() * i / 4, end = body.size() * (i + 1) / 4;
    digest[i] = crc32c(body.subspan(begin, end - begin));
  }
  return digest;
}

/// One token of one tile.
struct ScoredLine {
  float score = 0;
  uint32_t mark = 0;  // the number of its bit
};

/// The highest score of the heads in the tile's channels.
float score_of(const Scores& scores, const CodedPlane& plane, uint32_t token, uint32_t across) {
  const uint32_t first = across * kTileChannels / plane.head_size;
  const uint32_t last =
      std::min(plane.heads - 1, ((across + 1) * kTileChannels - 1) / plane.head_size);
  float best = -std::numeric_limits<float>::infinity();
  for (uint32_t head = first; head <= last; ++head) {
    const size_t row = scores.heads == 1 ? 0 : plane.first_head + head;
    const size_t column = scores.tokens == 1 ? 0 : plane.first_token + token;
    best = std::fmax(best, scores.values[row * scores.tokens + column]);  // ignores NaN
  }
  return best;
}
}  // namespace

ChunkCodec::ChunkCodec(std::vector<CodedPlane> planes, uint64_t chunk_bytes)
    : planes_(std::move(planes)),
      chunk_bytes_(chunk_bytes),
      hot_bytes_(sizeof(PartHeader)),
      cold_bytes_max_(cold_head_bytes()) {
  for (const CodedPlane& plane : planes_) {
    const bool fp8 = plane.dtype == Dtype::fp8_e4m3;
    const uint8_t value_bits = fp8 ? kFp8ValueBits : kValueBits;
    shapes_.push_back({plane.tokens, plane.heads, plane.head_size, plane.token_stride,
                       plane.head_stride, plane.channel_stride, plane.keys ? kKeyBits : value_bits,
                       plane.keys, plane.dtype == Dtype::f16, fp8});
    hot_bytes_ += hot_bytes_of(shapes_.back(), nullptr);
    cold_bytes_max_ += cold_bytes_max(shapes_.back());
    marks_at_.push_back(hot_head_bytes());
    marks_bytes_ += kMarkBytes * shapes_.back().tiles();
    score_heads_ = std::max(score_heads_, plane.first_head + plane.heads);
    score_tokens_ = std::max(score_tokens_, plane.first_token + plane.tokens);
  }
}

uint64_t ChunkCodec::hot_head_bytes() const {
  return sizeof(PartHeader) + marks_bytes_;
}

uint64_t ChunkCodec::cold_head_bytes() const {
  return sizeof(PartHeader) + planes_.size() * sizeof(uint32_t);
}

double ChunkCodec::usual_share() const {
  return planes_[0].dtype == Dtype::bf16 ? 0.72 : 0.91;
}

Status ChunkCodec::check(const Scores& scores, size_t chunks) const {
  if (scores.values.empty() || ((scores.heads == 1 || scores.heads == score_heads_) &&
                                (scores.tokens == 1 || scores.tokens == score_tokens_) &&
                                scores.values.size() == chunks * scores.heads * scores.tokens)) {
    return ok_status();
  }
  return error(StatusCode::kInvalidArgument,
               "save: " + std::to_string(scores.values.size()) + " scores of " +
                   std::to_string(scores.heads) + " heads and " + std::to_string(scores.tokens) +
                   " tokens; each of the " + std::to_string(chunks) + " keys needs those of 1 or " +
                   std::to_string(score_heads_) + " heads, and of 1 or " +
                   std::to_string(score_tokens_) + " tokens");
}

std::vector<std::byte> ChunkCodec::marks_for(const Scores& scores) const {
  if (shapes_[0].fp8) return {};
  const auto& values = scores.values;
  if (std::adjacent_find(values.begin(), values.end(), std::not_equal_to()) == values.end())
    return {};
  std::vector<ScoredLine> lines;
  uint32_t first_tile = 0;
  for (size_t p = 0; p < planes_.size(); ++p) {
    const uint32_t tiles_across = shapes_[p].tiles_across();
    for (uint32_t token = 0; token < planes_[p].tokens; ++token) {
      for (uint32_t across = 0; across < tiles_across; ++across) {
        const uint32_t tile = first_tile + token / kTileTokens * tiles_across + across;
        lines.push_back({score_of(scores, planes_[p], token, across),
                         tile * kTileTokens + token % kTileTokens});
      }
    }
    first_tile += shapes_[p].tiles();
  }
  // A little less than half, which pays for the marks themselves.
  const auto marked =
      static_cast<ptrdiff_t>((lines.size() * kMarkedBytes / 2 - marks_bytes_) / kMarkedBytes);
  std::nth_element(lines.begin(), lines.begin() + marked, lines.end(),
                   [](const ScoredLine& a, const ScoredLine& b) {
                     return a.score != b.score ? a.score > b.score : a.mark < b.mark;
                   });
  lines.erase(lines.begin() + marked, lines.end());
  std::vector<std::byte> marks(marks_bytes_);
  for (const ScoredLine& line : lines) marks[line.mark / 8] |= std::byte{1} << line.mark % 8;
  return marks;
}

uint64_t ChunkCodec::encode(std::span<const std::byte> chunk, const Scores& scores,
                            std::span<std::byte> parts) const {
  TERRACE_CHECK(chunk.size() == chunk_bytes_ && parts.size() >= parts_bytes_max());
  const std::span<std::byte> hot = parts.first(hot_bytes_), cold = parts.subspan(hot_bytes_);
  const std::vector<std::byte> marks = marks_for(scores);
  std::copy(marks.begin(), marks.end(), hot.begin() + sizeof(PartHeader));
  SplitMarks its_marks = marks.empty() ? nullptr : marks.data();
  uint64_t hot_at = sizeof(PartHeader) + marks.size(), cold_at = cold_head_bytes();
  for (size_t p = 0; p < planes_.size(); ++p) {
    const auto bytes = static_cast<uint32_t>(encode_plane(shapes_[p], &chunk[planes_[p].offset],
                                                          its_marks, &hot[hot_at], &cold[cold_at]));
    std::memcpy(&cold[sizeof(PartHeader) + p * sizeof(bytes)], &bytes, sizeof(bytes));
    cold_at += bytes;
    hot_at += hot_bytes_of(shapes_[p], its_marks);
    if (its_marks != nullptr) its_marks += kMarkBytes * shapes_[p].tiles();
  }
  std::ranges::fill(hot.subspan(hot_at), std::byte{0});
  PartHeader header{marks.empty() ? PartKind::hot : PartKind::marked_hot,
                    digest_of_hot(hot.subspan(sizeof(PartHeader)))};
  std::memcpy(hot.data(), &header, sizeof(header));
  header.kind = PartKind::cold;
  std::memcpy(cold.data(), &header, sizeof(header));
  return cold_at;
}

ChunkCodec::Starts ChunkCodec::hot_starts(std::span<const std::byte> hot_head) const {
  const auto kind = value_at<PartKind>(hot_head, 0);
  if (kind != PartKind::hot && kind != PartKind::marked_hot) return {};
  const bool marked = kind == PartKind::marked_hot;
  uint64_t at = marked ? hot_head_bytes() : sizeof(PartHeader);
  Starts starts(planes_.size() + 1, static_cast<uint32_t>(at));
  for (size_t p = 0; p < planes_.size(); ++p) {
    at += hot_bytes_of(shapes_[p], marked ? &hot_head[marks_at_[p]] : nullptr);
    starts[p + 1] = static_cast<uint32_t>(at);
  }
  if (at > hot_bytes_) return {};
  return starts;
}

ChunkCodec::Starts ChunkCodec::cold_starts(std::span<const std::byte> hot_head,
                                           std::span<const std::byte> cold_head,
                                           uint64_t cold_bytes) const {
  uint64_t at = cold_head_bytes();
  if (cold_head.size() < at) return {};
  const auto header = value_at<PartHeader>(cold_head, 0);
  if (header.kind != PartKind::cold || header.digest != value_at<PartHeader>(hot_head, 0).digest)
    return {};
  Starts starts(planes_.size() + 1, static_cast<uint32_t>(at));
  for (size_t p = 0; p < planes_.size(); ++p) {
    at += value_at<uint32_t>(cold_head, sizeof(PartHeader) + p * sizeof(uint32_t));
    starts[p + 1] = static_cast<uint32_t>(at);
  }
  if (at != cold_bytes) return {};
  return starts;
}

size_t ChunkCodec::planes_before(uint64_t offset) const {
  size_t count = offset == 0 ? 0 : planes_.size();
  while (count > 0 && planes_[count - 1].offset >= offset) --count;
  return count;
}

DecodeJob ChunkCodec::job_for(size_t plane, std::span<const std::byte> hot_head) const {
  const bool marked = value_at<PartKind>(hot_head, 0) == PartKind::marked_hot;
  return {.plane = shapes_[plane], .marks = marked ? &hot_head[marks_at_[plane]] : nullptr};
}

bool ChunkCodec::add_jobs(std::span<const std::byte> hot, std::span<const std::byte> cold,
                          const Destination& destination, std::vector<DecodeJob>* jobs) const {
  const Starts in_hot = hot_starts(hot), in_cold = cold_starts(hot, cold, cold.size());
  if (in_hot.empty() || in_cold.empty()) return false;
  for (size_t p = 0; p < planes_.size(); ++p) {
    jobs->push_back({shapes_[p], destination(planes_[p].offset), hot.data() + in_hot[p],
                     job_for(p, hot).marks, cold.data() + in_cold[p], in_cold[p + 1] - in_cold[p]});
  }
  return true;
}
}  // namespace terrace
