#include "storage/allocator/extent_map.h"

#include <algorithm>
#include <array>
#include <bit>
#include <memory>
#include <string>
#include <utility>

#include "base/check.h"
#include "base/system/prefetch.h"
#include "storage/allocator/extent_region.h"

namespace terrace {
namespace {

constexpr size_t kRunCandidates = 64;   // regions that are searched for a long run of whole MiBs
constexpr uint32_t kClassesInWord = 6;  // whose holes are smaller than a word of the bitmap

/// From the bits at which aligned holes of class `k` (< 6) start, those of class `k` + 1.
uint64_t merged_holes(uint64_t holes, uint32_t k) {
  static constexpr uint64_t kStarts[] = {0x5555555555555555u, 0x1111111111111111u,
                                         0x0101010101010101u, 0x0001000100010001u,
                                         0x0000000100000001u, 0x0000000000000001u};
  return holes & holes >> (uint32_t{1} << k) & kStarts[k];
}

/// The bits at which aligned holes of class `k` (< 6) start, in a word whose free blocks are
/// `free`.
uint64_t holes_in_word(uint64_t free, uint32_t k) {
  for (uint32_t level = 0; level < k; ++level) free = merged_holes(free, level);
  return free;
}

/// Calls `visit` with each word of a bitmap that has some of the bits [first, end), and their mask.
template <class Visit>
void each_word(uint32_t first, uint32_t end, Visit visit) {
  const uint64_t head = ~uint64_t{0} << (first % 64);
  const uint64_t tail = ~uint64_t{0} >> (63 - (end - 1) % 64);
  const uint32_t last = (end - 1) / 64;
  if (first / 64 == last) return visit(last, head & tail);
  visit(first / 64, head);
  for (uint32_t word = first / 64 + 1; word < last; ++word) visit(word, ~uint64_t{0});
  visit(last, tail);
}

bool all_bits_are(const uint64_t* bitmap, uint32_t first, uint32_t end, bool set) {
  const uint64_t wanted = set ? ~uint64_t{0} : 0;
  uint64_t others = 0;
  each_word(first, end,
            [&](uint32_t word, uint64_t mask) { others |= (bitmap[word] ^ wanted) & mask; });
  return others == 0;
}

/// Class of the largest hole of a slot, plus 1; 0 if the slot is full.
uint8_t level_of(const uint64_t* used) {
  const bool low = (used[0] | used[1]) == 0;
  const bool high = (used[2] | used[3]) == 0;
  if (low && high) return 9;
  if (low || high) return 8;
  if (~(used[0] & used[1] & used[2] & used[3]) == 0) return 0;
  if (std::count(used, used + kSlotWords, 0) > 0) return 7;
  // The same steps for every slot, because a CPU cannot predict where a search would end.
  std::array<uint64_t, kSlotWords> holes{~used[0], ~used[1], ~used[2], ~used[3]};
  uint32_t level = 1;
  for (uint32_t k = 0; k + 1 < kClassesInWord; ++k) {
    for (uint64_t& each : holes) each = merged_holes(each, k);
    level += (holes[0] | holes[1] | holes[2] | holes[3]) != 0 ? 1 : 0;
  }
  return static_cast<uint8_t>(level);
}

/// The block of the slot at which to put an extent of class `k`: in the smallest hole that is large
/// enough.
uint32_t best_hole(const uint64_t* used, uint32_t k) {
  for (uint32_t c = k; c < kClassesInWord; ++c) {
    for (uint32_t w = 0; w < kSlotWords; ++w) {
      uint64_t holes = holes_in_word(~used[w], c);
      if (c + 1 < kClassesInWord) {
        const uint64_t larger = holes_in_word(~used[w], c + 1);
        holes &= ~(larger | larger << (uint32_t{1} << c));
      } else if (used[w] == 0) {
        holes = 0;
      }
      if (holes != 0) return w * 64 + static_cast<uint32_t>(std::countr_zero(holes));
    }
  }
  if (k <= kClassesInWord) {
    for (uint32_t w = 0; w < kSlotWords; ++w) {
      if (used[w] == 0 && used[w ^ 1] != 0) return w * 64;
    }
  }
  if (k <= kClassesInWord + 1) {
    const bool low = (used[0] | used[1]) == 0;
    const bool high = (used[2] | used[3]) == 0;
    if (low != high) return low ? 0 : 128;
  }
  return 0;  // the slot is empty
}

/// Start and length of the longest run of ones in `bits`. The length is at most `wanted`.
std::pair<uint32_t, uint32_t> longest_run(uint64_t bits, uint32_t wanted) {
  uint32_t best_at = 0;
  uint32_t best = 0;
  uint32_t at = 0;
  while (at < 64 && (bits >> at) != 0) {
    at += static_cast<uint32_t>(std::countr_zero(bits >> at));
    const auto run = static_cast<uint32_t>(std::countr_one(bits >> at));
    if (run > best) {
      best = run;
      best_at = at;
      if (best >= wanted) break;
    }
    at += run;
  }
  return {best_at, std::min(best, wanted)};
}

/// The part of the rest that rounding may waste. A coarser rounding needs fewer extents.
constexpr uint64_t kWasteDivisor = 64;
constexpr uint64_t kWasteDivisorOfFirstRelease = 8;  // cac9cbe

/// The number of blocks for the part of an object that does not fill 1 MiB. Uses the coarsest
/// rounding that wastes at most this part of it, or less than one block.
uint32_t rest_blocks(uint64_t rest_bytes, uint64_t waste_divisor) {
  constexpr uint64_t kBlock = ExtentMap::kBlockBytes;
  const bool may_waste_block = rest_bytes >= waste_divisor * kBlock;
  for (uint32_t k = kTopClass; k > 0 && may_waste_block; --k) {
    const uint64_t step = kBlock << k;
    const uint64_t rounded = (rest_bytes + step - 1) & ~(step - 1);
    const uint64_t waste = rounded - rest_bytes;
    if (waste * waste_divisor <= rest_bytes || waste < kBlock) {
      return static_cast<uint32_t>(rounded / kBlock);
    }
  }
  return static_cast<uint32_t>((rest_bytes + kBlock - 1) / kBlock);
}

uint64_t blocks_for(uint64_t bytes, uint64_t waste_divisor) {
  constexpr uint64_t kSlotBytes = uint64_t{kSlotBlocks} * ExtentMap::kBlockBytes;
  return bytes / kSlotBytes * kSlotBlocks + rest_blocks(bytes % kSlotBytes, waste_divisor);
}
}  // namespace

ExtentMap::ExtentMap(uint64_t first_byte, uint64_t bytes) {
  first_block_ = (first_byte + kBlockBytes - 1) / kBlockBytes;
  const uint64_t end = (first_byte + bytes) / kBlockBytes;
  blocks_ = end > first_block_ ? end - first_block_ : 0;
  if (blocks_ > kRegionBlocks) blocks_ -= blocks_ % kRegionBlocks;
  TERRACE_CHECK(first_block_ + blocks_ <= uint64_t{1} << 32);
  append_regions(blocks_);
}

ExtentMap::ExtentMap(ExtentMap&& other) noexcept = default;
ExtentMap& ExtentMap::operator=(ExtentMap&& other) noexcept = default;
ExtentMap::~ExtentMap() = default;

uint64_t ExtentMap::capacity_bytes() const {
  return blocks_ * kBlockBytes;
}
uint64_t ExtentMap::free_bytes() const {
  return free_blocks_ * kBlockBytes;
}

uint64_t ExtentMap::allocated_bytes(uint64_t bytes) {
  return blocks_for(bytes, kWasteDivisor) * kBlockBytes;
}

bool ExtentMap::right_size(uint64_t blocks, uint64_t bytes) {
  return blocks == blocks_for(bytes, kWasteDivisor) ||
         blocks == blocks_for(bytes, kWasteDivisorOfFirstRelease);
}

size_t ExtentMap::extents_max(uint64_t bytes) {
  return static_cast<size_t>(8 + 4 * (allocated_bytes(bytes) >> 20));
}

StatusOr<std::vector<Extent>> ExtentMap::allocate(uint64_t bytes) {
  TERRACE_CHECK(bytes > 0);
  const uint64_t blocks = allocated_bytes(bytes) / kBlockBytes;
  const auto refused = [&] {
    return error(StatusCode::kResourceExhausted,
                 "no space for " + std::to_string(bytes) + " bytes; free: " +
                     std::to_string(free_bytes()) + " of " + std::to_string(capacity_bytes()));
  };
  if (blocks > free_blocks_) return refused();
  const size_t most = extents_max(bytes);
  std::vector<Extent> out;
  bool fits = true;
  uint64_t whole = blocks / kSlotBlocks;
  while (whole > 0 && take_run(static_cast<uint32_t>(std::min<uint64_t>(whole, 64)), &out)) {
    whole = blocks / kSlotBlocks;
    for (const Extent& extent : out) whole -= extent.blocks / kSlotBlocks;
  }
  const size_t unsplit = out.size();
  for (; whole > 0 && fits; --whole) fits = take_or_split(kTopClass, most, &out);
  const bool split = out.size() > unsplit;
  const auto rest = static_cast<uint32_t>(blocks % kSlotBlocks);
  for (uint32_t k = kTopClass; k-- > 0 && fits;) {
    if ((rest >> k & 1) != 0) fits = take_or_split(k, most, &out);
  }
  if (!fits || out.size() > most) {
    for (const Extent& extent : out) mark(extent, false);
    return refused();
  }
  // a row stores the first ten extents, which must contain the header
  if (split || out.size() > 10) {
    std::stable_sort(out.begin(), out.end(),
                     [](const Extent& a, const Extent& b) { return a.blocks > b.blocks; });
  }
  return out;
}

bool ExtentMap::has_room(uint64_t bytes) {
  if (allocated_bytes(bytes) > free_bytes()) return false;
  if (const size_t region = first_region(kTopClass + 1, run_cursor_); region < regions_.size()) {
    const auto empty_slots =
        static_cast<uint64_t>(std::popcount(regions_[region].slots_at[kTopClass + 1]));
    if (allocated_bytes(bytes) <= empty_slots * kSlotBlocks * kBlockBytes) return true;
  }
  const StatusOr<std::vector<Extent>> extents = allocate(bytes);
  if (extents.ok()) free(*extents, bytes);
  return extents.ok();
}

Status ExtentMap::claim(std::span<const Extent> extents, uint64_t bytes) {
  uint64_t total = 0;
  for (const Extent& extent : extents) total += extent.blocks;
  if (bytes == 0 || !right_size(total, bytes)) {
    return error(StatusCode::kDataLoss, "extents hold " + std::to_string(total) +
                                            " blocks, an object of " + std::to_string(bytes) +
                                            " bytes takes " +
                                            std::to_string(allocated_bytes(bytes) / kBlockBytes));
  }
  for (size_t i = 0; i < extents.size(); ++i) {
    const Extent& extent = extents[i];
    const bool inside = extent.blocks > 0 && extent.block >= first_block_ &&
                        uint64_t{extent.block} + extent.blocks <= first_block_ + blocks_;
    if (inside && mark(extent, true)) continue;
    for (size_t undo = 0; undo < i; ++undo) mark(extents[undo], false);
    return error(StatusCode::kDataLoss, "blocks " + std::to_string(extent.block) + "+" +
                                            std::to_string(extent.blocks) +
                                            (inside ? " are taken" : " lie outside"));
  }
  return ok_status();
}

void ExtentMap::prefetch_claim(const Extent& extent) const {
  const uint64_t block = extent.block - first_block_;
  if (block >= blocks_) return;
  const Region& region = regions_[block / kRegionBlocks];
  if (region.used) prefetch_line(&region.used[block % kRegionBlocks / 64]);
}

void ExtentMap::free(std::span<const Extent> extents, uint64_t bytes) {
  uint64_t total = 0;
  for (const Extent& extent : extents) {
    total += extent.blocks;
    TERRACE_CHECK(extent.blocks > 0 && extent.block >= first_block_ &&
                  uint64_t{extent.block} + extent.blocks <= first_block_ + blocks_);
    TERRACE_CHECK(mark(extent, false));  // false: freed twice
  }
  TERRACE_CHECK(right_size(total, bytes));
}

/// Takes the longest run of whole MiBs that a short search finds, at most `mibs`. False if there is
/// none.
bool ExtentMap::take_run(uint32_t mibs, std::vector<Extent>* out) {
  size_t best_region = regions_.size();
  std::pair<uint32_t, uint32_t> best{0, 0};
  size_t region = first_region(kTopClass + 1, run_cursor_);
  for (size_t seen = 0; seen < kRunCandidates && region < regions_.size(); ++seen) {
    const auto run = longest_run(regions_[region].slots_at[kTopClass + 1], mibs);
    if (run.second > best.second) {
      best = run;
      best_region = region;
      if (run.second == mibs) break;
    }
    const size_t next = first_region(kTopClass + 1, region + 1);
    if (next <= region) break;  // the search has passed all regions
    region = next;
  }
  if (best.second == 0) return false;
  run_cursor_ = best_region;
  const uint64_t block =
      first_block_ + best_region * kRegionBlocks + uint64_t{best.first} * kSlotBlocks;
  const Extent extent{static_cast<uint32_t>(block), best.second * kSlotBlocks};
  TERRACE_CHECK(mark(extent, true));
  append_extent(out, extent);
  return true;
}

/// Takes one extent of class `block_class` from the smallest hole that fits it.
bool ExtentMap::take(uint32_t block_class, std::vector<Extent>* out) {
  for (size_t level = block_class + 1; level < kLevels; ++level) {
    const size_t region = first_region(level, 0);
    if (region == regions_.size()) continue;
    Region& home = regions_[region];
    const auto slot = static_cast<uint32_t>(std::countr_zero(home.slots_at[level]));
    const uint32_t in_slot = home.used ? best_hole(home.slot(slot), block_class) : 0;
    const uint64_t block =
        first_block_ + region * kRegionBlocks + uint64_t{slot} * kSlotBlocks + in_slot;
    const Extent extent{static_cast<uint32_t>(block), uint32_t{1} << block_class};
    TERRACE_CHECK(mark(extent, true));
    append_extent(out, extent);
    return true;
  }
  return false;
}

bool ExtentMap::take_or_split(uint32_t block_class, size_t extents_max, std::vector<Extent>* out) {
  if (out->size() > extents_max) return false;
  if (take(block_class, out)) return true;
  if (block_class == 0) return false;
  return take_or_split(block_class - 1, extents_max, out) &&
         take_or_split(block_class - 1, extents_max, out);
}

/// The first region that has a slot of this level, at or after `from`, otherwise from the start;
/// regions_.size() if there is none.
size_t ExtentMap::first_region(size_t level, size_t from) const {
  const std::vector<uint64_t>& bits = regions_at_[level];
  for (int around = 0; around < 2; ++around, from = 0) {
    for (size_t w = from / 64; w < bits.size(); ++w) {
      uint64_t word = bits[w];
      if (w == from / 64) word &= ~uint64_t{0} << (from % 64);
      if (word != 0) return w * 64 + static_cast<size_t>(std::countr_zero(word));
    }
  }
  return regions_.size();
}

Extent ExtentMap::free_mibs(uint64_t from, uint32_t most) const {
  constexpr size_t kEmpty = kTopClass + 1;
  auto region = static_cast<size_t>(from / kRegionSlots);
  if (region >= regions_.size()) return {};
  uint64_t empty = regions_[region].slots_at[kEmpty] & ~uint64_t{0} << (from % kRegionSlots);
  if (region >= bar_) empty = 0;
  if (empty == 0) {
    const size_t next = first_region(kEmpty, region + 1);
    if (next <= region || next == regions_.size()) return {};
    region = next;
    empty = regions_[region].slots_at[kEmpty];
  }
  const auto slot = static_cast<uint32_t>(std::countr_zero(empty));
  const auto run = static_cast<uint32_t>(std::countr_one(empty >> slot));
  const uint64_t block = first_block_ + region * kRegionBlocks + uint64_t{slot} * kSlotBlocks;
  return {static_cast<uint32_t>(block), std::min(run, most) * kSlotBlocks};
}

Extent ExtentMap::free_run(uint64_t from, uint32_t most) const {
  uint64_t at = from - first_block_;
  const Region& region = regions_[static_cast<size_t>(at / kRegionBlocks)];
  const uint64_t end = std::min(blocks_, (at / kRegionBlocks + 1) * kRegionBlocks);
  const auto used = [&region](uint64_t block) {
    return region.used && (region.used[block % kRegionBlocks / 64] >> (block % 64) & 1) != 0;
  };
  while (at < end && used(at)) ++at;
  uint32_t count = 0;
  while (at + count < end && count < most && !used(at + count)) ++count;
  return {static_cast<uint32_t>(std::min<uint64_t>(first_block_ + at, UINT32_MAX)), count};
}

/// Sets or clears the bits of an extent. If a bit already has the new value, returns false and
/// changes nothing.
bool ExtentMap::mark(const Extent& extent, bool used) {
  const uint64_t begin = extent.block - first_block_;
  const uint64_t end = begin + extent.blocks;
  const auto each_region = [begin, end](auto&& visit) {
    for (uint64_t at = begin; at < end;) {
      const auto first = static_cast<uint32_t>(at % kRegionBlocks);
      const auto count = static_cast<uint32_t>(std::min<uint64_t>(kRegionBlocks - first, end - at));
      visit(static_cast<size_t>(at / kRegionBlocks), first, first + count);
      at += count;
    }
  };
  bool can = true;
  each_region([&](size_t region, uint32_t first, uint32_t after) {
    const uint64_t* const bitmap = regions_[region].used.get();
    can = can && (bitmap == nullptr ? used : all_bits_are(bitmap, first, after, !used));
  });
  if (!can) return false;
  each_region(
      [&](size_t region, uint32_t first, uint32_t after) { mark_in(region, first, after, used); });
  return true;
}

/// The blocks [first, end) of the region all have the other state.
void ExtentMap::mark_in(size_t region, uint32_t first, uint32_t end, bool used) {
  std::unique_ptr<uint64_t[]>& bitmap = regions_[region].used;
  if (!bitmap) bitmap = std::move(spare_bitmap_);
  if (!bitmap) bitmap = std::make_unique<uint64_t[]>(kRegionSlots * kSlotWords);
  each_word(first, end, [&bitmap](uint32_t word, uint64_t mask) { bitmap[word] ^= mask; });
  const uint32_t blocks = end - first;
  if (region >= bar_) {
    barred_used_ = used ? barred_used_ + blocks : barred_used_ - blocks;
  } else {
    free_blocks_ = used ? free_blocks_ - blocks : free_blocks_ + blocks;
  }
  refresh(region, first / kSlotBlocks, (end - 1) / kSlotBlocks);
}

/// Recomputes the levels of these slots.
void ExtentMap::refresh(size_t region, uint32_t first_slot, uint32_t last_slot) {
  Region& home = regions_[region];
  bool changes_lists = false;
  for (uint32_t s = first_slot; s <= last_slot; ++s) {
    const uint8_t level = home.used ? level_of(home.slot(s)) : kTopClass + 1;
    uint64_t& former = home.slots_at[home.level[s]];
    former &= ~(uint64_t{1} << s);
    changes_lists |= former == 0 || home.slots_at[level] == 0;
    home.slots_at[level] |= uint64_t{1} << s;
    home.level[s] = level;
  }
  if (changes_lists) list(region);
  const bool is_empty = home.slots_at[kTopClass + 1] == ~uint64_t{0};
  if (is_empty && home.used) spare_bitmap_ = std::move(home.used);
}
}  // namespace terrace
