// Streams whose work runs as late as CUDA's rules allow: only when a thread waits for it. So
// streams overtake each other, and a missing wait shows. For one thread at a time.
#pragma once
#include <algorithm>
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <utility>

namespace terrace {

class LateStream : public std::enable_shared_from_this<LateStream> {
 public:
  /// The moment at which so many jobs of a stream have run. Without a stream it has passed.
  struct Moment {
    std::shared_ptr<LateStream> stream;
    uint64_t jobs = 0;
    bool passed() const { return stream == nullptr || stream->ended_ >= jobs; }
    /// Runs the work before it, also on the streams that this one waits for.
    void reach() const {
      while (!passed()) stream->run_next();
    }
  };

  /// Whether a job that is added now could start at once.
  bool idle() const {
    return std::ranges::all_of(jobs_,
                               [](const Job& job) { return !job.work && job.after.passed(); });
  }
  void add(std::function<void()> work) { jobs_.push_back({std::move(work), {}}); }
  /// Later work waits for a moment of another stream.
  void wait_for(Moment after) { jobs_.push_back({nullptr, std::move(after)}); }
  /// The end of the work so far. A shared pointer must own the stream.
  Moment end() { return {shared_from_this(), ended_ + jobs_.size()}; }

 private:
  struct Job {
    std::function<void()> work;
    Moment after;
  };
  void run_next() {
    const Job job = std::move(jobs_.front());
    jobs_.pop_front();
    job.after.reach();
    if (job.work) job.work();
    ++ended_;
  }

  std::deque<Job> jobs_;
  uint64_t ended_ = 0;
};
}  // namespace terrace
