#include "base/loop/loop.h"

#include <sched.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <utility>

#include "base/check.h"
#include "base/system/cpu.h"

namespace terrace {

namespace {

/// Of run(). A burst of tasks then delays I/O and timers by a few milliseconds at most.
constexpr size_t kDeferredPerTurnMax = 64;

/// Requests a short scheduler time slice, so that the thread runs sooner on a shared core. Needs
/// Linux 6.12; older kernels ignore it.
void ask_for_short_slices() {
  struct Attributes {
    uint32_t size = 0, policy = 0;
    uint64_t flags = 0;
    int32_t nice = 0;
    uint32_t priority = 0;
    uint64_t runtime_ns = 0, deadline = 0, period = 0;
  } attributes;
  attributes.size = sizeof(attributes);
  attributes.nice = ::getpriority(PRIO_PROCESS, 0);
  attributes.runtime_ns = 100'000;
  ::syscall(SYS_sched_setattr, 0, &attributes, 0);
}
}  // namespace

IoOp::~IoOp() {
  TERRACE_CHECK(!in_flight_);  // else the kernel still uses this address
}
Timer::~Timer() {
  TERRACE_CHECK(!armed());
}

/// Always waits for the mailbox's eventfd, so that a post ends a waiting turn. io_uring reads it in
/// the same request, which saves a system call.
class Loop::Wake final : public IoOp {
 public:
  explicit Wake(Loop* loop) : loop_(loop), reads_(loop->kind() == LoopKind::io_uring) {}
  void arm() {
    const int event = loop_->mailbox_.event_fd();
    if (reads_) return loop_->read(event, count_, 0, this);
    loop_->poll_readable(event, this);
  }
  void io_done(int32_t result) override {
    if (!reads_) loop_->mailbox_.clear_event();
    if (result < 0) reads_ = false;  // older kernels do not wait for a non-blocking descriptor
    if (!closing) arm();
  }
  bool closing = false;

