#include "client/pool/load_progress.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <utility>

#include "base/limits.h"

namespace terrace {
namespace {

/// More passes would let the first layer start sooner, but the nodes open every object for each.
constexpr size_t kLayerPasses = 8;

/// A pass over hot and cold parts begins and ends inside units, and reads the heads again. The node
/// must check those units whole. So many small chunks get fewer passes.
size_t layer_passes(const LoadBatch& batch) {
  constexpr uint64_t kCodedRangeBytesMin = 512 * kKiB;
  constexpr size_t kCheapRanges = 128;  // in all; they cost a few milliseconds
  if (batch.codec == nullptr) return kLayerPasses;
  const size_t passes =
      std::max(batch.shape->bytes() / kCodedRangeBytesMin, kCheapRanges / batch.keys.size());
  return std::clamp<size_t>(passes, 1, kLayerPasses);
}

/// The ends of the passes over one object.
std::vector<uint64_t> pass_ends(const ObjectShape& shape, size_t passes, uint64_t bytes_max) {
  const size_t sections = shape.sections.size();
  const size_t step = (sections + passes - 1) / passes;
  std::vector<uint64_t> ends;
  uint64_t at = 0;
  for (size_t section = 0; section < sections; section += step) {
    const uint64_t end = shape.section_starts[std::min(section + step, sections)];
    while (at < end) ends.push_back(at = std::min(at + bytes_max, end));
  }
  return ends;
}

/// Sections are in the order of their layers, so the one at `offset` decides.
uint32_t layers_before(const ObjectShape& shape, uint64_t offset) {
  const auto& starts = shape.section_starts;
  const auto next = std::upper_bound(starts.begin(), starts.end(), offset);
  const uint16_t incomplete = shape.section_layer[static_cast<size_t>(next - starts.begin()) - 1];
  const auto waits = std::find_if(shape.layer_source.begin(), shape.layer_source.end(),
                                  [incomplete](uint16_t source) { return source >= incomplete; });
  return static_cast<uint32_t>(waits - shape.layer_source.begin());
}

Status removed_during_load() {
  return error(StatusCode::kAborted, "a chunk was removed during its load");
}
}  // namespace

LoadProgress::LoadProgress(std::span<const LoadBatch> batches, bool by_layer,
                           uint64_t range_bytes_max)
    : passes_of_(batches.size()) {
  std::vector<std::array<uint64_t, 4>> order;  // layers before, batch, begin, end
  for (size_t b = 0; b < batches.size(); ++b) {
    const ObjectShape& shape = *batches[b].shape;
    first_key_.push_back(static_cast<uint32_t>(result_.key_codes.size()));
    result_.key_codes.resize(first_key_[b] + batches[b].keys.size(), StatusCode::kOk);
    layers_ = std::max(layers_, static_cast<uint32_t>(shape.layer_source.size()));
    uint64_t begin = 0;
    for (const uint64_t end :
         pass_ends(shape, by_layer ? layer_passes(batches[b]) : 1, range_bytes_max)) {
      order.push_back({layers_before(shape, begin), b, begin, end});
      begin = end;
    }
  }
  written_.resize(result_.key_codes.size());
  std::sort(order.begin(), order.end());
  passes_.reserve(order.size());
  for (const auto& [layers, batch, begin, end] : order) {
    passes_of_[batch].push_back(passes_.size());
    passes_.push_back({batch, {begin, end - begin}, static_cast<uint32_t>(layers)});
  }
}

/// Until it has a source, a chunk waits only in the first pass of its batch.
void LoadProgress::start(size_t batch, uint32_t chunk, LoadStep step) {
  for (const size_t pass : passes_of_[batch]) {
    passes_[pass].waiting[static_cast<size_t>(step)].push_back(chunk);
    ++passes_[pass].open;
    if (!is_source(step)) return;
  }
}

std::optional<size_t> LoadProgress::next(LoadStep step) const {
  for (size_t pass = first_open_; pass < passes_.size(); ++pass) {
    if (!passes_[pass].waiting[static_cast<size_t>(step)].empty()) return pass;
  }
  return std::nullopt;
}

void LoadProgress::take(const LoadPart& part) {
  std::deque<uint32_t>& waiting = passes_[part.pass].waiting[static_cast<size_t>(part.step)];
  waiting.erase(waiting.begin(), waiting.begin() + std::ssize(part.reads));
}

void LoadProgress::before_writing(LoadPart* part) {
  for (ChunkRead& read : part->reads) {
    const uint32_t key = first_key_[passes_[part->pass].batch] + read.chunk;
    if (result_.key_codes[key] == StatusCode::kNotFound) read.code = StatusCode::kNotFound;
    if (read.code == StatusCode::kOk) written_[key] = true;
  }
}

void LoadProgress::after_writing(const LoadPart& part) {
  for (const ChunkRead& read : part.reads) {
    if (read.first.code == StatusCode::kNotFound) continue;
    const uint32_t key = first_key_[passes_[part.pass].batch] + read.chunk;
    written_[key] = true;
    if (result_.key_codes[key] != StatusCode::kNotFound) continue;
    result_.key_codes[key] = StatusCode::kAborted;
    if (result_.status.code() == StatusCode::kNotFound) result_.status = removed_during_load();
  }
}

void LoadProgress::move_on(const LoadPart& part, uint32_t chunk, LoadStep step) {
  if (is_source(part.step))
    return passes_[part.pass].waiting[static_cast<size_t>(step)].push_back(chunk);
  start(passes_[part.pass].batch, chunk, step);
  end_chunk(part.pass);
}

/// An answer also has proofs, other ranges, and chunks that fail later. So its tiers give only the
/// proportions.
TierBytes LoadProgress::add_bytes(const LoadPart& part, uint64_t bytes) {
  result_.bytes += bytes;
  const TierBytes& answered = part.answer.tier_bytes;
  uint64_t rest = std::accumulate(answered.begin(), answered.end(), uint64_t{0});
  TierBytes added{};
  for (size_t tier = 0; rest > 0; rest -= answered[tier++]) {
    const double share = static_cast<double>(answered[tier]) / static_cast<double>(rest);
    added[tier] = static_cast<uint64_t>(std::llround(share * static_cast<double>(bytes)));
    result_.tier_bytes[tier] += added[tier];
    bytes -= added[tier];
  }
  return added;
}

void LoadProgress::fail_waiting(const Status& why) {
  for (size_t pass = first_open_; pass < passes_.size(); ++pass) {
    for (std::deque<uint32_t>& waiting : passes_[pass].waiting) {
      for (const uint32_t chunk : std::exchange(waiting, {})) failed(pass, chunk, why);
    }
  }
}

void LoadProgress::failed(size_t pass, uint32_t chunk, const Status& why) {
  const uint32_t key = first_key_[passes_[pass].batch] + chunk;
  const Status reason =
      why.code() == StatusCode::kNotFound && written_[key] ? removed_during_load() : why;
  if (result_.key_codes[key] == StatusCode::kOk) {
    result_.key_codes[key] = reason.code();
    lost_.push_back(key);
  }
  if (result_.status.ok() || result_.status.code() == StatusCode::kNotFound)
    result_.status = reason;
  end_chunk(pass);
}

void LoadProgress::end_chunk(size_t pass) {
  --passes_[pass].open;
  while (!ended() && passes_[first_open_].open == 0) ++first_open_;
}

std::vector<uint32_t> LoadProgress::take_lost() {
  return std::exchange(lost_, {});
}
}  // namespace terrace
