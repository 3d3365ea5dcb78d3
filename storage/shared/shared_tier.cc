#include "storage/shared/shared_tier.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/check.h"
#include "base/limits.h"
#include "base/system/machine_memory.h"
#include "storage/catalog/purge_guard.h"
#include "storage/shared/shared_listing.h"

namespace terrace {
namespace {

SharedCalls::Options options_of(const StoreConfig& config) {
  SharedCalls::Options options;
  options.threads = config.shared_threads;
  options.timeout = config.shared_timeout;
  options.probe_period = std::min<Nanos>(config.shared_timeout, seconds(1));
  return options;
}

constexpr const char* kErased = "put: the key was erased meanwhile: try again";
constexpr size_t kErasedNamesMax = 65536;      // names in a folder
constexpr size_t kErasedGenerationsMax = 256;  // per key; a node adds one per half grace

/// Moves every copy of the key to the trash, also those of other nodes. Moves no more once `late`
/// is set, because this erase does not apply to copies that are published later. kNotFound: there
/// is no copy.
Status trash_generations(SharedMedium* medium, const NamespaceDigest& ns, const ChunkKey& key,
                         const std::atomic<bool>& late, std::vector<SharedGeneration>* moved) {
  const std::string folder = shared_folder_path(ns, shared_folder_of(key));
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names,
                           medium->list(folder, kErasedNamesMax));
  for (const std::string& name : names) {
    const std::optional<SharedLeaf> leaf = parse_shared_leaf(name);
    if (!leaf || leaf->key != key) continue;
    if (late) return error(StatusCode::kAborted, "the erase was late");
    if (moved->size() == kErasedGenerationsMax) {
      return error(StatusCode::kResourceExhausted, "too many copies: erase it again");
    }
    const SharedName copy{ns, key, leaf->generation};
    Status gone = trash_copy(medium, copy);
    if (!gone.ok() && gone.code() != StatusCode::kNotFound) return gone;
    moved->push_back(leaf->generation);
  }
  if (names.size() >= kErasedNamesMax) {
    return error(StatusCode::kResourceExhausted,
                 folder + " has too many names to be sure that no copy is left");
  }
  return moved->empty() ? Status(StatusCode::kNotFound) : medium->settle(folder);
}
}  // namespace

const char* name_of(SharedFailure failure) {
  static constexpr const char* kNames[kSharedFailures] = {
      "absent", "damaged", "failed", "late", "fenced", "busy", "no_space", "unknown"};
  return kNames[static_cast<size_t>(failure)];
}

SharedFailure failure_of(const Status& why) {
  switch (why.code()) {
    case StatusCode::kNotFound:
      return SharedFailure::absent;
    case StatusCode::kDataLoss:
      return SharedFailure::damaged;
    case StatusCode::kDeadlineExceeded:
      return SharedFailure::late;
    case StatusCode::kResourceExhausted:
      return SharedFailure::no_space;
    case StatusCode::kFailedPrecondition:
      return SharedFailure::unknown;
    default:
      return SharedFailure::failed;
  }
}

SharedTier::SharedTier(StoreParts& store, std::shared_ptr<SharedMedium> medium)
    : store_(store),
      medium_(std::move(medium)),
      set_(store.config.objects_limit(store.config.shared_bytes_max, machine_memory_bytes())),
      calls_(medium_, store.loop, options_of(store.config), &store.metrics.shared),
      bytes_max_(store.config.shared_bytes_max),
      next_pass_([this] { begin_pass(); }) {
  if (present()) store_.metrics.shared.requests = medium_->requests();
}

SharedTier::~SharedTier() {
  store_.loop->disarm(&next_pass_);
}

void SharedTier::start() {
  if (!present()) return;
  stopped_ = false;
  store_.loop->arm(&next_pass_, store_.loop->now());
}

void SharedTier::stop() {
  stopped_ = true;
  store_.loop->disarm(&next_pass_);
  calls_.stop();
}

void SharedTier::know(NamespaceId ns, const NamespaceDigest& digest) {
  if (!present() || set_.digest_of(ns) != nullptr) return;
  set_.know(ns, digest);
  if (!stopped_ && listing_ == nullptr) store_.loop->arm(&next_pass_, store_.loop->now());
}

