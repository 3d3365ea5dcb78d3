#include "storage/dram/slab_worker.h"

#include <future>
#include <utility>

#include "base/clock.h"
#include "base/system/thread_name.h"

namespace terrace {
namespace {
constexpr seconds kRetryAfter{1};
}

void SlabWorker::start(std::vector<Slab> slabs, bool lock, uint32_t threads) {
  threads_ = threads;
  slabs_ = std::move(slabs);
  lock_ = lock;
  thread_ = std::thread([this] { run(); });
}

void SlabWorker::start_without_thread(uint32_t slabs) {
  retention_.free_refused();
  populated_.store(slabs, std::memory_order_release);
}

Status SlabWorker::populate_slab(SlabMemory* memory) {
  TERRACE_RETURN_IF_ERROR(memory->populate(lock_, stop_, &locked_));
  if (const Status& refusal = memory->huge_page_refusal(); !refusal.ok()) {
    refusals_.fetch_add(1, std::memory_order_relaxed);
    small_pages_log_.warning("event=slab_small_pages error=\"{}\" cure=\"see terrace doctor\"",
                             refusal);
  }
  return ok_status();
}

void SlabWorker::stop() {
  {
    const std::lock_guard lock(mutex_);
    stop_.store(true, std::memory_order_relaxed);
  }
  wake_.notify_all();
  if (thread_.joinable()) thread_.join();
}

void SlabWorker::submit(const SlabJob& job) {
  {
    const std::lock_guard lock(mutex_);
    jobs_.push_back(job);
  }
  wake_.notify_one();
}

std::vector<uint32_t> SlabWorker::finished() {
  if (!thread_.joinable()) work_on_jobs(false);
  std::vector<uint32_t> out;
  const std::lock_guard lock(mutex_);
  out.swap(finished_);
  return out;
}

void SlabWorker::run() {
  name_this_thread("dram-memory");
  retention_.free_refused();  // first: the machine may not have the memory twice
  populate_all();
  if (!stop_.load(std::memory_order_relaxed)) work_on_jobs(true);
}

void SlabWorker::populate_all() {
  const auto populate = [this](uint32_t i) { return populate_slab(slabs_[i].memory); };
  // Without a thread for it, a slab is populated here, when its result is needed.
  const auto launch =
      threads_ > 1 ? std::launch::async | std::launch::deferred : std::launch::deferred;
  std::deque<std::future<Status>> running;
  for (uint32_t i = 0, next = 0; i < slabs_.size(); ++i, running.pop_front()) {
    while (next < slabs_.size() && running.size() < threads_)
      running.push_back(std::async(launch, populate, next++));
    // A slab that cannot be populated is used all the same, because later slabs of its tenant
    // follow it. The kernel then gives it page by page what the machine has.
    const Status there = running.front().get();
    if (!there.ok()) {
      failures_.fetch_add(1, std::memory_order_relaxed);
      populate_log_.error("event=slab_not_populated slab={} error=\"{}\": lower dram_bytes",
                          slabs_[i].index, there);
    }
    if (stop_.load(std::memory_order_relaxed)) return;
    populated_.store(i + 1, std::memory_order_release);
  }
}

/// With `wait`, until stop(); else until there are no jobs, or one has to be tried again.
void SlabWorker::work_on_jobs(bool wait) {
  std::unique_lock guard(mutex_);
  while (!stop_.load(std::memory_order_relaxed)) {
    if (jobs_.empty()) {
      if (!wait) return;
      wake_.wait(guard, [this] { return stop_.load() || !jobs_.empty(); });
      continue;
    }
    const SlabJob job = jobs_.front();
    guard.unlock();
    const bool done = work_on(job, wait);
    guard.lock();
    if (!done && !wait) return;
    jobs_.pop_front();
    if (done) {
      finished_.push_back(job.slab);
      continue;
    }
    jobs_.push_back(job);  // behind the others, which may free memory
    wake_.wait_for(guard, kRetryAfter, [this] { return stop_.load(); });
  }
}

/// False if the job must be tried again.
bool SlabWorker::work_on(const SlabJob& job, bool populate) {
  SlabMemory& memory = *job.memory;
  if (job.work != SlabJob::Work::add) retention_.forget(memory);
  if (job.work == SlabJob::Work::remove) {
    memory.drop(&locked_);
    return true;
  }
  Status there = memory.map(retention_.owner(), job.epoch);
  if (there.ok() && populate) {
    there = populate_slab(&memory);
    if (!there.ok()) memory.drop(&locked_);
  }
  if (!there.ok()) {
    failures_.fetch_add(1, std::memory_order_relaxed);
    replace_log_.warning("event=slab_not_replaced slab={} error=\"{}\"", job.slab, there);
    return job.work == SlabJob::Work::add;
  }
  replace_log_.over();
  retention_.offer(job.slab, memory);
  return true;
}
}  // namespace terrace