 private:
  Loop* const loop_;
  bool reads_;
  std::array<std::byte, sizeof(uint64_t)> count_{};
};

StatusOr<std::unique_ptr<Loop>> Loop::create(const Options& options, const Clock* clock) {
  auto loop = std::unique_ptr<Loop>(new Loop(options, clock));
  if (loop->mailbox_.event_fd() < 0) return no_descriptor_left();
  TERRACE_ASSIGN_OR_RETURN(OpenedBackend opened, open_backend(options.kind, options.ring_entries,
                                                              options.cpus, loop.get()));
  loop->backend_ = std::move(opened.backend);
  loop->io_uring_refusal_ = std::move(opened.io_uring_refusal);
  loop->wake_ = std::make_unique<Wake>(loop.get());
  loop->wake_->arm();
  return loop;
}

Loop::Loop(const Options& options, const Clock* clock)
    : clock_(clock),
      cpus_(options.cpus),
      poll_for_(options.poll_for),
      mailbox_(options.mailbox_tasks_max) {}

Loop::~Loop() {
  if (wake_ == nullptr) return;  // create() failed
  wake_->closing = true;
  cancel(wake_.get());
  while (wake_->in_flight()) turn(milliseconds(10));
  turn(Nanos(0));  // reaps the completion of the cancel request
  TERRACE_CHECK(timers_.empty());
}

void Loop::run() {
  ask_for_short_slices();
  // create() has checked the CPUs. If one was removed since, the thread keeps its old CPUs.
  if (!cpus_.empty()) (void)pin_this_thread(cpus_);
  while (!stopping_.load(std::memory_order_acquire)) {
    const bool polling = poll_for_ > Nanos(0) && now() - last_completion_ < poll_for_;
    if (mailbox_.run() > 0 && poll_for_ > Nanos(0)) last_completion_ = now();
    run_deferred(kDeferredPerTurnMax);
    // One system call sends what the tasks have queued, and sleeps.
    run_events(polling ? Nanos(0) : seconds(1));
  }
}

void Loop::stop() {
  stopping_.store(true, std::memory_order_release);
  mailbox_.wake();
}

size_t Loop::turn(Nanos wait_max) {
  size_t ran = wake_->closing ? 0 : mailbox_.run();
  ran += run_deferred(deferred_.size());
  // The caller may wait for what these tasks did.
  return ran + run_events(ran > 0 ? Nanos(0) : wait_max);
}

/// Waits for events, and runs their callbacks and the timers that are due.
size_t Loop::run_events(Nanos wait_max) {
  if (!deferred_.empty()) wait_max = Nanos(0);
  if (!timers_.empty()) {
    wait_max = std::clamp(timers_.front()->at_ - clock_->now(), Nanos(0), wait_max);
  }
  const bool sleeps = wait_max > Nanos(0) && mailbox_.begin_sleep();
  backend_->wait(sleeps ? wait_max : Nanos(0));
  if (sleeps) mailbox_.end_sleep();
  const size_t completed = backend_->run_completed();
  if (completed > 0 && poll_for_ > Nanos(0)) last_completion_ = now();
  return completed + run_timers();
}

/// The tasks that these tasks defer wait for the next turn.
size_t Loop::run_deferred(size_t tasks_max) {
  const size_t due = std::min(deferred_.size(), tasks_max);
  size_t ran = 0;
  for (; ran < due && !deferred_.empty(); ++ran) {
    Deferred item = std::move(deferred_.front());
    deferred_.pop_front();
    if (item.op != nullptr) item.op->done(std::move(item.result));
    if (item.task) item.task();
  }
  return ran;
}

size_t Loop::run_timers() {
  size_t ran = 0;
  const Nanos now = clock_->now();
  // Bounded: a timer that re-arms itself in the past fires again on the next turn.
  for (size_t left = timers_.size(); left > 0 && !timers_.empty(); --left) {
    Timer* timer = timers_.front();
    if (timer->at_ > now) break;
    disarm(timer);
    timer->fired_();
    ++ran;
  }
  return ran;
}

void Loop::defer(Op* op, Status result) {
  deferred_.push_back({op, std::move(result), nullptr});
}
void Loop::defer(Task task) {
  deferred_.push_back({nullptr, ok_status(), std::move(task)});
}

void Loop::start(const IoRequest& request, IoOp* op) {
  TERRACE_CHECK(!op->in_flight_);
  op->request_ = request;
  op->in_flight_ = true;
  op->zero_copy_copied_ = false;
  backend_->start(op);
}

void Loop::read(int fd, std::span<std::byte> into, uint64_t offset, IoOp* op) {
  start({.kind = RequestKind::read,
         .fd = fd,
         .buffer_index = buffer_of(into),
         .bytes = static_cast<uint32_t>(into.size()),
         .memory = into.data(),
         .offset = offset},
        op);
}

void Loop::write(int fd, std::span<const std::byte> from, uint64_t offset, IoOp* op) {
  start({.kind = RequestKind::write,
         .fd = fd,
         .buffer_index = buffer_of(from),
         .bytes = static_cast<uint32_t>(from.size()),
         .memory = const_cast<std::byte*>(from.data()),  // never written to
         .offset = offset},
        op);
}

void Loop::sync_data(int fd, IoOp* op) {
  start({.kind = RequestKind::sync_data, .fd = fd}, op);
}

void Loop::receive(int fd, msghdr* message, IoOp* op) {
  start({.kind = RequestKind::receive, .fd = fd, .memory = message}, op);
}

void Loop::send(int fd, const msghdr* message, IoOp* op) {
  start({.kind = RequestKind::send, .fd = fd, .memory = const_cast<msghdr*>(message)}, op);
}

void Loop::send_zero_copy(int fd, const msghdr* message, IoOp* op) {
  TERRACE_CHECK(has_zero_copy_send());
  start({.kind = RequestKind::send_zero_copy, .fd = fd, .memory = const_cast<msghdr*>(message)},
        op);
}

void Loop::accept(int fd, IoOp* op) {
  start({.kind = RequestKind::accept, .fd = fd}, op);
}

void Loop::connect(int fd, const sockaddr* address, socklen_t length, IoOp* op) {
  start({.kind = RequestKind::connect,
         .fd = fd,
         .bytes = length,
         .memory = const_cast<sockaddr*>(address)},
        op);
}

void Loop::poll_readable(int fd, IoOp* op) {
  start({.kind = RequestKind::poll_readable, .fd = fd}, op);
}

void Loop::cancel(IoOp* op) {
  if (op->in_flight_) backend_->cancel(op);
}

void Loop::register_memory(std::span<std::byte> memory) {
  constexpr size_t kBufferBytesMax = size_t{1} << 30;  // the kernel's limit
  while (!memory.empty()) {
    const std::span<std::byte> piece = memory.first(std::min(memory.size(), kBufferBytesMax));
    memory = memory.subspan(piece.size());
    const auto next = buffers_.upper_bound(piece.data());
    if (next != buffers_.end() && next->second.begin < memory.data()) continue;
    const StatusOr<int> index = backend_->register_buffer(piece);
    if (!index.ok()) return;
    buffers_[memory.data()] = {piece.data(), *index};
  }
}

void Loop::unregister_memory(std::span<const std::byte> memory) {
  auto next = buffers_.upper_bound(memory.data());
  while (next != buffers_.end() && next->second.begin < memory.data() + memory.size()) {
    backend_->unregister_buffer(next->second.index);
    next = buffers_.erase(next);
  }
}

/// -1: no registered buffer contains the memory.
int Loop::buffer_of(std::span<const std::byte> memory) const {
  const auto next = buffers_.lower_bound(memory.data() + memory.size());
  return next != buffers_.end() && next->second.begin <= memory.data() ? next->second.index : -1;
}

void Loop::arm(Timer* timer, Nanos at) {
  disarm(timer);
  timer->at_ = at;
  timer->heap_index_ = timers_.size();
  timers_.push_back(timer);
  heap_up(timer->heap_index_);
}

void Loop::disarm(Timer* timer) {
  if (!timer->armed()) return;
  const size_t hole = timer->heap_index_;
  heap_swap(hole, timers_.size() - 1);
  timers_.pop_back();
  timer->heap_index_ = Timer::kNotArmed;
  if (hole < timers_.size()) {
    heap_up(hole);
    heap_down(hole);
  }
}

void Loop::heap_swap(size_t a, size_t b) {
  std::swap(timers_[a], timers_[b]);
  timers_[a]->heap_index_ = a;
  timers_[b]->heap_index_ = b;
}

void Loop::heap_up(size_t index) {
  while (index > 0) {
    const size_t parent = (index - 1) / 2;
    if (timers_[parent]->at_ <= timers_[index]->at_) return;
    heap_swap(parent, index);
    index = parent;
  }
}

void Loop::heap_down(size_t index) {
  while (true) {
    size_t least = index;
    for (size_t child = 2 * index + 1; child <= 2 * index + 2 && child < timers_.size(); ++child) {
      if (timers_[child]->at_ < timers_[least]->at_) least = child;
    }
    if (least == index) return;
    heap_swap(index, least);
    index = least;
  }
}
}  // namespace terrace
