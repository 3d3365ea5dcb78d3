#include "storage/shared/manifest_reader.h"

#include <algorithm>
#include <utility>

#include "storage/shared/segments/manifest_files.h"

namespace terrace {
namespace {
constexpr size_t kCatalogObjectsPerTurn = 2048;  // about 1 ms
constexpr size_t kObjectsOfRemoval = 64;         // assumed, because its record does not say
constexpr size_t kManifestsPerCall = 16;
constexpr int64_t kRequestTimeSamples = 4;  // of the moving average
}  // namespace

ManifestReader::~ManifestReader() {
  parts_.loop->disarm(&next_refresh_);
  parts_.loop->disarm(&next_changes_);
}

void ManifestReader::start() {
  is_stopped_ = false;
  refresh(nullptr);
}

void ManifestReader::stop() {
  is_stopped_ = true;
  parts_.loop->disarm(&next_refresh_);
}

void ManifestReader::refresh(Then then) {
  if (is_stopped_) return;
  if (then) waiting_.push_back(std::move(then));
  is_wanted_again_ = true;
  if (!is_running_) parts_.loop->arm(&next_refresh_, parts_.loop->now());
}

void ManifestReader::apply(const Manifest& changes) {
  // The order of records does not matter, so these need not wait for those of a large manifest.
  for (const auto& [id, record] : changes) changes_.push_front({id, record});
  apply_some();
}

void ManifestReader::add_written(const ManifestName& name, const std::vector<SegmentId>& ids) {
  Known& known = manifests_[name];
  known.ids.insert(known.ids.end(), ids.begin(), ids.end());
  known.listing = listings_;
}

uint64_t ManifestReader::manifest_bytes() const {
  uint64_t bytes = 0;
  for (const auto& [name, known] : manifests_) bytes += name.bytes;
  return bytes;
}

void ManifestReader::begin() {
  is_running_ = true;
  is_wanted_again_ = false;
  served_ = std::exchange(waiting_, {});
  list();
}

/// In the foreground, so that publishes do not delay what lookups know.
void ManifestReader::start_call(SharedCall call) {
  if (is_stopped_) return;
  if (const Status started = parts_.calls->start(std::move(call)); !started.ok()) end(started);
}

void ManifestReader::list() {
  struct Listing {
    std::vector<ManifestName> names;
    Nanos took{0};
  };
  ++listings_;
  const auto listing = std::make_shared<Listing>();
  SharedCall call;
  call.work = [medium = parts_.medium, listing, clock = &parts_.loop->clock()]() -> Status {
    const Nanos began = clock->now();
    TERRACE_ASSIGN_OR_RETURN(listing->names, list_manifests(medium.get()));
    listing->took = clock->now() - began;
    return ok_status();
  };
  call.then = [this, listing](const Status& result) {
    if (!result.ok()) return end(result);
    const int64_t samples = has_read_ ? kRequestTimeSamples : 1;
    request_time_ += (listing->took - request_time_) / samples;
    listed(listing->names);
  };
  start_call(std::move(call));
}

void ManifestReader::listed(const std::vector<ManifestName>& names) {
  unread_.clear();
  for (const ManifestName& name : names) {
    const auto known = manifests_.find(name);
    if (known == manifests_.end()) {
      unread_.push_back(name);
    } else {
      known->second.listing = listings_;
    }
  }
  std::ranges::reverse(unread_);
  was_compacted_ = false;
  round_result_ = ok_status();
  read();
}

void ManifestReader::read() {
  if (unread_.empty()) return end_round();
  std::vector<ManifestName> names;
  for (; !unread_.empty() && names.size() < kManifestsPerCall; unread_.pop_back()) {
    names.push_back(unread_.back());
  }
  const auto manifests = std::make_shared<std::vector<StatusOr<Manifest>>>();
  SharedCall call;
  call.bytes = bytes_of_manifests(names);
  call.work = [medium = parts_.medium, names, manifests] {
    *manifests = read_manifests(medium.get(), names);
    for (const StatusOr<Manifest>& each : *manifests) {
      if (each.status().code() == StatusCode::kDeadlineExceeded) return each.status();
    }
    return ok_status();
  };
  call.then = [this, names, manifests](const Status& result) {
    if (!result.ok()) return end(result);
    for (size_t i = 0; i < names.size(); ++i) take(names[i], (*manifests)[i]);
    apply_some();
    read();
  };
  start_call(std::move(call));
}

void ManifestReader::take(const ManifestName& name, const StatusOr<Manifest>& manifest) {
  const StatusCode code = manifest.status().code();
  if (code == StatusCode::kNotFound) {
    was_compacted_ = true;
    return;
  }
  if (!manifest.ok() && code != StatusCode::kDataLoss) {
    return round_result_.update(manifest.status());
  }
  Known& known = manifests_[name];
  known.listing = listings_;
  if (!manifest.ok()) {
    damage_log_.warning("event=shared_manifest_damaged error=\"{}\"", manifest.status());
    parts_.metrics->manifests_damaged.add();
    return parts_.on_damage();
  }
  for (const auto& [id, record] : *manifest) {
    known.ids.push_back(id);
    changes_.push_back({id, record});
  }
}

/// Records leave the catalog only when all listed manifests are read, because one of those may have
/// replaced their manifest.
void ManifestReader::end_round() {
  if (!round_result_.ok()) return end(round_result_);
  if (was_compacted_) return list();
  for (auto it = manifests_.begin(); it != manifests_.end();) {
    const bool is_gone = it->second.listing < listings_;
    for (size_t i = 0; is_gone && i < it->second.ids.size(); ++i) {
      changes_.push_back({it->second.ids[i], std::nullopt});
    }
    it = is_gone ? manifests_.erase(it) : std::next(it);
  }
  awaits_changes_ = true;
  parts_.loop->arm(&next_changes_, parts_.loop->now());
}

void ManifestReader::apply_some() {
  for (size_t objects = 0; objects < kCatalogObjectsPerTurn && !changes_.empty();) {
    const Change change = std::move(changes_.front());
    changes_.pop_front();
    const bool has_index = change.record && change.record->index != nullptr;
    objects += has_index ? change.record->index->members.size() : kObjectsOfRemoval;
    if (!change.record) {
      parts_.catalog->release(change.id);
    } else if (!parts_.catalog->add(change.id, *change.record)) {
      parts_.metrics->listings_cut_short.add();
    }
  }
  if (!changes_.empty()) return parts_.loop->arm(&next_changes_, parts_.loop->now());
  if (std::exchange(awaits_changes_, false)) end(ok_status());
}

void ManifestReader::end(const Status& result) {
  is_running_ = false;
  if (is_stopped_) return;
  has_read_ |= result.ok();
  (result.ok() ? parts_.metrics->listings : parts_.metrics->listing_failures).add();
  const Nanos pause = is_wanted_again_ ? Nanos(0) : parts_.period;
  parts_.loop->arm(&next_refresh_, parts_.loop->now() + pause);
  if (result.ok()) parts_.on_refresh();
  for (const Then& then : std::exchange(served_, {})) then(result);
}
}  // namespace terrace
