#include "server/index/store/indexer.h"

#include <algorithm>
#include <utility>

#include "base/system/prng.h"
#include "server/index/store/graph_index.h"

namespace terrace::vectors {
namespace {
constexpr size_t kFillAtOnce = 256;
constexpr size_t kCalibrationSample = 500;
constexpr int kCatchUpRounds = 8;
constexpr size_t kScanBytesMin = 256;  // a shorter vector takes as long to compare

SearchKind kind_of(const std::shared_ptr<VectorIndex>& index) {
  return index ? index->kind() : SearchKind::exact;
}

/// False if it was cancelled.
bool insert_all(VectorIndex* index, std::vector<EntryRef> entries,
                const std::function<bool()>& cancelled) {
  while (!entries.empty()) {
    if (cancelled()) return false;
    std::vector<EntryRef> part;
    for (; !entries.empty() && part.size() < kFillAtOnce; entries.pop_back()) {
      if (!entries.back()->gone) part.push_back(std::move(entries.back()));
    }
    index->insert(part);
  }
  return true;
}

/// With the entries in it. Null if it was cancelled.
std::shared_ptr<VectorIndex> build_index(SearchKind kind, uint32_t dimensions, uint64_t next_serial,
                                         std::vector<EntryRef> entries,
                                         const std::function<bool()>& cancelled) {
  if (kind == SearchKind::graph) {
    const std::shared_ptr<VectorIndex> graph = make_graph_index(dimensions);
    return insert_all(graph.get(), std::move(entries), cancelled) ? graph : nullptr;
  }
  std::optional<Centroids> trained = Centroids::train(dimensions, entries, cancelled);
  if (!trained) return nullptr;
  auto binary = std::make_shared<BinaryIndex>(std::move(*trained), next_serial, entries.size());
  Prng prng(next_serial);
  std::vector<EntryRef> sample(std::min(kCalibrationSample, entries.size()));
  for (EntryRef& entry : sample) entry = entries[prng.below(entries.size())];
  if (!insert_all(binary.get(), std::move(entries), cancelled)) return nullptr;
  binary->calibrate(sample);
  return binary;
}
}  // namespace

Indexer::Indexer(StoreState* state, const IndexStoreOptions& options)
    : state_(state),
      exact_bytes_max_(options.exact_bytes_max),
      binary_entries_min_(options.binary_entries_min) {}

/// A scope keeps its kind down to half of the threshold, so that it does not change back and forth.
SearchKind Indexer::kind_for(size_t entries, size_t dimensions, SearchKind current) const {
  const uint64_t bytes = entries * std::max(kScanBytesMin, dimensions * sizeof(float));
  if (bytes <= exact_bytes_max_ / (current == SearchKind::exact ? 1 : 2)) return SearchKind::exact;
  return entries > binary_entries_min_ / (current == SearchKind::binary ? 2 : 1)
             ? SearchKind::binary
             : SearchKind::graph;
}

bool Indexer::notice(const ScopeRef& scope) {
  const SearchKind current = kind_of(scope->index());
  if (current == SearchKind::exact &&
      kind_for(scope->unindexed(), scope->dimensions(), current) == current) {
    return false;
  }
  const MutexLock lock(&mutex_);
  watched_.emplace(scope->log(), scope);
  return true;
}

std::vector<ScopeRef> Indexer::watched() {
  std::vector<ScopeRef> scopes;
  const MutexLock lock(&mutex_);
  for (auto at = watched_.begin(); at != watched_.end();) {
    ScopeRef scope = at->second.lock();
    at = scope ? std::next(at) : watched_.erase(at);
    if (scope) scopes.push_back(std::move(scope));
  }
  return scopes;
}

void Indexer::add_stats(IndexStoreStats* stats) {
  for (const ScopeRef& scope : watched()) {
    const SearchKind kind = kind_of(scope->index());
    const size_t unindexed = scope->unindexed();
    stats->graph_scopes += kind == SearchKind::graph ? 1 : 0;
    stats->binary_scopes += kind == SearchKind::binary ? 1 : 0;
    if (kind != SearchKind::exact || kind_for(unindexed, scope->dimensions(), kind) != kind) {
      stats->unindexed_entries += unindexed;
    }
  }
}

bool Indexer::fill(Scope* scope, SearchKind kind, size_t count) {
  if (kind_of(scope->index()) != kind) return false;
  const MutexLock filling(&scope->filling);
  std::shared_ptr<VectorIndex> index;
  std::vector<EntryRef> entries;
  {
    const MutexLock lock(&state_->mutex);
    index = scope->index();
    if (index && index->kind() == kind) entries = scope->some_unindexed(count);
  }
  if (entries.empty()) return false;
  Change change;
  if (kind == SearchKind::binary) {
    auto& binary = static_cast<BinaryIndex&>(*index);
    const std::vector<uint16_t> lists = binary.centroids().assign(entries);
    binary.insert(entries, lists);
    change.lists(scope->log(), binary, entries, lists);
  } else {
    index->insert(entries);
  }
  const MutexLock lock(&state_->mutex);
  if (scope->index() != index) return true;
  scope->mark_indexed(entries);
  (void)state_->log(&change);  // without it, a restart finds the lists again
  return true;
}

bool Indexer::step() {
  bool worked = false;
  for (const ScopeRef& scope : watched()) {
    if (!state_->stopping && step(scope.get())) worked = true;
  }
  return worked;
}

bool Indexer::step(Scope* scope) {
  std::shared_ptr<VectorIndex> index;
  SearchKind kind = SearchKind::exact;
  size_t indexed = 0;  // and not gone
  {
    const MutexLock lock(&state_->mutex);
    index = scope->index();
    kind = kind_for(scope->books.entries.size(), scope->dimensions(), kind_of(index));
    indexed = scope->books.entries.size() - scope->unindexed();
    if (kind == SearchKind::exact) {
      if (index) scope->set_index(nullptr, scope->all_entries());
      const MutexLock own(&mutex_);
      watched_.erase(scope->log());
      return index != nullptr;
    }
    if (kind == SearchKind::graph && !index) {  // a graph is of use from its first entry on
      scope->set_index(make_graph_index(scope->dimensions()), scope->all_entries());
      return true;
    }
  }
  if (kind == kind_of(index)) {
    const size_t size = index->size();
    const size_t gone = size - std::min(size, indexed);
    if (kind == SearchKind::binary) {
      auto& binary = static_cast<BinaryIndex&>(*index);
      if (gone > size / 32) binary.sweep();
      if (fill(scope, kind, kFillAtOnce)) return true;
      if (!binary.outdated()) return false;
    } else if (gone <= size / 4) {
      return fill(scope, kind, kFillAtOnce);
    }
  }
  rebuild(scope, kind);
  return true;
}

bool Indexer::still_wanted(const Scope& scope, uint64_t epoch, SearchKind kind) const {
  const MutexLock lock(&state_->mutex);
  return !state_->stopping && scope.books.epoch == epoch &&
         kind_for(scope.books.entries.size(), scope.dimensions(), kind) == kind;
}

void Indexer::rebuild(Scope* scope, SearchKind kind) {
  std::vector<EntryRef> entries;
  uint32_t dimensions = 0;
  uint64_t epoch = 0;
  uint64_t next_serial = 0;
  {
    const MutexLock lock(&state_->mutex);
    entries = scope->all_entries();
    if (entries.empty()) return;
    dimensions = scope->dimensions();
    epoch = scope->books.epoch;
    next_serial = state_->catalog.next_serial();
    scope->books.arrivals.emplace();
  }
  const auto cancelled = [&] { return !still_wanted(*scope, epoch, kind); };
  std::shared_ptr<VectorIndex> index =
      build_index(kind, dimensions, next_serial, std::move(entries), cancelled);
  // The first binary index serves at once: from then on those who add do their part of the work.
  const bool first = kind == SearchKind::binary && kind_of(scope->index()) != kind;
  for (int round = 0; index && !first && round < kCatchUpRounds; ++round) {
    std::vector<EntryRef> arrivals;
    {
      const MutexLock lock(&state_->mutex);
      if (scope->books.epoch != epoch || scope->books.arrivals->size() < kFillAtOnce) break;
      arrivals.swap(*scope->books.arrivals);
    }
    if (!insert_all(index.get(), std::move(arrivals), cancelled)) index = nullptr;
  }
  Change change;
  if (index && kind == SearchKind::binary && state_->journal) {
    change.index(scope->log(), static_cast<const BinaryIndex&>(*index));
  }
  const std::shared_ptr<VectorIndex> old = scope->index();  // freed after the lock
  const MutexLock lock(&state_->mutex);
  if (index && scope->books.epoch == epoch) {
    scope->set_index(index, *scope->books.arrivals);
    (void)state_->log(&change);  // without it, a restart builds the index again
  }
  scope->books.arrivals.reset();
}
}  // namespace terrace::vectors
