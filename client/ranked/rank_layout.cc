#include "client/ranked/rank_layout.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstring>
#include <numeric>

#include "base/bytes.h"
#include "base/identity.h"
#include "client/submit/argument_checks.h"

namespace terrace {
namespace {
constexpr std::string_view kIndexMagic = "TRANKED1";
constexpr uint32_t kDefaultBands = 32;
constexpr uint64_t kFragmentBytesMax = kRowBytesMax;

size_t token_bytes(const TableShape& shape) {
  return shape.tokens <= 65'536 ? 2 : 4;
}

/// Sorts by falling score, then by rising `tie`.
uint64_t sort_key(float score, uint32_t tie) {
  const auto bits = std::bit_cast<uint32_t>(score + 0.0f);  // -0 becomes 0
  return uint64_t{(bits >> 31) != 0 ? bits : ~bits & 0x7FFF'FFFFu} << 32 | tie;
}

/// Returns the tokens of each head by rank. `keys` gets the sort key of each row, with its rank as
/// the tie, so that heads with equal scores get equal shares of a band.
std::string order_of(const TableContents& contents, std::vector<uint64_t>* keys) {
  const TableShape& shape = contents.shape;
  keys->resize(contents.scores.size());
  ByteWriter order;
  for (size_t first = 0; first < keys->size(); first += shape.tokens) {
    const std::span<uint64_t> head(keys->data() + first, shape.tokens);
    for (uint32_t i = 0; i < shape.tokens; ++i) head[i] = sort_key(contents.scores[first + i], i);
    std::sort(head.begin(), head.end());
    for (uint32_t rank = 0; rank < shape.tokens; ++rank) {
      order.raw(&head[rank], token_bytes(shape));
      head[rank] = (head[rank] >> 32 << 32) | rank;
    }
  }
  return order.take();
}

std::vector<uint32_t> ends_by_threshold(const TableShape& shape, std::span<const uint64_t> keys) {
  std::vector<uint64_t> all(keys.begin(), keys.end());
  std::sort(all.begin(), all.end());
  std::vector<uint32_t> ends;
  for (uint32_t band = 1; band < kDefaultBands && !all.empty(); ++band) {
    const uint64_t limit = all[all.size() * band / kDefaultBands];
    for (size_t first = 0; first < keys.size(); first += shape.tokens) {
      const auto head = keys.subspan(first, shape.tokens);
      ends.push_back(static_cast<uint32_t>(std::ranges::lower_bound(head, limit) - head.begin()));
    }
  }
  return ends;
}

Status check_contents(const TableContents& contents) {
  const TableShape& shape = contents.shape;
  TERRACE_RETURN_IF_ERROR(check_shape(shape));
  if (!contents.scores.empty()) {
    TERRACE_RETURN_IF_ERROR(check_size("scores", contents.scores.size(), shape.rows()));
  }
  if (std::ranges::any_of(contents.scores, [](float score) { return std::isnan(score); })) {
    return bad_request("a score is not a number");
  }
  const std::span<const uint32_t> ends = contents.band_ends;
  if (ends.size() % shape.heads != 0 || ends.size() / shape.heads >= kBandsMax) {
    return bad_request(std::to_string(ends.size()) + " band ends for " +
                       std::to_string(shape.heads) + " heads; each head needs the same number, " +
                       "below " + std::to_string(kBandsMax));
  }
  return ok_status();
}
}  // namespace

Status check_shape(const TableShape& shape) {
  TERRACE_RETURN_IF_ERROR(check_count("heads of a table", shape.heads, kTableHeadsMax));
  TERRACE_RETURN_IF_ERROR(check_count("heads times tokens", shape.rows(), kTableRowsMax));
  TERRACE_RETURN_IF_ERROR(check_count("bytes of a row", shape.row_bytes, kRowBytesMax));
  return check_count("bytes of a table", shape.bytes(), 1024 * kGiB);
}

Status check_size(const char* what, uint64_t has, uint64_t needs) {
  if (has == needs) return ok_status();
  return bad_request(std::string(what) + ": " + std::to_string(has) + "; the call needs " +
                     std::to_string(needs));
}

StatusOr<std::unique_ptr<RankLayout>> RankLayout::make(const TableContents& contents) {
  TERRACE_RETURN_IF_ERROR(check_contents(contents));
  const TableShape& shape = contents.shape;
  std::vector<uint64_t> keys;
  const std::string order = order_of(contents, &keys);
  std::vector<uint32_t> ends(contents.band_ends.begin(), contents.band_ends.end());
  if (ends.empty()) ends = ends_by_threshold(shape, keys);
  ends.insert(ends.end(), shape.heads, shape.tokens);

  ByteWriter body;
  body.u32(shape.heads);
  body.u32(shape.tokens);
  body.u32(shape.row_bytes);
  body.text({reinterpret_cast<const char*>(ends.data()), ends.size() * sizeof(uint32_t)});
  body.text(order);
  const std::string bytes = body.take();
  ByteWriter index;
  index.raw(kIndexMagic);
  index.raw(sha256(bytes).digest.data(), sizeof(ChunkKey));
  index.raw(bytes);
  auto layout = parse(index.take());
  if (!layout.ok()) return bad_request(layout.status().message());
  return layout;
}

StatusOr<std::unique_ptr<RankLayout>> RankLayout::parse(std::string index) {
  auto layout = std::make_unique<RankLayout>();
  layout->index_ = std::move(index);
  ByteReader in(layout->index_);
  const bool known = in.raw(kIndexMagic.size()) == kIndexMagic;
  in.raw(sizeof(ChunkKey));
  const TableShape& shape = layout->shape_ = {in.u32(), in.u32(), in.u32()};
  const std::string_view ends = in.text(kObjectBytesMax);
  layout->order_ = in.text(kObjectBytesMax);
  if (!known || !in.ok() || in.left() > 0 || !check_shape(shape).ok() ||
      !layout->is_permutation()) {
    return error(StatusCode::kDataLoss, "the object is not the index of a ranked table");
  }
  TERRACE_RETURN_IF_ERROR(layout->read_bands(ends));
  return layout;
}

bool RankLayout::is_permutation() const {
  if (order_.empty()) return true;
  if (order_.size() != shape_.rows() * token_bytes(shape_)) return false;
  std::vector<uint32_t> seen_by(shape_.tokens, kTableHeadsMax);
  for (uint32_t head = 0; head < shape_.heads; ++head) {
    for (uint32_t rank = 0; rank < shape_.tokens; ++rank) {
      const uint32_t token = token_at(head, rank);
      if (token >= shape_.tokens || std::exchange(seen_by[token], head) == head) return false;
    }
  }
  return true;
}

Status RankLayout::read_bands(std::string_view bytes) {
  const size_t band_bytes = shape_.heads * sizeof(uint32_t);
  if (bytes.empty() || bytes.size() % band_bytes != 0 || bytes.size() / band_bytes > kBandsMax) {
    return error(StatusCode::kDataLoss, "the index of a ranked table has no whole bands");
  }
  ends_.resize(bytes.size() / sizeof(uint32_t));
  std::memcpy(ends_.data(), bytes.data(), bytes.size());
  run_slots_ = {0};
  for (size_t run = 0; run < ends_.size(); ++run) {
    const bool last = run + shape_.heads >= ends_.size();
    if (ends_[run] < (last ? shape_.tokens : first_rank(run)) || ends_[run] > shape_.tokens) {
      return error(StatusCode::kDataLoss, "band " + std::to_string(run / shape_.heads) +
                                              " ends at " + std::to_string(ends_[run]) +
                                              " in head " + std::to_string(run % shape_.heads) +
                                              "; ends must rise, up to " +
                                              std::to_string(shape_.tokens));
    }
    run_slots_.push_back(run_slots_.back() + ends_[run] - first_rank(run));
  }
  for (size_t run = 0; run < ends_.size(); run += shape_.heads) {
    for (uint64_t slot = run_slots_[run]; slot < run_slots_[run + shape_.heads];
         slot += kFragmentBytesMax / shape_.row_bytes) {
      part_slots_.push_back(slot);
    }
  }
  part_slots_.push_back(shape_.rows());
  return ok_status();
}

uint32_t RankLayout::token_at(uint32_t head, uint32_t rank) const {
  if (order_.empty()) return rank;
  const size_t row = size_t{head} * shape_.tokens + rank;
  if (token_bytes(shape_) == 2) return ByteReader({order_.data() + 2 * row, 2}).u16();
  return ByteReader({order_.data() + 4 * row, 4}).u32();
}

uint32_t RankLayout::rank_of(RowId id) const {
  if (order_.empty()) return id.token;
  std::call_once(inverted_, [this] {
    ranks_.resize(shape_.rows());
    for (uint32_t head = 0; head < shape_.heads; ++head) {
      for (uint32_t rank = 0; rank < shape_.tokens; ++rank) {
        ranks_[size_t{head} * shape_.tokens + token_at(head, rank)] = rank;
      }
    }
  });
  return ranks_[size_t{id.head} * shape_.tokens + id.token];
}

uint64_t RankLayout::part_bytes(uint32_t part) const {
  return (part_slots_[part + 1] - part_slots_[part]) * shape_.row_bytes;
}

ChunkKey RankLayout::part_key(const ChunkKey& table, uint32_t part) const {
  ByteWriter bytes;
  bytes.raw(index_.data(), kIndexMagic.size() + sizeof(ChunkKey));
  bytes.raw(table.digest.data(), sizeof(ChunkKey));
  bytes.u32(part);
  return sha256(bytes.take());
}

float RankLayout::importance(uint32_t part) const {
  // It halves with every sixth of the table. Uses weigh more, once the node has seen some.
  return std::exp2(-6 * static_cast<float>(part_slots_[part]) / static_cast<float>(shape_.rows()));
}

void RankLayout::gather(uint32_t part, std::span<const std::byte> rows, std::byte* into) const {
  auto run = static_cast<size_t>(std::ranges::upper_bound(run_slots_, part_slots_[part]) -
                                 run_slots_.begin() - 1);
  for (uint64_t slot = part_slots_[part]; slot < part_slots_[part + 1]; ++slot) {
    while (slot >= run_slots_[run + 1]) ++run;
    const auto head = static_cast<uint32_t>(run % shape_.heads);
    const auto rank = static_cast<uint32_t>(first_rank(run) + slot - run_slots_[run]);
    const uint64_t row = uint64_t{head} * shape_.tokens + token_at(head, rank);
    into = std::copy_n(&rows[row * shape_.row_bytes], shape_.row_bytes, into);
  }
}

std::vector<uint32_t> RankLayout::budget(double share) const {
  std::vector<uint32_t> counts(shape_.heads);
  const auto slots = static_cast<uint64_t>((share > 0 ? std::min(share, 1.0) : 0) *
                                           static_cast<double>(shape_.rows()));
  for (size_t run = 0; run < ends_.size() && run_slots_[run] < slots; run += shape_.heads) {
    const uint64_t has = run_slots_[run + shape_.heads] - run_slots_[run];
    const uint64_t takes = std::min(has, slots - run_slots_[run]);
    for (size_t head = 0; head < shape_.heads && has > 0; ++head) {
      counts[head] += static_cast<uint32_t>((ends_[run + head] - counts[head]) * takes / has);
    }
  }
  return counts;
}

void RankLayout::add_extents(uint64_t slot, uint64_t rows, uint64_t to,
                             std::vector<RowRun>* out) const {
  const uint64_t size = shape_.row_bytes;
  while (rows > 0) {
    const auto end = std::ranges::upper_bound(part_slots_, slot);
    const uint64_t count = std::min(rows, *end - slot);
    const RowRun extent{static_cast<uint32_t>(end - part_slots_.begin() - 1),
                        (slot - end[-1]) * size, to * size, count * size};
    if (!out->empty() && out->back().part == extent.part &&
        out->back().part_offset + out->back().bytes == extent.part_offset &&
        out->back().offset + out->back().bytes == extent.offset) {
      out->back().bytes += extent.bytes;
    } else {
      out->push_back(extent);
    }
    slot += count;
    to += count;
    rows -= count;
  }
}

StatusOr<std::vector<RowRun>> RankLayout::locate(std::span<const uint32_t> budget,
                                                 std::span<uint32_t> tokens) const {
  TERRACE_RETURN_IF_ERROR(check_size("heads of the budget", budget.size(), shape_.heads));
  if (const uint32_t most = std::ranges::max(budget); most > shape_.tokens) {
    return bad_request("a budget of " + std::to_string(most) + " rows; a head has " +
                       std::to_string(shape_.tokens));
  }
  std::vector<uint64_t> firsts(budget.size());
  std::exclusive_scan(budget.begin(), budget.end(), firsts.begin(), uint64_t{0});
  TERRACE_RETURN_IF_ERROR(check_size("tokens", tokens.size(), firsts.back() + budget.back()));
  std::vector<RowRun> extents;
  for (size_t run = 0; run < ends_.size(); ++run) {
    const auto head = static_cast<uint32_t>(run % shape_.heads);
    const uint32_t begin = first_rank(run);
    const uint32_t end = std::clamp(budget[head], begin, ends_[run]);
    add_extents(run_slots_[run], end - begin, firsts[head] + begin, &extents);
    for (uint32_t rank = begin; rank < end; ++rank) {
      tokens[firsts[head] + rank] = token_at(head, rank);
    }
  }
  return extents;
}

StatusOr<std::vector<RowRun>> RankLayout::locate(std::span<const RowId> ids) const {
  const auto refused = [](RowId id, const std::string& why) {
    return bad_request("token " + std::to_string(id.token) + " of head " + std::to_string(id.head) +
                       why);
  };
  std::vector<std::pair<uint64_t, size_t>> slots;  // and the index in `ids`
  slots.reserve(ids.size());
  for (const RowId id : ids) {
    if (id.head >= shape_.heads || id.token >= shape_.tokens) {
      return refused(id, ": the table has " + std::to_string(shape_.tokens) + " tokens and " +
                             std::to_string(shape_.heads) + " heads");
    }
    const uint32_t rank = rank_of(id);
    size_t run = id.head;
    while (ends_[run] <= rank) run += shape_.heads;
    slots.emplace_back(run_slots_[run] + rank - first_rank(run), slots.size());
  }
  std::ranges::sort(slots);
  std::vector<RowRun> extents;
  for (size_t i = 0; i < slots.size(); ++i) {
    if (i > 0 && slots[i].first == slots[i - 1].first) {
      return refused(ids[slots[i].second], " appears twice");
    }
    add_extents(slots[i].first, 1, slots[i].second, &extents);
  }
  return extents;
}
}  // namespace terrace
