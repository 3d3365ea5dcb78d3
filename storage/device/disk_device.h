// A data file or block device, accessed through the loop. Thread-confined to its loop.
//
// The number of requests in the kernel, the number of waiting requests, and their time are limited.
// If the kernel does not answer a request within `io_timeout`, it ends with kDeadlineExceeded, and
// the kernel still owns its memory (Device::on_released). After `timeouts_until_hung` timeouts
// without an answer in between, the device counts as hung: new requests end at once with
// kUnavailable until an answer arrives. Every two timeouts one request is still submitted, because
// only the earlier requests may hang.
#pragma once
#include <sys/uio.h>

#include <array>
#include <deque>
#include <list>
#include <memory>
#include <span>
#include <vector>

#include "base/loop/counter.h"
#include "base/loop/loop.h"
#include "base/loop/workers.h"
#include "storage/device/batched_io.h"
#include "storage/device/data_file.h"
#include "storage/device/device.h"
#include "storage/device/discard_thread.h"

namespace terrace {

struct DeviceOptions {
  uint32_t reads_in_flight_max = 64;
  uint32_t writes_in_flight_max = 32;  // syncs count as writes
  uint32_t pending_max = 65536;        // of each kind that wait for submission
  Nanos io_timeout = seconds(5);
  uint32_t timeouts_until_hung = 3;
};

/// Written by the loop's thread. Any thread may read it.
struct DeviceMetrics {
  Counter reads, writes, syncs;  // finished, with any result
  Counter read_bytes, write_bytes;
  Counter errors, timeouts, refused, short_transfers;
  Counter unregistered;  // requests whose memory is not in a registered buffer
};

class DiskDevice final : public Device {
 public:
  /// `file` and `loop` must outlive this object.
  DiskDevice(DataFile* file, Loop* loop, const DeviceOptions& options);
  /// Uses any descriptor. `bytes` is its size.
  DiskDevice(int fd, uint64_t bytes, Loop* loop, const DeviceOptions& options);
  /// No request may wait or run, except requests that timed out. Those are cancelled, and what they
  /// need stays allocated until the process ends. A resize in progress is cancelled, and the
  /// destructor waits for its end. That is soon unless the file system hangs. The `op` of the
  /// resize is never done.
  ~DiskDevice() override;

  void read(uint64_t offset, std::span<std::byte> into, Op* op) override;
  void write(uint64_t offset, std::span<const std::byte> from, Op* op) override;
  void read_batched(uint64_t offset, std::span<std::byte> into, Op* op) override;
  void write_batched(uint64_t offset, std::span<const std::byte> from, Op* op) override;
  void sync(Op* op) override;
  void discard(uint64_t offset, uint64_t bytes, Op* op) override;
  /// Only for a data file. Runs on a separate thread.
  void resize(uint64_t bytes, Op* op) override;
  void cancel_resize() override;
  uint64_t size_bytes() const override { return bytes_; }
  /// Registers the memory with the loop, once for all its devices, if the memlock limit allows.
  /// Requests may use other memory too.
  void expect_memory(std::span<std::byte> memory) override;
  /// Unregisters the memory, so that the ring no longer holds the pages.
  void forget_memory(std::span<std::byte> memory) override;
  void on_released(Released released) override { released_ = std::move(released); }

  bool hung() const { return timeouts_in_row_ >= options_.timeouts_until_hung; }
  /// Number of requests that timed out and are still in the kernel.
  size_t late() const { return late_.size(); }
  const DeviceMetrics& metrics() const { return metrics_; }

 private:
  enum class Kind : uint8_t { read = 0, write = 1, sync = 2 };
  struct Io;
  struct Lane {  // one for reads, one for writes and syncs
    std::deque<std::unique_ptr<Io>> waiting;
    uint32_t in_flight = 0;
    uint32_t in_flight_max = 0;
  };
  struct Resizing;
  Lane& lane_of(Kind kind) { return lanes_[kind == Kind::read ? 0 : 1]; }
  using IoList = std::list<std::unique_ptr<Io>>;
  void start(Kind kind, uint64_t offset, std::span<std::byte> memory, Op* op, bool batched = false);
  void pump(Lane* lane);
  void launch(Io* io);
  void submit(Io* io);
  void answered(Io* io, int32_t result);
  bool goes_on(Io* io, int32_t result);
  void finish(Io* io, Status result);
  void came_late(Io* io);
  void refuse_waiting(Nanos older_than);
  void watch();
  void expire();
  void retry_blocked();

  const int fd_;
  uint64_t bytes_;
  Loop* const loop_;
  const DeviceOptions options_;
  DataFile* file_ = nullptr;
  FillGuard* guard_ = nullptr;
  std::array<Lane, 2> lanes_;
  BatchedIo batched_reads_{loop_, fd_, Nanos(0)};
  BatchedIo batched_writes_{loop_, fd_, options_.io_timeout / 32};
  IoList running_;                              // in the kernel or blocked, oldest first
  IoList late_;                                 // timed out, still in the kernel
  std::vector<Io*> blocked_;                    // writes to a MiB that the filler is writing
  std::vector<std::span<std::byte>> expected_;  // its registration ends with this object
  uint32_t timeouts_in_row_ = 0;
  Nanos next_trial_{0};  // when the next request may test a hung device
  Released released_;
  std::unique_ptr<Discarder> discarder_;  // null: discards are not supported
  std::unique_ptr<Workers> resizer_;      // created by the first resize
  std::shared_ptr<Resizing> resizing_;    // null if no resize runs
  Timer deadline_;
  Timer unblock_;
  DeviceMetrics metrics_;
};
}  // namespace terrace
