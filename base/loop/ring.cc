#include "base/loop/ring.h"

#include <poll.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cerrno>
#include <string>
#include <thread>

#include "base/check.h"

// The headers of Debian 12 are older than the supported kernels. The numbers are kernel ABI.
#ifndef IORING_SEND_ZC_REPORT_USAGE
#define IORING_SEND_ZC_REPORT_USAGE (1U << 3)
#define IORING_NOTIF_USAGE_ZC_COPIED (1U << 31)
#endif

namespace terrace {
namespace {

constexpr unsigned kBuffersMax = 16384;  // the kernel's limit
constexpr uint64_t kNobody = 0;          // user_data of requests whose result is ignored

/// Debian 12's liburing declares io_uring_enable_rings but does not export it.
void enable(const io_uring& ring) {
  const long rc =
      ::syscall(__NR_io_uring_register, ring.ring_fd, IORING_REGISTER_ENABLE_RINGS, nullptr, 0);
  TERRACE_CHECK(rc == 0);
}

/// Whether the kernel may accept the same requests later. Any other error is a bug of this class.
bool passes(int error) {
  return error == -EINTR || error == -EAGAIN || error == -EBUSY;
}

__kernel_timespec to_timespec(Nanos wait) {
  const auto whole = std::chrono::duration_cast<std::chrono::seconds>(wait);
  return {.tv_sec = whole.count(), .tv_nsec = (wait - whole).count()};
}

Status refusal(int error_number, const char* call) {
  if (error_number == EMFILE || error_number == ENFILE) return no_descriptor_left();
  return error(StatusCode::kUnavailable,
               errno_status(error_number, call).message() +
                   "; check seccomp, kernel.io_uring_disabled and RLIMIT_MEMLOCK");
}

void prepare(const IoRequest& request, io_uring_sqe* sqe) {
  const auto& [kind, fd, buffer, bytes, memory, offset] = request;
  switch (kind) {
    case RequestKind::read:
      if (buffer < 0) return io_uring_prep_read(sqe, fd, memory, bytes, offset);
      return io_uring_prep_read_fixed(sqe, fd, memory, bytes, offset, buffer);
    case RequestKind::write:
      if (buffer < 0) return io_uring_prep_write(sqe, fd, memory, bytes, offset);
      return io_uring_prep_write_fixed(sqe, fd, memory, bytes, offset, buffer);
    case RequestKind::sync_data:
      return io_uring_prep_fsync(sqe, fd, IORING_FSYNC_DATASYNC);
    case RequestKind::receive:
      return io_uring_prep_recvmsg(sqe, fd, static_cast<msghdr*>(memory), 0);
    case RequestKind::send:
      return io_uring_prep_sendmsg(sqe, fd, static_cast<msghdr*>(memory), MSG_NOSIGNAL);
    case RequestKind::send_zero_copy:
      io_uring_prep_sendmsg_zc(sqe, fd, static_cast<msghdr*>(memory), MSG_NOSIGNAL);
      sqe->ioprio = static_cast<uint16_t>(sqe->ioprio | IORING_SEND_ZC_REPORT_USAGE);
      return;
    case RequestKind::accept:
      return io_uring_prep_accept(sqe, fd, nullptr, nullptr, SOCK_CLOEXEC | SOCK_NONBLOCK);
    case RequestKind::connect:
      return io_uring_prep_connect(sqe, fd, static_cast<const sockaddr*>(memory), bytes);
    case RequestKind::poll_readable:
      return io_uring_prep_poll_add(sqe, fd, POLLIN);
  }
}
}  // namespace

StatusOr<std::unique_ptr<Ring>> Ring::open(uint32_t entries) {
  auto ring = std::unique_ptr<Ring>(new Ring);
  // One thread submits, and completions are delivered when that thread requests them; this saves
  // interrupts. The ring is created disabled, because another thread may run the loop than the one
  // that created it.
  const unsigned wanted = IORING_SETUP_SINGLE_ISSUER | IORING_SETUP_DEFER_TASKRUN |
                          IORING_SETUP_R_DISABLED | IORING_SETUP_CLAMP;
  ring->enabled_ = false;
  int rc = io_uring_queue_init(entries, &ring->ring_, wanted);
  if (rc == -EINVAL) {
    ring->enabled_ = true;
    rc = io_uring_queue_init(entries, &ring->ring_, IORING_SETUP_CLAMP);
  }
  if (rc < 0) return refusal(-rc, "io_uring_queue_init");
  ring->open_ = true;
  TERRACE_RETURN_IF_ERROR(ring->check_calls());
  return ring;
}

/// A seccomp filter may allow io_uring_setup and refuse the other two calls.
Status Ring::check_calls() {
  io_uring_probe* const probe = io_uring_get_probe_ring(&ring_);
  if (probe == nullptr) return refusal(EPERM, "io_uring_register");
  has_zero_copy_ = io_uring_opcode_supported(probe, IORING_OP_SENDMSG_ZC) != 0;
  io_uring_free_probe(probe);
  const long entered = ::syscall(__NR_io_uring_enter, ring_.ring_fd, 0, 0, 0, nullptr, 0);
  // A ring that is not enabled yet answers EBADFD.
  if (entered < 0 && errno != EBADFD) return refusal(errno, "io_uring_enter");
  return ok_status();
}

Ring::~Ring() {
  TERRACE_CHECK(in_flight_ == 0);  // the owners have drained their operations
  if (open_) io_uring_queue_exit(&ring_);
}

void Ring::start(IoOp* op) {
  io_uring_sqe* const sqe = next();
  prepare(request_of(op), sqe);
  io_uring_sqe_set_data(sqe, op);
  ++in_flight_;
}

/// Never null: if the queue is full, this function first submits it, and retries while the kernel
/// has no memory.
io_uring_sqe* Ring::next() {
  io_uring_sqe* sqe = io_uring_get_sqe(&ring_);
  while (sqe == nullptr) {
    submit_full_queue();
    sqe = io_uring_get_sqe(&ring_);
  }
  return sqe;
}

/// The kernel accepts no requests while it has no memory for them (EAGAIN) or for completions that
/// the ring cannot hold (EBUSY). In that case this function takes completions out of the ring and
/// stores them for the next turn, because an operation must not end inside the call that starts
/// another one.
void Ring::submit_full_queue() {
  if (!enabled_) {
    enable(ring_);
    enabled_ = true;
  }
  const int rc = io_uring_submit(&ring_);
  TERRACE_CHECK(rc >= 0 || passes(rc));
  if (rc > 0) return;
  io_uring_get_events(&ring_);
  for (Result result; take_result(&result);) early_.push_back(result);
  std::this_thread::yield();
}

void Ring::cancel(IoOp* op) {
  io_uring_sqe* sqe = next();
  io_uring_prep_cancel(sqe, op, 0);
  io_uring_sqe_set_data64(sqe, kNobody);
  ++in_flight_;
}

StatusOr<int> Ring::register_buffer(std::span<std::byte> memory) {
  if (buffers_ < 0) {
    const int rc = io_uring_register_buffers_sparse(&ring_, kBuffersMax);
    if (rc < 0) return errno_status(-rc, "io_uring_register_buffers_sparse");
    buffers_ = 0;
  }
  if (buffers_free_.empty() && buffers_ == static_cast<int>(kBuffersMax)) {
    return error(StatusCode::kResourceExhausted,
                 std::to_string(kBuffersMax) + " buffers are registered, the limit");
  }
  const int slot = buffers_free_.empty() ? buffers_ : buffers_free_.back();
  const iovec buffer{memory.data(), memory.size()};
  const int rc = io_uring_register_buffers_update_tag(&ring_, static_cast<unsigned>(slot), &buffer,
                                                      nullptr, 1);
  if (rc == 1) {
    if (buffers_free_.empty()) {
      ++buffers_;
    } else {
      buffers_free_.pop_back();
    }
    return slot;
  }
  return errno_status(rc < 0 ? -rc : EIO, "registering " + std::to_string(memory.size()) +
                                              " bytes with io_uring (RLIMIT_MEMLOCK)");
}

void Ring::unregister_buffer(int index) {
  const iovec nothing{nullptr, 0};
  const int rc = io_uring_register_buffers_update_tag(&ring_, static_cast<unsigned>(index),
                                                      &nothing, nullptr, 1);
  // The kernel may have no memory for the change. Then the slot still refers to the old pages, so
  // it is not used again: I/O through it would use those pages, and not the memory that is mapped
  // now.
  if (rc == 1) buffers_free_.push_back(index);
}

void Ring::wait(Nanos wait_max) {
  if (!enabled_) {
    enable(ring_);
    enabled_ = true;
  }
  int rc = 0;
  if (wait_max.count() > 0 && early_.empty()) {
    __kernel_timespec time = to_timespec(wait_max);
    io_uring_cqe* first = nullptr;
    rc = io_uring_submit_and_wait_timeout(&ring_, &first, 1, &time, nullptr);
  } else {
    // With deferred task running, the kernel produces completions only when they are requested.
    rc = io_uring_submit_and_get_events(&ring_);
  }
  TERRACE_CHECK(rc >= 0 || rc == -ETIME || passes(rc));
}

size_t Ring::run_completed() {
  constexpr unsigned kBatch = 256;  // limits the length of a turn
  size_t ran = 0;
  Result result;
  while (ran < kBatch) {
    if (!early_.empty()) {
      result = early_.front();
      early_.pop_front();
    } else if (!take_result(&result)) {
      break;
    }
    if (result.user_data == kNobody) {
      --in_flight_;
      continue;
    }
    ++ran;
    take(result);
  }
  return ran;
}

/// False if the ring holds no completion.
bool Ring::take_result(Result* out) {
  io_uring_cqe* cqe = nullptr;
  if (io_uring_peek_cqe(&ring_, &cqe) != 0) return false;
  *out = {cqe->user_data, cqe->res, cqe->flags};
  io_uring_cqe_seen(&ring_, cqe);
  return true;
}

void Ring::take(const Result& result) {
  // The kernel returns the address as a number. NOLINTNEXTLINE(performance-no-int-to-ptr)
  IoOp* const op = reinterpret_cast<IoOp*>(result.user_data);
  if ((result.flags & IORING_CQE_F_NOTIF) != 0) {  // the second half of a zero-copy send
    --in_flight_;
    const auto usage = static_cast<uint32_t>(result.value);
    complete_zero_copy(op, (usage & IORING_NOTIF_USAGE_ZC_COPIED) != 0);
  } else if ((result.flags & IORING_CQE_F_MORE) != 0) {  // a notification will follow
    store_result(op, result.value);
  } else {
    --in_flight_;
    complete(op, result.value);
  }
}
}  // namespace terrace
