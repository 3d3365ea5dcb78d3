#include "base/loop/io_threads.h"

#include <algorithm>
#include <atomic>
#include <list>
#include <string>
#include <system_error>
#include <utility>

#include "base/system/thread_name.h"

namespace terrace {

uint32_t io_threads_for(uint32_t configured, size_t cpus) {
  if (configured == 0)
    configured = cpus < 8 ? 1 : static_cast<uint32_t>(std::min(cpus / 4, size_t{32}));
  return configured == 1 ? 0 : configured;
}

uint32_t client_io_threads_for(uint32_t configured, size_t cpus) {
  return io_threads_for(configured, cpus < 8 ? cpus : std::clamp<size_t>(cpus / 4, 8, 32));
}

StatusOr<std::unique_ptr<IoThreads>> IoThreads::start(size_t count, const Loop::Options& options,
                                                      const Clock* clock) {
  if (count == 0) return std::unique_ptr<IoThreads>();
  std::unique_ptr<IoThreads> started(new IoThreads());
  const std::shared_future<void> released = started->released_.get_future().share();
  for (size_t i = 0; i < count; ++i) {
    TERRACE_ASSIGN_OR_RETURN(std::unique_ptr<Loop> loop, Loop::create(options, clock));
    Loop* const borrowed = loop.get();
    try {
      started->threads_.emplace_back([released, own = std::move(loop)]() mutable {
        name_this_thread("terrace-io");
        own->run();
        released.wait();  // ~IoThreads() may still be waking the loop
        own.reset();
      });
    } catch (const std::system_error& refused) {
      return error(
          StatusCode::kResourceExhausted,
          std::string("an I/O thread: ") + refused.what() +
              "; raise the limit of tasks (ulimit -u, pids.max), or use fewer I/O threads");
    }
    started->loops_.push_back(borrowed);
    started->jobs_.push_back(0);
  }
  return started;
}

struct IoThreads::Job final : HandedTask {
  void run() override;
  Batch* batch = nullptr;
  size_t thread = 0;
  Task work;
  Task ended;
};

/// Owns itself until its jobs have ended.
struct IoThreads::Batch final : HandedTask {
  Batch(IoThreads* its_owner, Loop* its_home) : owner(its_owner), home(its_home) {}
  void run() override {
    const std::unique_ptr<Batch> self(this);
    for (const Job& job : jobs) --owner->jobs_[job.thread];
    for (; !jobs.empty(); jobs.pop_front()) jobs.front().ended();
  }
  IoThreads* const owner;
  Loop* const home;
  std::list<Job> jobs;
  std::atomic<size_t> working{0};
};

void IoThreads::Job::run() {
  work();
  if (Batch* const its = batch; --its->working == 0) its->home->hand(its);
}

void IoThreads::add_job(Batch* batch, Task work, Task ended) {
  const auto fewest = std::min_element(jobs_.begin(), jobs_.end());
  ++*fewest;
  Job& job = batch->jobs.emplace_back();
  job.batch = batch;
  job.thread = static_cast<size_t>(fewest - jobs_.begin());
  job.work = std::move(work);
  job.ended = std::move(ended);
}

void IoThreads::start_batch(Batch* batch) {
  if (open_ == batch) open_ = nullptr;
  batch->working = batch->jobs.size();
  for (Job& job : batch->jobs) loops_[job.thread]->hand(&job);
}

void IoThreads::run(Loop* home, Task work, Task ended) {
  auto* const batch = new Batch(this, home);
  add_job(batch, std::move(work), std::move(ended));
  start_batch(batch);
}

void IoThreads::run_batched(Loop* home, Task work, Task ended) {
  if (open_ == nullptr || open_->jobs.size() == kBatchJobsMax) {
    open_ = new Batch(this, home);
    home->defer([this, batch = open_] { start_batch(batch); });
  }
  add_job(open_, std::move(work), std::move(ended));
}

bool IoThreads::has_room() const {
  return *std::min_element(jobs_.begin(), jobs_.end()) < 2 * kJobsPerThread;
}

IoThreads::~IoThreads() {
  for (Loop* const loop : loops_) loop->stop();
  released_.set_value();
  for (std::thread& thread : threads_) thread.join();
}
}  // namespace terrace
