#include "base/loop/io_threads.h"

#include <algorithm>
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

/// Owns itself from run() until it has ended.
struct IoThreads::Job {
  void work_there() {
    work();
    home->hand(&back);
  }
  void end_at_home() {
    const std::unique_ptr<Job> self(this);
    --*jobs_of_thread;
    ended();
  }
  Loop* home;
  uint32_t* jobs_of_thread;
  Task work;
  Task ended;
  HandedMethod<Job, &Job::work_there> there{this};
  HandedMethod<Job, &Job::end_at_home> back{this};
};

void IoThreads::run(Loop* home, Task work, Task ended) {
  const auto fewest = std::min_element(jobs_.begin(), jobs_.end());
  ++*fewest;
  Job* const job = new Job{home, &*fewest, std::move(work), std::move(ended)};
  loops_[static_cast<size_t>(fewest - jobs_.begin())]->hand(&job->there);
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
