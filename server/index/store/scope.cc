#include "server/index/store/scope.h"

#include <algorithm>
#include <utility>

#include "base/system/prng.h"
#include "proto/index_limits.h"
#include "server/index/store/vector_math.h"

namespace terrace::vectors {

uint64_t random_id() {
  uint64_t id = 0;
  while (id == 0) secure_random(std::as_writable_bytes(std::span(&id, 1)));
  return id;
}

size_t IdHash::operator()(uint64_t id) const noexcept {
  static const uint64_t seed = random_id();
  // Consecutive ids stay in consecutive buckets, which saves misses of the cache.
  return Prng(seed ^ (id >> 8)).next() + (id & 0xFF);
}

Scope::Scope(uint64_t log, std::string tenant, std::string name)
    : log_(log), tenant_(std::move(tenant)), name_(std::move(name)) {}

Status Scope::search(std::span<const float> query, size_t count, int64_t now_ms,
                     proto::IndexSearchReply* reply) const {
  Nearest nearest(count, now_ms);
  const ReadLock lock(&mutex_);
  TERRACE_RETURN_IF_ERROR(check_dimensions_locked(query.size()));
  if (index_) index_->search(query.data(), &nearest);
  for (size_t i = unindexed_.size(); i-- > 0;) {
    if (i >= 2) prefetch(unindexed_[i - 2].vector, 256);
    nearest.offer(dot(query.data(), unindexed_[i].vector, query.size()), unindexed_[i].entry);
  }
  for (const auto& [similarity, entry] : nearest.found()) {
    proto::IndexNeighbor* neighbor = reply->add_neighbors();
    neighbor->set_id(entry->id);
    neighbor->set_similarity(std::clamp(similarity, -1.0F, 1.0F));
    neighbor->set_key(std::string(entry->key()));
    neighbor->set_data(std::string(entry->data()));
    neighbor->set_uses(entry->uses);
    for (const std::string_view note : entry->notes.list()) neighbor->add_notes(std::string(note));
  }
  return ok_status();
}

void Scope::read_notes(uint64_t sequence, proto::IndexReadNotesReply* reply) const {
  const ReadLock lock(&mutex_);
  reply->set_log(log_);
  reply->set_sequence(next_note_);
  const size_t wanted = std::min(notes_.size(), next_note_ - std::min(sequence, next_note_));
  for (size_t i = notes_.size() - wanted; i < notes_.size(); ++i) {
    reply->add_notes(notes_[(oldest_note_ + i) % notes_.size()]);
  }
}

Status Scope::check_dimensions(size_t dimensions) const {
  const ReadLock lock(&mutex_);
  return check_dimensions_locked(dimensions);
}

Status Scope::check_dimensions_locked(size_t dimensions) const {
  if (dimensions_ == 0 || dimensions_ == dimensions) return ok_status();
  return error(StatusCode::kFailedPrecondition,
               "the vector has " + std::to_string(dimensions) +
                   " dimensions, but those of its scope have " + std::to_string(dimensions_) +
                   ": use the same embedding model, or another scope");
}

uint32_t Scope::dimensions() const {
  const ReadLock lock(&mutex_);
  return dimensions_;
}

uint64_t Scope::next_note() const {
  const ReadLock lock(&mutex_);
  return next_note_;
}

std::optional<std::string> Scope::note_to_drop() const {
  const ReadLock lock(&mutex_);
  if (notes_.size() < kIndexScopeNotesKept) return std::nullopt;
  return notes_[oldest_note_];
}

std::pair<uint32_t, EntryNotes> Scope::history(const Entry& entry) const {
  const ReadLock lock(&mutex_);
  return {entry.uses, entry.notes};
}

std::shared_ptr<VectorIndex> Scope::index() const {
  const ReadLock lock(&mutex_);
  return index_;
}

size_t Scope::unindexed() const {
  const ReadLock lock(&mutex_);
  return unindexed_.size();
}

std::vector<EntryRef> Scope::some_unindexed(size_t count) const {
  const ReadLock lock(&mutex_);
  std::vector<EntryRef> some(std::min(count, unindexed_.size()));
  for (size_t i = 0; i < some.size(); ++i) some[i] = unindexed_[unindexed_.size() - 1 - i].entry;
  return some;
}

void Scope::add(const EntryRef& entry, uint32_t dimensions) {
  entry->scope = this;
  books.entries.emplace(entry->id, entry);
  if (books.arrivals) books.arrivals->push_back(entry);
  const WriteLock lock(&mutex_);
  dimensions_ = dimensions;
  entry->unindexed_at = static_cast<uint32_t>(unindexed_.size());
  unindexed_.push_back({entry->vector.get(), entry});
}

void Scope::remove(Entry* entry) {
  const auto held = books.entries.extract(entry->id);
  if (books.entries.bucket_count() > 8 * books.entries.size() + 16) books.entries.rehash(0);
  std::shared_ptr<VectorIndex> unused;  // freed after the lock
  const WriteLock lock(&mutex_);
  entry->gone = true;
  drop_unindexed(*entry);
  if (!books.entries.empty()) return;
  dimensions_ = 0;
  unused.swap(index_);
  ++books.epoch;
}

void Scope::drop_unindexed(const Entry& entry) {
  const uint32_t at = entry.unindexed_at;
  if (at >= unindexed_.size() || unindexed_[at].entry.get() != &entry) return;
  std::swap(unindexed_[at], unindexed_.back());
  unindexed_[at].entry->unindexed_at = at;
  unindexed_.pop_back();
  if (unindexed_.capacity() > 4 * unindexed_.size() + 4) unindexed_.shrink_to_fit();
}

void Scope::set_history(Entry* entry, uint32_t uses, EntryNotes notes) {
  const WriteLock lock(&mutex_);
  entry->uses = uses;
  std::swap(entry->notes, notes);
}

void Scope::append_note(uint64_t sequence, std::string_view note) {
  const WriteLock lock(&mutex_);
  next_note_ = sequence + 1;
  if (notes_.size() < kIndexScopeNotesKept) {
    notes_.emplace_back(note);
    return;
  }
  std::string(note).swap(notes_[oldest_note_]);
  oldest_note_ = (oldest_note_ + 1) % notes_.size();
}

void Scope::mark_indexed(std::span<const EntryRef> entries) {
  const WriteLock lock(&mutex_);
  for (const EntryRef& entry : entries) drop_unindexed(*entry);
}

void Scope::set_index(std::shared_ptr<VectorIndex> index, std::span<const EntryRef> unindexed) {
  std::vector<Unindexed> next;
  for (const EntryRef& entry : unindexed) {
    if (entry->gone) continue;
    entry->unindexed_at = static_cast<uint32_t>(next.size());
    next.push_back({entry->vector.get(), entry});
  }
  const WriteLock lock(&mutex_);
  index_.swap(index);
  unindexed_.swap(next);
}

std::vector<EntryRef> Scope::all_entries() {
  std::vector<EntryRef> all;
  all.reserve(books.entries.size());
  for (const auto& [id, entry] : books.entries) all.push_back(entry);
  return all;
}
}  // namespace terrace::vectors
