#include "storage/placement/first_use_verifier.h"

#include <algorithm>
#include <utility>

#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"

namespace terrace {

struct FirstUseVerifier::Job {
  uint32_t id = 0;
  bool urgent = false;
  std::shared_ptr<ArenaSpace> space;
  std::unique_ptr<ArenaCheck> check;  // null before the first step
  std::vector<Then> thens;
};

void FirstUseVerifier::verify(uint32_t id, bool urgent, Then then) {
  std::shared_ptr<Job>& job = jobs_[id];
  if (job == nullptr) {
    job = std::make_shared<Job>();
    job->id = id;
    job->urgent = urgent;
    job->space = store_.dram_copy(id);
    store_.catalog->pin(id);
    (urgent ? urgent_ : background_).push_back(job);
  } else if (urgent && !job->urgent) {
    job->urgent = true;
    std::erase(background_, job);
    urgent_.push_back(job);
  }
  job->thens.push_back(std::move(then));
  if (std::exchange(stepping_, true)) return;
  store_.later([this] { step(); });
}

/// Checks 1 MiB of the first object in the queue. The object then moves to the end of the queue, so
/// that a small object does not wait for a large one.
void FirstUseVerifier::step() {
  stepping_ = false;
  Line& line = urgent_.empty() ? background_ : urgent_;
  const std::shared_ptr<Job> job = line.front();
  line.pop_front();
  const Status result = check(job.get());
  if (result.ok() && !job->check->over()) {
    line.push_back(job);
  } else {
    end(job, result);
  }
  if (urgent_.empty() && background_.empty()) return;
  if (std::exchange(stepping_, true)) return;
  store_.later([this] { step(); });
}

Status FirstUseVerifier::check(Job* job) {
  if (job->check == nullptr) {
    StatusOr<ObjectHeader> header = read_arena_header(*job->space, store_.index[job->id]);
    if (!header.ok()) {
      store_.metrics.header_failures.add();
      return header.status();
    }
    job->check = std::make_unique<ArenaCheck>(std::move(*header), job->space);
  }
  Status result = job->check->step(ArenaCheck::kStepBytes, &store_.metrics.bytes_verified);
  if (!result.ok()) store_.metrics.crc_failures_dram.add();
  return result;
}

void FirstUseVerifier::looked_at(uint32_t id, bool good) {
  ArenaSpace& space = *store_.dram_copy(id);
  if (space.verified()) return;
  if (!good) return store_.metrics.warm_failed_objects.add();
  space.set_verified();
  store_.metrics.warm_verified_objects.add();
  store_.metrics.warm_verified_bytes.add(store_.index[id].logical_bytes);
}

void FirstUseVerifier::end(const std::shared_ptr<Job>& job, const Status& result) {
  jobs_.erase(job->id);
  const bool still = store_.dram_copy(job->id) == job->space;  // else it was quarantined meanwhile
  if (still) looked_at(job->id, result.ok());
  if (still && !result.ok()) store_.catalog->quarantine(job->id, Tier::dram);
  const Status said = still ? result : error(StatusCode::kDataLoss, "the object was quarantined");
  for (const Then& then : job->thens) then(said);
  store_.catalog->unpin(job->id);
}
}  // namespace terrace
