#include "server/index/store/binary_index.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <utility>

#include "server/index/store/vector_math.h"

namespace terrace::vectors {
namespace {
// Eight even levels fit a normal distribution best at this step, in standard deviations. They keep
// this share of its variance (Max 1960).
constexpr float kQueryStep = 0.586F;
constexpr float kQueryKept = 0.963F;
// The standard error of an estimate is this * the code's scale * |query - centroid|:
// sqrt(1 / kQueryKept - 2 / pi).
constexpr float kEstimateError = 0.634F;
// A vector is ranked again if its estimate is within so many standard errors of the result.
constexpr float kErrorsAllowed = 2.5F;

// The calibration reaches this share of the neighbors in its sample.
constexpr double kCalibratedRecall = 0.98;
constexpr size_t kCalibratedNeighbors = 4;
// The lower limit is for queries that are less like the entries than these are like each other.
constexpr float kBorderShareMin = 0.16F;
constexpr float kBorderShareMax = 1;
constexpr size_t kProbesMin = 4;
// Bound the time of a search in data without structure.
constexpr size_t kScannedMax = 160'000;
constexpr size_t kRankedMax = 3000;

float distance_at(float similarity) {
  return std::sqrt(std::max(0.0F, 2 - 2 * similarity));
}

/// A vector doubles its capacity, which would waste a third of the index.
template <class Items>
void resize_gently(Items* items, size_t size) {
  if (size > items->capacity()) items->reserve(size + size / 8 + 8);
  items->resize(size);
}
}  // namespace

/// The state of one search.
struct BinaryIndex::Probe {
  const float* query = nullptr;
  Nearest* nearest = nullptr;
  AlignedVector<float> rotated;
  std::vector<uint64_t> planes;
  std::vector<ScoredCode> candidates;  // the score: the highest likely similarity
  size_t scanned = 0;
  size_t ranked = 0;
  size_t ranked_max = 0;
};

BinaryIndex::BinaryIndex(Centroids centroids, uint64_t next_serial, uint64_t trained_on)
    : centroids_(std::move(centroids)),
      next_serial_(next_serial),
      trained_on_(trained_on),
      bits_(rotated_size(centroids_.dimensions())),
      words_(bits_ / 64 + 1),
      rotated_(centroids_.lists() * bits_),
      lists_(centroids_.lists()) {
  for (size_t list = 0; list < centroids_.lists(); ++list) {
    rotate({centroids_.centroid(list), centroids_.dimensions()}, {&rotated_[list * bits_], bits_});
  }
}

size_t BinaryIndex::size() const {
  const ReadLock lock(&mutex_);
  return size_;
}

bool BinaryIndex::outdated() const {
  const ReadLock lock(&mutex_);
  return 2 * newer_ > size_ || 4 * (size_ - newer_) < trained_on_;
}

std::vector<EntryRef> BinaryIndex::members(size_t list) const {
  const ReadLock lock(&mutex_);
  return lists_[list].entries;
}

void BinaryIndex::insert(std::span<const EntryRef> entries) {
  insert(entries, centroids_.assign(entries));
}

void BinaryIndex::insert(std::span<const EntryRef> entries, std::span<const uint16_t> lists) {
  const size_t dimensions = centroids_.dimensions();
  const std::vector<float> origin(bits_);
  std::vector<float> rest(dimensions);
  std::vector<float> rotated(bits_);
  std::vector<uint64_t> code(words_);
  for (size_t i = 0; i < entries.size(); ++i) {
    if (i + 1 < entries.size()) {
      prefetch(entries[i + 1]->vector.get(), dimensions * sizeof(float));
      prefetch(centroids_.centroid(lists[i + 1]), dimensions * sizeof(float));
    }
    const float* centroid = centroids_.centroid(lists[i]);
    subtract(entries[i]->vector.get(), centroid, rest);
    const float square = dot(rest.data(), rest.data(), dimensions);
    rotate(rest, rotated);
    const float step = std::max(std::sqrt(square), 1e-12F);
    const float sum = quantize(rotated, origin.data(), step, 1, code.data());
    code.back() = std::bit_cast<uint64_t>(CodeFactors{
        .offset = dot(centroid, rest.data(), dimensions), .scale = sum > 0 ? square / sum : 0});
    const WriteLock lock(&mutex_);
    List& list = lists_[lists[i]];
    const size_t at = list.entries.size();
    resize_gently(&list.codes, in_whole_groups(at + 1) * words_);
    resize_gently(&list.entries, at + 1);
    for (size_t w = 0; w < words_; ++w) list.codes[place_of_word(at, w, words_)] = code[w];
    list.entries[at] = entries[i];
    ++size_;
    newer_ += entries[i]->serial >= next_serial_ ? 1 : 0;
  }
}

void BinaryIndex::sweep() {
  for (size_t number = 0; number < centroids_.lists(); ++number) {
    std::vector<EntryRef> gone;  // freed after the lock
    const WriteLock lock(&mutex_);
    List& list = lists_[number];
    for (size_t at = list.entries.size(); at-- > 0;) {
      if (!list.entries[at]->gone) continue;
      --size_;
      newer_ -= list.entries[at]->serial >= next_serial_ ? 1 : 0;
      const size_t last = list.entries.size() - 1;
      gone.push_back(list.entries[at]);
      list.entries[at] = list.entries[last];
      for (size_t w = 0; w < words_; ++w) {
        list.codes[place_of_word(at, w, words_)] = list.codes[place_of_word(last, w, words_)];
      }
      list.entries.pop_back();
      list.codes.resize(in_whole_groups(last) * words_);
    }
  }
}

void BinaryIndex::calibrate(std::span<const EntryRef> sample) {
  std::vector<float> needed = {0};  // by each neighbor, to be found
  for (const EntryRef& entry : sample) {
    Nearest nearest(1 + kCalibratedNeighbors, 0);
    search(entry->vector.get(), kBorderShareMax, 2 * kScannedMax, &nearest);
    const std::vector<float> scores = centroids_.scores(entry->vector.get());
    const size_t home = centroids_.assign({&entry, 1})[0];
    for (const auto& [similarity, neighbor] : nearest.found()) {
      if (neighbor == entry) continue;
      const size_t list = centroids_.assign({&neighbor, 1})[0];
      const auto before = std::ranges::count_if(scores, [&](float s) { return s > scores[list]; });
      const float reach = distance_at(similarity) * centroids_.slope(home, list);
      const bool always = static_cast<size_t>(before) < kProbesMin || reach == 0;
      needed.push_back(always ? 0 : (scores[home] - scores[list]) / reach);
    }
  }
  std::sort(needed.begin(), needed.end());
  const auto at = static_cast<size_t>(kCalibratedRecall * static_cast<double>(needed.size()));
  border_share_ = std::clamp(needed[at], kBorderShareMin, kBorderShareMax);
}

void BinaryIndex::search(const float* query, Nearest* nearest) const {
  search(query, border_share_, kScannedMax, nearest);
}

void BinaryIndex::search(const float* query, float border_share, size_t scanned_max,
                         Nearest* nearest) const {
  Probe probe;
  probe.query = query;
  probe.nearest = nearest;
  probe.rotated.resize(bits_);
  probe.planes.resize(kQueryBits * bits_ / 64);
  probe.ranked_max = kRankedMax + 16 * nearest->count();
  rotate({query, centroids_.dimensions()}, probe.rotated);

  const std::vector<float> scores = centroids_.scores(query);
  std::vector<std::pair<float, size_t>> order(scores.size());
  for (size_t list = 0; list < scores.size(); ++list) order[list] = {scores[list], list};
  std::make_heap(order.begin(), order.end());
  const size_t home = order.front().second;
  for (size_t probes = 0; !order.empty(); ++probes, order.pop_back()) {
    if (nearest->full() && (probe.scanned >= scanned_max || probe.ranked >= probe.ranked_max))
      break;
    std::pop_heap(order.begin(), order.end());
    const size_t list = order.back().second;
    if (probes >= kProbesMin && nearest->full()) {
      const float reach = border_share * distance_at(nearest->bar());
      const float behind = scores[home] - scores[list];
      if (behind >= reach * std::sqrt(2.0F)) break;  // the slope between unrelated lists
      if (behind >= reach * centroids_.slope(home, list)) continue;
    }
    const ReadLock lock(&mutex_);
    estimate(list, &probe);
    rank_again(lists_[list], &probe);
  }
}

/// With r = vector - centroid, the similarity is dot(query, centroid) + dot(centroid, r) +
/// dot(query - centroid, r). The second term is the code's offset. The last one is about the code's
/// scale * dot(query - centroid, the signs of r).
void BinaryIndex::estimate(size_t list, Probe* probe) const {
  const AlignedVector<uint64_t>& codes = lists_[list].codes;
  const float* centroid = &rotated_[list * bits_];
  prefetch(centroid, bits_ * sizeof(float));
  prefetch(codes.data(), std::min<size_t>(4096, codes.size() * sizeof(uint64_t)));
  const float base = dot(probe->rotated.data(), centroid, bits_);
  const float square = std::max(1e-6F, 1 - 2 * base + dot(centroid, centroid, bits_));
  const float deviation = std::sqrt(square / static_cast<float>(bits_));
  const float step = kQueryStep * deviation;
  quantize(probe->rotated, centroid, step, kQueryBits, probe->planes.data());

  const float unit = step / kQueryKept;
  const float middle = static_cast<float>(bits_ * ((1 << kQueryBits) - 1)) / 2;
  // When half of the budget is spent, the rest is for the likelier vectors.
  const float errors = 2 * probe->ranked < probe->ranked_max ? kErrorsAllowed : kErrorsAllowed / 2;
  const CodeScan scan = {.planes = probe->planes.data(),
                         .plane_words = words_ - 1,
                         .start = unit * middle + errors * kEstimateError * std::sqrt(square),
                         .unit = unit,
                         .bar = probe->nearest->bar() - base};
  probe->candidates.clear();
  vector_math().scan(scan, codes.data(), lists_[list].entries.size(), &probe->candidates);
  for (ScoredCode& candidate : probe->candidates) candidate.first += base;
  probe->scanned += lists_[list].entries.size();
}

void BinaryIndex::rank_again(const List& list, Probe* probe) const {
  constexpr size_t kGroup = 8;  // vectors that come from memory together
  const size_t dimensions = centroids_.dimensions();
  auto& left = probe->candidates;
  std::make_heap(left.begin(), left.end());
  while (!probe->nearest->full() || probe->ranked < probe->ranked_max) {
    const EntryRef* group[kGroup];
    size_t count = 0;
    while (count < kGroup && !left.empty() && left.front().first >= probe->nearest->bar()) {
      group[count] = &list.entries[left.front().second];
      __builtin_prefetch(group[count++]->get());
      std::pop_heap(left.begin(), left.end());
      left.pop_back();
    }
    if (count == 0) return;
    for (const EntryRef* entry : std::span(group, count)) prefetch((*entry)->vector.get(), 256);
    for (const EntryRef* entry : std::span(group, count)) {
      if (!(*entry)->live(probe->nearest->now_ms())) continue;
      probe->nearest->offer(dot(probe->query, (*entry)->vector.get(), dimensions), *entry);
      ++probe->ranked;
    }
  }
}
}  // namespace terrace::vectors
