#include "client/copies/background_copier.h"

#include <condition_variable>
#include <deque>
#include <mutex>
#include <optional>
#include <system_error>
#include <thread>
#include <utility>

#include "base/clock.h"
#include "base/system/thread_name.h"
#include "cluster/recent_map.h"
#include "kernels/mutex.h"

namespace terrace {
namespace {

constexpr size_t kWaitingJobsMax = 1024;
constexpr size_t kWaitingKeysMax = size_t{1} << 18;
/// Lookups that began before a job ended ask for it again.
constexpr Nanos kJobRemembered = seconds(1);
/// A node that refuses copies, for example for a quota, would refuse them with every lookup.
constexpr Nanos kFailedJobRemembered = seconds(10);

/// The last key of a prefix stands for all keys before it.
uint64_t name_of_job(const CopyJob& job) {
  constexpr uint64_t kOdd = 0x9E3779B97F4A7C15u;
  return ((ChunkKeyHash()(job.keys.back()) + static_cast<uint64_t>(job.ns)) * kOdd +
          static_cast<uint64_t>(job.from)) *
             kOdd +
         static_cast<uint64_t>(job.to);
}
}  // namespace

struct BackgroundCopier::State {
  State(Submitter* its_submitter, uint64_t bytes, ClientCounters* its_counters)
      : submitter(its_submitter),
        buffer_bytes(bytes),
        counters(its_counters),
        stopped(bytes == 0) {}

  void run();
  /// Nullopt: the copier stops.
  std::optional<CopyJob> next_job();
  void job_ended(const CopyJob& job, const CopyResult& result);
  CopyJob take_first() TERRACE_REQUIRES(mutex);

  Submitter* const submitter;
  const uint64_t buffer_bytes;
  ClientCounters* const counters;
  const SystemClock clock{};
  std::once_flag joined;

  Mutex mutex;
  std::condition_variable_any changed;
  bool stopped TERRACE_GUARDED_BY(mutex);
  std::deque<CopyJob> waiting TERRACE_GUARDED_BY(mutex);
  size_t waiting_keys TERRACE_GUARDED_BY(mutex) = 0;
  RecentMap<Nanos> refused_until TERRACE_GUARDED_BY(mutex){4 *
                                                           kWaitingJobsMax};  // by name_of_job()
  Copier* copier TERRACE_GUARDED_BY(mutex) = nullptr;                         // the thread owns it
  std::thread thread;
};

CopyJob BackgroundCopier::State::take_first() {
  CopyJob job = std::move(waiting.front());
  waiting.pop_front();
  waiting_keys -= job.keys.size();
  return job;
}

std::optional<CopyJob> BackgroundCopier::State::next_job() {
  const MutexLock lock(&mutex);
  while (!stopped && waiting.empty()) changed.wait(mutex);
  if (!stopped) return take_first();
  copier = nullptr;
  waiting.clear();
  return std::nullopt;
}

void BackgroundCopier::State::job_ended(const CopyJob& job, const CopyResult& result) {
  counters->bytes_copied.add(result.bytes);
  const MutexLock lock(&mutex);
  refused_until.use(name_of_job(job)) =
      clock.now() + (result.status.ok() ? kJobRemembered : kFailedJobRemembered);
  // Each job with a frozen node would hold the thread for a whole deadline.
  for (size_t n = result.failed_node == kAnyNode ? 0 : waiting.size(); n > 0; --n) {
    CopyJob next = take_first();
    if (next.from == result.failed_node || next.to == result.failed_node) {
      refused_until.use(name_of_job(next)) = {};
    } else {
      waiting_keys += next.keys.size();
      waiting.push_back(std::move(next));
    }
  }
}

void BackgroundCopier::State::run() {
  name_this_thread("terrace-copy");
  const StatusOr<std::unique_ptr<Copier>> created = Copier::create(submitter, buffer_bytes);
  {
    const MutexLock lock(&mutex);
    // Without a buffer, for example over RLIMIT_MEMLOCK with RDMA, the client works without copies.
    stopped = stopped || !created.ok();
    if (created.ok()) copier = created->get();
  }
  while (const std::optional<CopyJob> job = next_job()) job_ended(*job, (*created)->copy(*job));
}

BackgroundCopier::BackgroundCopier(Submitter* submitter, uint64_t buffer_bytes,
                                   ClientCounters* counters)
    : state_(std::make_unique<State>(submitter, buffer_bytes, counters)) {}

BackgroundCopier::~BackgroundCopier() {
  close();
}

void BackgroundCopier::add(CopyJob job) {
  if (job.keys.empty() || job.from == job.to) return;
  State& state = *state_;
  const MutexLock lock(&state.mutex);
  const bool full =
      state.waiting.size() >= kWaitingJobsMax || state.waiting_keys >= kWaitingKeysMax;
  if (state.stopped || full) return;
  Nanos& refused_until = state.refused_until.use(name_of_job(job));
  if (state.clock.now() < refused_until) return;
  if (!state.thread.joinable()) {
    try {
      state.thread = std::thread([&state] { state.run(); });
    } catch (const std::system_error&) {
      return;  // the machine refuses a thread; the next job tries again
    }
  }
  refused_until = Nanos::max();
  state.waiting_keys += job.keys.size();
  state.waiting.push_back(std::move(job));
  state.changed.notify_one();
}

void BackgroundCopier::close() {
  State& state = *state_;
  {
    const MutexLock lock(&state.mutex);
    state.stopped = true;
    if (state.copier != nullptr) state.copier->cancel();
    state.changed.notify_one();
  }
  // add() does not touch the thread any more.
  std::call_once(state.joined, [&state] {
    if (state.thread.joinable()) state.thread.join();
  });
}
}  // namespace terrace
