// The event loop of one thread: I/O, timers, and a mailbox for other threads. It uses io_uring, or
// epoll where the kernel refuses io_uring.
//
// Thread-confined: all functions except post(), hand() and stop() belong to the thread that runs
// turn(). The caller owns every IoOp, Timer and Task object and must not move it until it has run.
#pragma once
#include <sys/socket.h>
#include <sys/uio.h>

#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/loop/backend.h"
#include "base/loop/io_op.h"
#include "base/loop/mailbox.h"
#include "base/loop/op.h"
#include "base/status.h"

namespace terrace {

/// A deadline. The caller owns it, and must disarm it before destroying it.
class Timer {
 public:
  explicit Timer(std::function<void()> fired) : fired_(std::move(fired)) {}
  Timer(const Timer&) = delete;
  Timer& operator=(const Timer&) = delete;
  ~Timer();
  bool armed() const { return heap_index_ != kNotArmed; }

 private:
  friend class Loop;
  static constexpr size_t kNotArmed = ~size_t{0};
  std::function<void()> fired_;
  Nanos at_{0};
  size_t heap_index_ = kNotArmed;
};

class Loop {
 public:
  struct Options {
    LoopKind kind = LoopKind::automatic;
    uint32_t ring_entries = 1024;  // power of two; only for io_uring
    uint32_t mailbox_tasks_max = 4096;
    /// run() pins its thread to these CPUs, and the ring's memory is near them. Empty: any CPU.
    std::vector<uint32_t> cpus{};
    /// After a completion, run() polls the kernel for this long before it sleeps. This shortens the
    /// reaction time, but occupies a core.
    Nanos poll_for{0};
  };
  /// kInvalidArgument if this process may use none of the CPUs. kResourceExhausted without free
  /// descriptors. kUnavailable if io_uring was requested and the kernel refuses it; the message
  /// says what to check.
  static StatusOr<std::unique_ptr<Loop>> create(const Options& options, const Clock* clock);
  ~Loop();

  /// Runs turns until stop(). The calling thread becomes the loop thread. A burst of deferred tasks
  /// is spread over several turns, in their order.
  void run();
  /// One turn: submits requests, waits at most `wait_max` (less if a timer or a deferred task is
  /// due), and runs the callbacks. Returns the number of callbacks that ran.
  size_t turn(Nanos wait_max);
  /// Thread-safe.
  void stop();
  /// Thread-safe: runs `task` on the loop thread. kResourceExhausted if the mailbox is full.
  Status post(Task task) { return mailbox_.post(std::move(task)); }
  /// Thread-safe: runs `task` on the loop thread. Takes no lock and cannot fail.
  void hand(HandedTask* task) { mailbox_.hand(task); }

  /// io_uring or epoll.
  LoopKind kind() const { return backend_->kind(); }
  /// Why the loop uses epoll although no option requests it. Empty otherwise.
  const std::string& io_uring_refusal() const { return io_uring_refusal_; }

  const Clock& clock() const { return *clock_; }
  Nanos now() const { return clock_->now(); }

  // I/O.
  void read(int fd, std::span<std::byte> into, uint64_t offset, IoOp* op);
  void write(int fd, std::span<const std::byte> from, uint64_t offset, IoOp* op);
  /// fdatasync.
  void sync_data(int fd, IoOp* op);
  /// One receive or send, which may be short. `message` and what it points to must live until `op`
  /// has run.
  void receive(int fd, msghdr* message, IoOp* op);
  void send(int fd, const msghdr* message, IoOp* op);
  /// As send(), but the kernel does not copy if it can avoid it. `op` runs when the memory is free
  /// again.
  void send_zero_copy(int fd, const msghdr* message, IoOp* op);
  /// Whether send_zero_copy() works: with io_uring, on Linux 6.1 or newer.
  bool has_zero_copy_send() const { return backend_->has_zero_copy_send(); }
  void accept(int fd, IoOp* op);
  /// `address` must live until `op` has run.
  void connect(int fd, const sockaddr* address, socklen_t length, IoOp* op);
  void poll_readable(int fd, IoOp* op);
  /// Requests the kernel to end `op` early. It still completes once, with -ECANCELED or its result.
  void cancel(IoOp* op);
  /// Makes read() and write() of this memory cheaper, as far as the memlock limit and the kernel's
  /// table allow. No effect on memory that is registered. The kernel keeps the current pages: if
  /// the address is mapped again, I/O still uses the old ones.
  void register_memory(std::span<std::byte> memory);
  /// Ends all registrations that overlap `memory`. No running request may use them.
  void unregister_memory(std::span<const std::byte> memory);
  bool registered(std::span<const std::byte> memory) const { return buffer_of(memory) >= 0; }
  size_t registrations() const { return buffers_.size(); }

  /// Arming an armed timer moves its deadline.
  void arm(Timer* timer, Nanos at);
  void disarm(Timer* timer);
  /// Completes `op` with `result` on a later turn. For calls that know the result at once, because
  /// an operation must not complete before the call that starts it has returned. The queue has at
  /// most one entry per operation.
  void defer(Op* op, Status result);
  /// Runs `task` on a later turn, after the tasks that were deferred before it.
  void defer(Task task);

 private:
  Loop(const Options& options, const Clock* clock);
  class Wake;
  void start(const IoRequest& request, IoOp* op);
  int buffer_of(std::span<const std::byte> memory) const;
  size_t run_events(Nanos wait_max);
  size_t run_deferred(size_t tasks_max);
  size_t run_timers();
  void heap_swap(size_t a, size_t b);
  void heap_up(size_t index);
  void heap_down(size_t index);

  const Clock* const clock_;
  const std::vector<uint32_t> cpus_;
  const Nanos poll_for_;
  Nanos last_completion_{0};  // maintained only for polling
  Mailbox mailbox_;
  std::unique_ptr<LoopBackend> backend_;
  std::string io_uring_refusal_;
  std::unique_ptr<Wake> wake_;
  struct Buffer {
    const std::byte* begin;
    int index;
  };
  std::map<const std::byte*, Buffer> buffers_;  // registered ones, by their ends
  std::vector<Timer*> timers_;                  // binary heap by deadline
  struct Deferred {
    Op* op;
    Status result;
    Task task;
  };
  std::deque<Deferred> deferred_;
  std::atomic<bool> stopping_{false};
};
}  // namespace terrace
