#include "storage/device/disk_device.h"

#include <algorithm>
#include <atomic>
#include <cerrno>
#include <future>
#include <string>
#include <utility>

#include "base/check.h"
#include "base/limits.h"

namespace terrace {
namespace {

constexpr uint64_t kRequestBytesMax = kGiB;  // per request to the kernel
constexpr uint32_t kRetriesMax = 8;          // of a request that a busy kernel rejected
constexpr Nanos kUnblockPeriod = microseconds(500);
constexpr int kTrialTimeouts = 2;  // timeouts between two trial requests to a hung device

/// `what` names the request.
Status media_status(int error_number, const std::string& what) {
  switch (error_number) {
    case ENODATA:    // a critical medium error
    case EILSEQ:     // the device's own checksum
    case EREMOTEIO:  // a critical target error
      return error(StatusCode::kDataLoss, errno_status(error_number, what).message());
    case ECANCELED:
    case EAGAIN:
    case EINTR:
    case ENOTCONN:
    case ESHUTDOWN:
    case EBADF:
      return error(StatusCode::kUnavailable, errno_status(error_number, what).message());
    default:
      return errno_status(error_number, what);
  }
}
}  // namespace

struct DiskDevice::Io final : IoOp {
  DiskDevice* device = nullptr;  // null: the device object is destroyed
  Kind kind = Kind::read;
  uint64_t offset = 0;
  std::span<std::byte> memory;  // of a write: never written to
  uint64_t moved = 0;           // bytes transferred so far
  uint32_t retries = 0;
  bool batched = false;
  Op* op = nullptr;  // null: timed out
  Nanos since{0};    // time of the call; after submission, time of the submission
  IoList::iterator self;
  std::string name() const {
    static constexpr const char* kNames[] = {"read", "write", "sync"};
    return std::string(kNames[static_cast<size_t>(kind)]) + " of " + std::to_string(memory.size()) +
           " @ " + std::to_string(offset);
  }
  void io_done(int32_t result) override {
    if (device != nullptr) device->answered(this, result);
  }
};

/// Shared by the loop and the thread that changes the file's size.
struct DiskDevice::Resizing {
  std::atomic<bool> cancelled{false};
  Status result;               // the thread writes it before it sets `through`
  std::promise<void> through;  // set when the thread no longer uses the file
};

DiskDevice::DiskDevice(DataFile* file, Loop* loop, const DeviceOptions& options)
    : DiskDevice(file->fd(), file->size_bytes(), loop, options) {
  file_ = file;
  guard_ = file->fill_guard();
  if (file->block_device()) discarder_ = std::make_unique<Discarder>(loop, file->fd());
}

DiskDevice::DiskDevice(int fd, uint64_t bytes, Loop* loop, const DeviceOptions& options)
    : fd_(fd),
      bytes_(bytes / kSectorBytes * kSectorBytes),
      loop_(loop),
      options_(options),
      deadline_([this] { expire(); }),
      unblock_([this] { retry_blocked(); }) {
  TERRACE_CHECK(options.reads_in_flight_max > 0 && options.writes_in_flight_max > 0);
  TERRACE_CHECK(options.timeouts_until_hung > 0 && options.io_timeout > Nanos(0));
  lanes_[0].in_flight_max = options.reads_in_flight_max;
  lanes_[1].in_flight_max = options.writes_in_flight_max;
}

DiskDevice::~DiskDevice() {
  loop_->disarm(&deadline_);
  loop_->disarm(&unblock_);
  TERRACE_CHECK(running_.empty());
  for (const Lane& lane : lanes_) TERRACE_CHECK(lane.waiting.empty());
  if (resizing_ != nullptr) {
    cancel_resize();
    resizing_->through.get_future().wait();  // the caller may destroy the file next
    resizer_->give_up();
  }
  for (const std::span<std::byte> memory : expected_) loop_->unregister_memory(memory);
  static auto* const kept = new IoList;  // reachable, so no leak is reported
  for (std::unique_ptr<Io>& io : late_) {
    io->device = nullptr;
    loop_->cancel(io.get());
  }
  kept->splice(kept->end(), late_);
}

void DiskDevice::expect_memory(std::span<std::byte> memory) {
  loop_->register_memory(memory);
  expected_.push_back(memory);
}

void DiskDevice::forget_memory(std::span<std::byte> memory) {
  loop_->unregister_memory(memory);
  std::erase_if(expected_, [memory](std::span<std::byte> each) {
    return each.data() >= memory.data() &&
           each.data() + each.size() <= memory.data() + memory.size();
  });
}

void DiskDevice::read(uint64_t offset, std::span<std::byte> into, Op* op) {
  start(Kind::read, offset, into, op);
}
void DiskDevice::write(uint64_t offset, std::span<const std::byte> from, Op* op) {
  // Both kinds share one request type. The memory of a write is never written to.
  start(Kind::write, offset, {const_cast<std::byte*>(from.data()), from.size()}, op);
}
void DiskDevice::read_batched(uint64_t offset, std::span<std::byte> into, Op* op) {
  start(Kind::read, offset, into, op, true);
}
void DiskDevice::write_batched(uint64_t offset, std::span<const std::byte> from, Op* op) {
  start(Kind::write, offset, {const_cast<std::byte*>(from.data()), from.size()}, op, true);
}
void DiskDevice::sync(Op* op) {
  start(Kind::sync, 0, {}, op);
}

void DiskDevice::discard(uint64_t offset, uint64_t bytes, Op* op) {
  TERRACE_CHECK(offset % kSectorBytes == 0 && bytes % kSectorBytes == 0);
  TERRACE_CHECK(bytes > 0 && bytes <= kDiscardBytesMax);
  if (discarder_ == nullptr) {
    return loop_->defer(op, error(StatusCode::kFailedPrecondition,
                                  "a file is reserved whole, so none of it is given back: only "
                                  "block devices are trimmed"));
  }
  if (offset > bytes_ || bytes > bytes_ - offset) {
    return loop_->defer(op, error(StatusCode::kOutOfRange, "discard past the end of the device"));
  }
  discarder_->discard(offset, bytes, op);
}

void DiskDevice::resize(uint64_t bytes, Op* op) {
  TERRACE_CHECK(bytes > 0 && bytes % kSectorBytes == 0);
  if (file_ == nullptr) {
    return loop_->defer(op, error(StatusCode::kFailedPrecondition,
                                  "only a data file or block device of a node can be resized"));
  }
  if (resizer_ == nullptr) resizer_ = std::make_unique<Workers>(loop_, 1, "nvme-resize");
  const auto resizing = std::make_shared<Resizing>();
  resizing_ = resizing;
  resizer_->add(
      [file = file_, bytes, resizing] {
        resizing->result = file->resize(bytes, [&] { return !resizing->cancelled.load(); });
        resizing->through.set_value();
      },
      [this, resizing, op](const Status& began) {
        if (!began.ok()) resizing->result = began;
        guard_ = nullptr;  // the filler has stopped
        bytes_ = file_->size_bytes();
        resizing_.reset();
        op->done(std::move(resizing->result));
      });
}

void DiskDevice::cancel_resize() {
  if (resizing_ != nullptr) resizing_->cancelled = true;
}

void DiskDevice::start(Kind kind, uint64_t offset, std::span<std::byte> memory, Op* op,
                       bool batched) {
  const auto refuse = [&](StatusCode code, const std::string& why) {
    metrics_.refused.add();
    loop_->defer(op, error(code, why));
  };
  if (kind != Kind::sync) {
    TERRACE_CHECK(offset % kSectorBytes == 0 && memory.size() % kSectorBytes == 0);
    TERRACE_CHECK(!memory.empty());
    TERRACE_CHECK(reinterpret_cast<uintptr_t>(memory.data()) % kSectorBytes == 0);
    if (offset > bytes_ || memory.size() > bytes_ - offset) {
      return refuse(StatusCode::kOutOfRange, "device: " + std::to_string(memory.size()) + " @ " +
                                                 std::to_string(offset) + " of " +
                                                 std::to_string(bytes_));
    }
  }
  if (hung()) {
    if (loop_->now() < next_trial_) return refuse(StatusCode::kUnavailable, "the device hangs");
    next_trial_ = loop_->now() + kTrialTimeouts * options_.io_timeout;
  }
  Lane& lane = lane_of(kind);
  if (lane.waiting.size() >= options_.pending_max) {
    return refuse(StatusCode::kResourceExhausted,
                  "device: " + std::to_string(lane.waiting.size()) + " requests wait already");
  }
  auto io = std::make_unique<Io>();
  io->device = this;
  io->kind = kind;
  io->offset = offset;
  io->memory = memory;
  io->op = op;
  io->batched = batched;
  io->since = loop_->now();
  lane.waiting.push_back(std::move(io));
  pump(&lane);
  watch();
}

void DiskDevice::pump(Lane* lane) {
  while (!lane->waiting.empty() && lane->in_flight < lane->in_flight_max) {
    running_.push_back(std::move(lane->waiting.front()));
    lane->waiting.pop_front();
    ++lane->in_flight;
    Io* const io = running_.back().get();
    io->self = std::prev(running_.end());
    io->since = loop_->now();
    launch(io);
  }
}

void DiskDevice::launch(Io* io) {
  if (io->kind == Kind::write && guard_ != nullptr &&
      !guard_->claim(io->offset, io->memory.size())) {
    blocked_.push_back(io);
    if (!unblock_.armed()) loop_->arm(&unblock_, loop_->now() + kUnblockPeriod);
    return;
  }
  submit(io);
}

/// The filler writes 1 MiB at a time, so blocked writes can start soon.
void DiskDevice::retry_blocked() {
  const std::vector<Io*> blocked = std::exchange(blocked_, {});
  for (Io* io : blocked) launch(io);
}

void DiskDevice::submit(Io* io) {
  if (io->kind == Kind::sync) return loop_->sync_data(fd_, io);
  const uint64_t left = io->memory.size() - io->moved;
  const std::span<std::byte> rest = io->memory.subspan(
      static_cast<size_t>(io->moved), static_cast<size_t>(std::min(left, kRequestBytesMax)));
  if (std::exchange(io->batched, false)) {  // a retry needs no thread
    return io->kind == Kind::read ? batched_reads_.start(RequestKind::read, rest, io->offset, io)
                                  : batched_writes_.start(RequestKind::write, rest, io->offset, io);
  }
  if (!loop_->registered(rest)) metrics_.unregistered.add();
  if (io->kind == Kind::read) {
    loop_->read(fd_, rest, io->offset + io->moved, io);
  } else {
    loop_->write(fd_, rest, io->offset + io->moved, io);
  }
}

void DiskDevice::answered(Io* io, int32_t result) {
  timeouts_in_row_ = 0;  // the device answers
  if (io->op == nullptr) return came_late(io);
  if (goes_on(io, result)) return;
  if (result < 0) return finish(io, media_status(-result, io->name()));
  if (io->moved == io->memory.size()) return finish(io, ok_status());
  metrics_.short_transfers.add();
  finish(io, error(StatusCode::kDataLoss,
                   io->name() + ": the device ends after " + std::to_string(io->moved) + " bytes"));
}

/// Continues a short transfer, and retries if the kernel was busy. True if it submitted the request
/// again.
bool DiskDevice::goes_on(Io* io, int32_t result) {
  if (result == -EAGAIN || result == -EINTR) {
    if (++io->retries > kRetriesMax) return false;
    submit(io);
    return true;
  }
  if (result <= 0 || io->kind == Kind::sync) return false;
  const auto whole = static_cast<uint64_t>(result) / kSectorBytes * kSectorBytes;
  io->moved += whole;
  if (whole == 0 || io->moved == io->memory.size()) return false;
  submit(io);
  return true;
}

void DiskDevice::finish(Io* io, Status result) {
  Lane& lane = lane_of(io->kind);
  --lane.in_flight;
  switch (io->kind) {
    case Kind::read:
      metrics_.reads.add();
      metrics_.read_bytes.add(io->moved);
      break;
    case Kind::write:
      metrics_.writes.add();
      metrics_.write_bytes.add(io->moved);
      break;
    case Kind::sync:
      metrics_.syncs.add();
      break;
  }
  if (!result.ok()) metrics_.errors.add();
  Op* const op = io->op;
  running_.erase(io->self);
  pump(&lane);
  op->done(std::move(result));
}

/// The kernel has finished a request that timed out. Its memory is free now.
void DiskDevice::came_late(Io* io) {
  Lane& lane = lane_of(io->kind);
  --lane.in_flight;
  const std::span<const std::byte> memory = io->memory;
  late_.erase(io->self);
  pump(&lane);
  if (!memory.empty() && released_) released_(memory);
}

/// Arms the timer for the oldest request, unless the timer is armed.
void DiskDevice::watch() {
  if (deadline_.armed()) return;
  Nanos first = Nanos::max();
  if (!running_.empty()) first = running_.front()->since;
  for (const Lane& lane : lanes_) {
    if (!lane.waiting.empty()) first = std::min(first, lane.waiting.front()->since);
  }
  if (first != Nanos::max()) loop_->arm(&deadline_, first + options_.io_timeout);
}

void DiskDevice::expire() {
  const Nanos limit = loop_->now() - options_.io_timeout;
  std::vector<std::pair<Op*, std::string>> timed_out;
  while (!running_.empty() && running_.front()->since <= limit) {
    Io* const io = running_.front().get();
    metrics_.timeouts.add();
    if (std::erase(blocked_, io) > 0) {  // it was never submitted to the kernel
      finish(io, error(StatusCode::kUnavailable, io->name() + ": the device hangs"));
      continue;
    }
    ++timeouts_in_row_;
    timed_out.emplace_back(std::exchange(io->op, nullptr), io->name());
    late_.splice(late_.end(), running_, running_.begin());  // still counts as in flight
    io->self = std::prev(late_.end());
  }
  if (!timed_out.empty()) next_trial_ = loop_->now() + kTrialTimeouts * options_.io_timeout;
  refuse_waiting(hung() ? Nanos::max() : limit);
  for (auto& [op, name] : timed_out) {
    op->done(error(StatusCode::kDeadlineExceeded, name + ": no answer from the device"));
  }
  watch();
}

/// Ends the requests that have waited since `older_than` or longer. The kernel never had their
/// memory.
void DiskDevice::refuse_waiting(Nanos older_than) {
  for (Lane& lane : lanes_) {
    while (!lane.waiting.empty() && lane.waiting.front()->since <= older_than) {
      const std::unique_ptr<Io> io = std::move(lane.waiting.front());
      lane.waiting.pop_front();
      metrics_.refused.add();
      loop_->defer(io->op, error(StatusCode::kUnavailable, io->name() + ": the device hangs"));
    }
  }
}
}  // namespace terrace