Status SharedTier::publish(SharedSource source, SharedPriority priority, Then then) {
  SharedMetrics& metrics = store_.metrics.shared;
  const auto refuse = [&](SharedFailure reason, Status why) {
    metrics.publish_failures[static_cast<size_t>(reason)].add();
    return why;
  };
  const NamespaceDigest* const digest = set_.digest_of(source.ns);
  if (digest == nullptr || calls_.fenced()) {
    return refuse(SharedFailure::fenced,
                  error(StatusCode::kUnavailable, "the shared tier does not answer"));
  }
  const ObjectName name{source.ns, source.header.key};
  // The running erase could also remove a copy that is published now.
  if (erasing_.contains(name)) {
    return refuse(SharedFailure::busy, error(StatusCode::kAborted, kErased));
  }
  if (const auto it = publishing_.find(name); it != publishing_.end()) {
    it->second.waiting.push_back(std::move(then));
    return ok_status();
  }
  const uint64_t logical = total_bytes(source.header.sections);
  const SharedName target{*digest, name.key, SharedGeneration::of(unix_seconds(), logical)};
  SharedCall call;
  call.priority = priority;
  for (const iovec& run : source.data) call.bytes += run.iov_len;
  const uint64_t bytes = call.bytes;
  call.bytes += moved_bytes(logical);  // time to move it if the key is erased meanwhile
  const Nanos since = store_.loop->now();
  call.holds = std::move(source.holds);
  const auto erased = std::make_shared<Erased>(false);
  const auto shortage = std::make_shared<SharedShortage>(SharedShortage::none);
  const uint32_t expires_s = hints_of(source.header).kept.value_or(RetentionRecord()).expires_s;
  const uint64_t stamp = store_.purges->stamp(source.ns);
  add_purge_stamp(&source.header, stamp);
  call.work = [medium = medium_, target, erased, shortage, bytes, header = std::move(source.header),
               data = std::move(source.data), write_owner = owner_writer(source.ns)] {
    Status done = write_owner();  // first, because no purge would find a copy without the record
    if (done.ok()) done = publish_shared(medium.get(), target, header, data);
    if (done.code() == StatusCode::kResourceExhausted) *shortage = medium->shortage(bytes);
    if (!*erased) return done;
    // This thread removes the copy, because after a call that hung only this thread knows that it
    // exists.
    (void)trash_copy(medium.get(), target);
    return done.ok() ? error(StatusCode::kAborted, kErased) : done;
  };
  call.then = [this, name, generation = target.generation, bytes, since,
               shortage](const Status& result) {
    const bool full = result.code() == StatusCode::kResourceExhausted &&
                      *shortage != SharedShortage::none;  // it is the medium that refused
    if (result.ok() || full) set_shortage(result.ok() ? SharedShortage::none : *shortage);
    if (full && on_full_) on_full_();
    const auto us = std::chrono::duration_cast<microseconds>(store_.loop->now() - since).count();
    if (result.ok()) {
      store_.metrics.writes[kShared].add();
      store_.metrics.write_bytes[kShared].add(generation.logical_bytes());
      store_.metrics.write_latency[kShared].record_us(static_cast<uint64_t>(us));
    }
    published(name, generation, bytes, result);
  };
  if (Status started = calls_.start(std::move(call)); !started.ok()) {
    return refuse(SharedFailure::busy, started);
  }
  Publishing& publishing = publishing_[name];
  publishing.erased = erased;
  publishing.expires_s = expires_s;
  publishing.purge_stamp = stamp;
  publishing.waiting.push_back(std::move(then));
  return ok_status();
}

void SharedTier::published(const ObjectName& name, SharedGeneration generation, uint64_t bytes,
                           const Status& said) {
  SharedMetrics& metrics = store_.metrics.shared;
  const Publishing state = std::move(publishing_.extract(name).mapped());
  // The thread may have finished before the erase.
  const Status result = said.ok() && *state.erased ? error(StatusCode::kAborted, kErased) : said;
  const auto tell = [&] {
    // Only the source of the first caller was damaged, so the others can try again.
    const bool damaged = result.code() == StatusCode::kDataLoss;
    const Status others =
        damaged ? error(StatusCode::kAborted, "another copy was rotten: try again") : result;
    for (size_t i = 0; i < state.waiting.size(); ++i) {
      // After an erase no caller may keep the object, whatever else went wrong.
      const bool gone = *state.erased && !damaged;
      state.waiting[i](gone ? error(StatusCode::kAborted, kErased) : i == 0 ? result : others);
    }
    for (const std::function<void()>& erase : state.erases) erase();
  };
  if (result.code() == StatusCode::kAborted) return tell();
  if (result.code() == StatusCode::kDeadlineExceeded) {
    // The copy may still be published. Then the next listing finds it.
    std::erase_if(late_, [](const auto& each) { return each.second.expired(); });
    late_.emplace_back(name, state.erased);
  }
  if (!result.ok()) {
    metrics.publish_failures[static_cast<size_t>(failure_of(result))].add();
    publish_log_.warning("event=shared_publish key={} short_of={} error=\"{}\"", name.key,
                         name_of(shortage_), result);
    return tell();
  }
  publish_log_.over();
  metrics.publishes.add();
  metrics.publish_bytes.add(bytes);
  store_.metrics.bytes_verified.add(generation.logical_bytes());
  const FreshCopy fresh{store_.loop->now(), generation, add_to_set(name, generation),
                        state.expires_s};
  if (fresh_.insert_or_assign(name, fresh).second) fresh_order_.push_back(name);
  if (fresh_order_.size() > kFreshMax) {
    fresh_.erase(fresh_order_.front());
    fresh_order_.pop_front();
  }
  if (on_published_) on_published_(name.ns, name.key);
  update_gauges();
  tell();
}

