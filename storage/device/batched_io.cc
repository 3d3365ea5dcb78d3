#include "storage/device/batched_io.h"

#include <fcntl.h>

#include <algorithm>
#include <cerrno>
#include <deque>
#include <utility>

namespace terrace {
namespace {

/// One for each batch in flight. The device's limits allow fewer batches by default.
constexpr size_t kBatchThreadsMax = 96;

struct BatchedRequest final : IoOp {
  void io_done(int32_t its) override { result = its; }
  RequestKind kind = RequestKind::read;
  std::span<std::byte> memory;
  uint64_t offset = 0;
  IoOp* op = nullptr;
  int32_t result = -EAGAIN;
};

/// Null: the system refuses a loop now.
Loop* loop_of_this_thread(LoopKind kind) {
  thread_local const SystemClock clock;
  thread_local std::unique_ptr<Loop> loop;
  if (loop == nullptr) {
    StatusOr<std::unique_ptr<Loop>> made = Loop::create({.kind = kind, .ring_entries = 64}, &clock);
    if (made.ok()) loop = *std::move(made);
  }
  return loop.get();
}
}  // namespace

struct BatchedIo::Batch {
  /// Blocks. All requests are in flight at once.
  void run(Loop* loop, const Fd& file) {
    if (loop == nullptr || !file) return;
    for (BatchedRequest& each : requests) {
      each.kind == RequestKind::read ? loop->read(file.get(), each.memory, each.offset, &each)
                                     : loop->write(file.get(), each.memory, each.offset, &each);
    }
    while (std::ranges::any_of(requests, &BatchedRequest::in_flight)) loop->turn(seconds(1));
  }
  std::deque<BatchedRequest> requests;
};

BatchedIo::BatchedIo(Loop* loop, int fd, Nanos patience)
    : loop_(loop),
      patience_(patience),
      file_(std::make_shared<Fd>(::fcntl(fd, F_DUPFD_CLOEXEC, 0))),
      workers_(loop, kBatchThreadsMax, "terrace-io") {}

BatchedIo::~BatchedIo() {
  loop_->disarm(&submit_);
  if (!workers_.idle()) workers_.give_up();
}

void BatchedIo::start(RequestKind kind, std::span<std::byte> memory, uint64_t offset, IoOp* op) {
  if (open_ == nullptr) {
    open_ = std::make_shared<Batch>();
    loop_->arm(&submit_, loop_->now() + (workers_.idle() ? Nanos(0) : patience_));
  }
  BatchedRequest& request = open_->requests.emplace_back();
  request.kind = kind;
  request.memory = memory;
  request.offset = offset;
  request.op = op;
}

void BatchedIo::submit() {
  const std::shared_ptr<Batch> batch = std::exchange(open_, nullptr);
  workers_.add(
      [batch, file = file_, kind = loop_->kind()] { batch->run(loop_of_this_thread(kind), *file); },
      [this, batch](const Status&) {
        if (open_ != nullptr) loop_->arm(&submit_, loop_->now());
        for (const BatchedRequest& each : batch->requests) each.op->io_done(each.result);
      });
}
}  // namespace terrace
