#include "storage/shared/shared_tier.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/system/machine_memory.h"
#include "storage/catalog/purge_guard.h"
#include "storage/format/object_hints.h"

namespace terrace {
namespace {

constexpr int kManifestWritesPerPeriod = 4;  // at most, of changes that no put waits for
constexpr int kStepsPerTimeout = 4;
/// A node that has written this share of the capacity looks at once what the others have written.
constexpr uint64_t kRefreshShare = 200;
constexpr uint64_t kOverfullShare = 50;  // beyond the capacity

SharedCalls::Options options_of(const StoreConfig& config) {
  SharedCalls::Options options;
  options.threads = config.shared_threads;
  options.timeout = config.shared_timeout;
  options.probe_period = std::min<Nanos>(config.shared_timeout, seconds(1));
  return options;
}

uint64_t known_copies_max(const StoreConfig& config) {
  return config.objects_limit(config.shared_bytes_max, machine_memory_bytes());
}
}  // namespace

const char* name_of(SharedFailure failure) {
  static constexpr const char* kNames[kSharedFailures] = {
      "absent", "damaged", "failed", "late", "fenced", "busy", "no_space", "unknown"};
  return kNames[static_cast<size_t>(failure)];
}

SharedTier::SharedTier(StoreParts& store, std::shared_ptr<SharedMedium> medium)
    : store_(store),
      medium_(std::move(medium)),
      object_files_(known_copies_max(store.config)),
      catalog_(known_copies_max(store.config)),
      calls_(medium_, store.loop, options_of(store.config), &store.metrics.shared),
      reader_({store.loop, &calls_, medium_, &catalog_, &store.metrics.shared,
               store.config.shared_list_period, [this] { manifests_read(); },
               [this] { need_sweep(SweepNeed::repair); }}),
      manifests_({store.loop, &calls_, medium_, &reader_, &store.metrics.shared,
                  Nanos(store.config.shared_list_period) / kManifestWritesPerPeriod,
                  store.config.shared_timeout, std::bind_front(&SharedTier::refused, this)}),
      writer_({store.loop, &calls_, medium_, &reader_, &manifests_, &store.metrics,
               std::bind_front(&StoreParts::later, &store),
               std::bind_front(&SharedTier::owner_writer, this),
               std::bind_front(&SharedTier::refused, this),
               std::bind_front(&SharedTier::file_written, this),
               [this](const ObjectName& name) {
                 if (on_published_) on_published_(name.ns, name.key);
               }}),
      eraser_({&store.loop->clock(), &calls_, medium_, &catalog_, &object_files_, &writer_,
               Nanos(store.config.shared_timeout) / kStepsPerTimeout,
               std::bind_front(&StoreParts::later, &store),
               std::bind_front(&SharedTier::record, this)}),
      listing_({store.loop, &calls_, medium_, &object_files_, &store.metrics.shared,
                store.config.shared_list_period,
                Nanos(store.config.shared_timeout) / kStepsPerTimeout,
                std::bind_front(&SharedTier::owner_writer, this),
                [this] { forget_old_namespaces(); }, [this] { update_gauges(); }}),
      bytes_max_(store.config.shared_bytes_max) {
  if (present()) store_.metrics.shared.requests = medium_->requests();
}

void SharedTier::start() {
  if (!present()) return;
  reader_.start();
  listing_.start();
}

void SharedTier::stop() {
  reader_.stop();
  listing_.stop();
  manifests_.stop();
  calls_.stop();
}

void SharedTier::know(NamespaceId ns, const NamespaceDigest& digest) {
  if (!present() || knows(ns)) return;
  object_files_.know(ns, digest);
  listing_.add_namespace(ns);
}

void SharedTier::forget(NamespaceId ns) {
  owners_.erase(ns);
  if (knows(ns)) forgotten_.emplace_back(store_.loop->now(), ns);
}

void SharedTier::forget_old_namespaces() {
  constexpr int kTimeoutsOfAnyCall = 12;
  const Nanos over = store_.loop->now() - kTimeoutsOfAnyCall * store_.config.shared_timeout;
  for (; !forgotten_.empty() && forgotten_.front().first < over; forgotten_.pop_front()) {
    object_files_.forget(forgotten_.front().second);
  }
}

bool SharedTier::may_have(NamespaceId ns) const {
  if (!knows(ns)) return false;
  return !reader_.has_read() || catalog_.has_namespace(*digest_of(ns)) ||
         object_files_.may_have(ns);
}

std::vector<ChunkKey> SharedTier::keys_of(NamespaceId ns, size_t limit) const {
  if (!knows(ns)) return {};
  std::vector<ChunkKey> keys = catalog_.keys_of(*digest_of(ns), limit);
  if (keys.size() == limit) return keys;
  const std::vector<ChunkKey> more = object_files_.keys_of(ns, limit - keys.size());
  keys.insert(keys.end(), more.begin(), more.end());
  return keys;
}

/// A manifest that cannot be read costs only misses, so it does not delay the caller.
void SharedTier::list_again(Task then) {
  listing_.list_again(
      [this, then = std::move(then)] { reader_.refresh([then](const Status&) { then(); }); });
}

void SharedTier::listed(NamespaceId ns, const ChunkKey& key, SharedGeneration generation) {
  if (eraser_.is_erasing({ns, key})) return;
  if (!object_files_.add(ns, key, generation)) store_.metrics.shared.listings_cut_short.add();
}

void SharedTier::record(const Manifest& changes) {
  manifests_.add(changes);
  reader_.apply(changes);
  update_gauges();
}

void SharedTier::publish(std::vector<SharedSource> sources, SharedPriority priority) {
  for (SharedSource& source : sources) {
    ObjectHeader& header = source.object.header;
    const auto refuse = [&](SharedFailure reason, const Status& why) {
      store_.metrics.shared.publish_failures[static_cast<size_t>(reason)].add();
      store_.later([then = std::move(source.then), why] { then(why); });
    };
    if (!works(source.ns)) {
      refuse(SharedFailure::fenced,
             error(StatusCode::kUnavailable, "the shared tier does not answer"));
    } else if (eraser_.is_erasing({source.ns, header.key})) {
      // The running erase could also remove a copy that is published now.
      refuse(SharedFailure::busy, erased_meanwhile());
    } else {
      const RetentionRecord kept = hints_of(header).kept.value_or(RetentionRecord());
      const SegmentTags tags{*digest_of(source.ns), session_tag_of(kept.session), kept.salt_tag,
                             store_.purges->stamp(source.ns)};
      add_purge_stamp(&header, tags.purge_stamp);
      writer_.add(std::move(source), tags, priority);
    }
  }
  if (priority == SharedPriority::background) writer_.send_background();
}

/// It runs first, because no purge would find a copy without the record.
std::function<Status()> SharedTier::owner_writer(NamespaceId ns) {
  const NamespaceOwner* const owner = store_.purges->owner_of(ns);
  if (owner == nullptr) return [] { return ok_status(); };
  std::shared_ptr<OwnerRecord>& record = owners_[ns];
  if (record == nullptr) record = std::make_shared<OwnerRecord>(*digest_of(ns), *owner);
  return [record, medium = medium_, now = store_.loop->now()] {
    return record->write(medium.get(), now);
  };
}

void SharedTier::file_written(uint64_t bytes) {
  forget_shortage();
  update_gauges();
  wants_space_ = true;
  bytes_since_refresh_ += bytes;
  if (bytes_since_refresh_ < bytes_max_ / kRefreshShare) return;
  bytes_since_refresh_ = 0;
  ++running_refreshes_;
  manifests_.flush(
      [this](const Status&) { reader_.refresh([this](const Status&) { --running_refreshes_; }); });
}

bool SharedTier::may_grow(uint64_t running_bytes) const {
  const bool is_half_full = catalog_.bytes() + running_bytes > bytes_max_ / 2;
  return !is_half_full || (running_refreshes_ == 0 && running_bytes <= bytes_max_ / kRefreshShare);
}

/// Each node that writes also evicts, so the size holds however fast the nodes write.
void SharedTier::manifests_read() {
  update_gauges();
  const bool wants_space = std::exchange(wants_space_, false);
  if (wants_space && catalog_.bytes() > bytes_max_) need_sweep(SweepNeed::over_capacity);
}

bool SharedTier::is_overfull() {
  if (catalog_.bytes() <= bytes_max_ + bytes_max_ / kOverfullShare) return false;
  need_sweep(SweepNeed::over_capacity);
  return true;
}

void SharedTier::refused(SharedShortage shortage) {
  set_shortage(shortage);
  need_sweep(SweepNeed::full);
}

void SharedTier::need_sweep(SweepNeed need) {
  if (on_sweep_need_) on_sweep_need_(need);
}

void SharedTier::set_shortage(SharedShortage now) {
  shortage_ = now;
  store_.metrics.shared.shortage.set(static_cast<uint64_t>(now));
}

uint32_t SharedTier::load_us() const {
  const auto time = std::chrono::duration_cast<microseconds>(reader_.request_time() + load_queue_);
  return static_cast<uint32_t>(std::clamp<int64_t>(time.count(), 1, INT32_MAX));
}

void SharedTier::update_gauges() {
  store_.metrics.capacity_bytes[kShared].set(bytes_max_);
  store_.metrics.used_bytes[kShared].set(catalog_.bytes() + object_files_.bytes());
  store_.metrics.objects[kShared].set(catalog_.objects() + object_files_.objects());
  store_.metrics.shared.manifests.set(reader_.manifest_count());
}
}  // namespace terrace
