#include "transport/shm/shm_copier.h"

#include <algorithm>

#include "base/check.h"
#include "base/system/cpu.h"
#include "transport/frames/transfer_check.h"

namespace terrace {

IoThreads* SecondCopyThread::take(uint64_t bytes, size_t waiting, size_t running,
                                  const Clock* clock) {
  if (!std::exchange(more_waited_, waiting > 0) && running == 0) run_bytes_ = 0;
  // The loop keeps as many copies as the thread has, so that both end at the same time.
  const bool behind = waiting > running && run_bytes_ >= kRunBytesMin;
  run_bytes_ += bytes;
  if (!behind || bytes < kHandOverBytesMin || running >= kRunningMax) return nullptr;
  if (!std::exchange(tried_, true) && count_cpus({}) > 1) {
    StatusOr<std::unique_ptr<IoThreads>> started = IoThreads::start(1, {}, clock);
    if (started.ok()) thread_ = *std::move(started);
  }
  return thread_.get();
}

ShmCopier::~ShmCopier() {
  TERRACE_CHECK(running_.empty());
}

ShmCopy* ShmCopier::prepare(uint64_t tag, uint64_t bytes) {
  next_.tag = tag;
  next_.bytes = bytes;
  next_.from.clear();
  next_.into.clear();
  next_.crc_runs.clear();
  next_.sums.clear();
  next_.files.clear();
  return &next_;
}

bool ShmCopier::has_room() const {
  return io_threads_ == nullptr || running_.size() < io_threads_->jobs_wanted();
}

void ShmCopier::run(ShmCopy* copy) {
  copy_bytes(copy->from, copy->into, copy->crc_runs, &copy->sums);
}

void ShmCopier::hand_over(IoThreads* thread, std::function<void(const ShmCopy&)> ended) {
  const auto copy = running_.insert(running_.end(), std::exchange(next_, {}));
  auto end = [this, copy, ended = std::move(ended)] {
    const ShmCopy complete = std::move(*copy);
    running_.erase(copy);
    ended(complete);
    complete_quiesces();
    progressed_();
  };
  thread->run(
      loop_, [copy] { run(&*copy); }, std::move(end));
}

bool ShmCopier::borrows(std::span<const std::byte> memory) const {
  return std::any_of(running_.begin(), running_.end(), [memory](const ShmCopy& copy) {
    return overlaps(copy.from, memory) || overlaps(copy.into, memory);
  });
}

void ShmCopier::quiesce(uint64_t tag, Op* op) {
  for (ShmCopy& copy : running_) copy.quiesced |= copy.tag == tag;
  quiesces_.emplace_back(tag, op);
  complete_quiesces();
}

void ShmCopier::complete_quiesces() {
  std::erase_if(quiesces_, [this](const std::pair<uint64_t, Op*>& quiesce) {
    const auto has_tag = [&quiesce](const ShmCopy& copy) { return copy.tag == quiesce.first; };
    if (std::any_of(running_.begin(), running_.end(), has_tag)) return false;
    loop_->defer(quiesce.second, ok_status());
    return true;
  });
}
}  // namespace terrace