bool SharedTier::publishes_before(NamespaceId ns, uint64_t purge_number) const {
  return std::ranges::any_of(publishing_, [&](const auto& each) {
    return each.first.ns == ns && each.second.purge_stamp < purge_number;
  });
}

std::function<Status()> SharedTier::owner_writer(NamespaceId ns) {
  const NamespaceOwner* const owner = store_.purges->owner_of(ns);
  if (owner == nullptr) return [] { return ok_status(); };
  std::shared_ptr<OwnerRecord>& record = owners_[ns];
  if (record == nullptr) record = std::make_shared<OwnerRecord>(*set_.digest_of(ns), *owner);
  return [record, medium = medium_, now = store_.loop->now()] {
    return record->write(medium.get(), now);
  };
}

void SharedTier::set_shortage(SharedShortage now) {
  shortage_ = now;
  store_.metrics.shared.shortage.set(static_cast<uint64_t>(now));
}

bool SharedTier::add_to_set(const ObjectName& name, SharedGeneration generation) {
  const bool added = set_.add(name.ns, name.key, generation);
  if (!added) store_.metrics.shared.listings_cut_short.add();  // as a listing that does not fit
  return added;
}

const FreshCopy* SharedTier::fresh_copy(NamespaceId ns, const ChunkKey& key) const {
  const auto it = fresh_.find({ns, key});
  if (it == fresh_.end() || (it->second.in_set && !set_.find(ns, key))) return nullptr;
  const Nanos age = store_.loop->now() - it->second.at;
  return age < Nanos(store_.config.shared_grace) / 2 ? &it->second : nullptr;
}

Status SharedTier::look_for_fresh_copy(NamespaceId ns, const ChunkKey& key, SharedPriority priority,
                                       std::function<void(bool there)> then) {
  const ObjectName name{ns, key};
  const SharedGeneration generation = fresh_.at(name).generation;
  SharedCall call;
  call.priority = priority;
  call.work = [medium = medium_, copy = SharedName{*set_.digest_of(ns), key, generation}] {
    return medium->facts(shared_path(copy)).status();
  };
  call.then = [this, name, generation, then = std::move(then)](const Status& result) {
    const auto it = fresh_.find(name);
    const bool same = it != fresh_.end() && it->second.generation == generation;
    if (same && result.code() == StatusCode::kNotFound) {
      fresh_.erase(it);
      set_.remove(name.ns, name.key, generation);
    }
    then(same && result.ok());
  };
  return calls_.start(std::move(call));
}

void SharedTier::erase(NamespaceId ns, const ChunkKey& key, SharedPriority priority, Then then) {
  const ObjectName name{ns, key};
  ++erasing_[name];
  fresh_.erase(name);
  const std::optional<SharedGeneration> known = set_.find(ns, key);
  if (known) set_.remove(ns, key, *known);
  for (const auto& [late, flag] : late_) {
    const std::shared_ptr<Erased> erased = flag.lock();
    if (erased != nullptr && late == name) *erased = true;
  }
  const auto it = publishing_.find(name);
  // The object existed, even if another node removes it first.
  const bool had = known.has_value() || it != publishing_.end();
  auto over = [then = std::move(then), had](const Status& result) {
    then(had && result.code() == StatusCode::kNotFound ? ok_status() : result);
  };
  if (it == publishing_.end()) return trash_all(name, priority, std::move(over));
  *it->second.erased = true;
  it->second.erases.emplace_back(
      [this, name, priority, over = std::move(over)] { trash_all(name, priority, over); });
}

void SharedTier::trash_all(const ObjectName& name, SharedPriority priority, Then then) {
  const auto moved = std::make_shared<std::vector<SharedGeneration>>();
  const auto late = std::make_shared<std::atomic<bool>>(false);
  const auto over = [this, name, moved, late, then = std::move(then)](const Status& result) {
    if (result.code() == StatusCode::kDeadlineExceeded) {
      *late = true;  // the thread may still run
    } else {
      // Removed again, because a listing may have seen the copies before they were moved.
      for (const SharedGeneration each : *moved) set_.remove(name.ns, name.key, each);
    }
    if (const auto it = erasing_.find(name); --it->second == 0) erasing_.erase(it);
    update_gauges();
    then(result);
  };
  SharedCall call;
  call.priority = priority;
  // The largest possible size, because the sizes are known only after the listing.
  call.bytes = moved_bytes(kObjectBytesMax);
  call.work = [medium = medium_, digest = *set_.digest_of(name.ns), key = name.key, moved, late] {
    return trash_generations(medium.get(), digest, key, *late, moved.get());
  };
  call.then = over;
  if (const Status started = calls_.start(std::move(call)); !started.ok()) {
    store_.later([over, started] { over(started); });
  }
}

void SharedTier::update_gauges() {
  store_.metrics.capacity_bytes[kShared].set(bytes_max_);
  store_.metrics.used_bytes[kShared].set(set_.bytes());
  store_.metrics.objects[kShared].set(set_.objects());
}
}  // namespace terrace
