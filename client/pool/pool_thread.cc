#include "client/pool/pool_thread.h"

#include <utility>

#include "base/system/thread_name.h"

namespace terrace {

PoolThread::~PoolThread() {
  {
    const MutexLock lock(&mutex_);
    stopping_ = true;
    changed_.notify_one();
  }
  thread_.join();
}

void PoolThread::post(std::function<void()> task) {
  const MutexLock lock(&mutex_);
  tasks_.push_back(std::move(task));
  changed_.notify_one();
}

void PoolThread::run() {
  name_this_thread("terrace-pool");
  const SystemClock clock;
  const auto until_timed = [&] { return timed_.begin()->first - clock.now(); };
  while (true) {
    std::function<void()> task;
    {
      const MutexLock lock(&mutex_);
      while (tasks_.empty() && !stopping_ && (timed_.empty() || until_timed() > Nanos(0))) {
        timed_.empty() ? changed_.wait(mutex_) : (void)changed_.wait_for(mutex_, until_timed());
      }
      if (!stopping_ && !timed_.empty() && until_timed() <= Nanos(0)) {
        tasks_.push_back(std::move(timed_.extract(timed_.begin()).mapped()));
      }
      if (tasks_.empty()) return;
      task = std::move(tasks_.front());
      tasks_.pop_front();
    }
    task();
  }
}

OpId PoolThread::request(const std::function<StatusOr<OpId>(const OpOptions&)>& submit, Done done) {
  OpOptions options;
  options.user_tag = next_tag_++;
  options.observer = this;
  requests_[options.user_tag] = std::move(done);
  const StatusOr<OpId> op = submit(options);
  if (op.ok()) return *op;
  Completion refused;
  refused.user_tag = options.user_tag;
  refused.status = op.status();
  completed(std::move(refused));
  return {};
}

void PoolThread::completed(Completion completion) {
  post([this, completion = std::move(completion)]() mutable {
    const auto request = requests_.extract(completion.user_tag);
    request.mapped()(std::move(completion));
  });
}
}  // namespace terrace
