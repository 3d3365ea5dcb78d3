// Limits and orders the requests to a device, and keeps memory allocated that a hanging device may
// still write to. Thread-confined.
#pragma once
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <span>
#include <unordered_map>
#include <vector>

#include "base/loop/loop.h"
#include "storage/device/device.h"
#include "storage/nvme/device_selection.h"
#include "storage/types/store_config.h"
#include "storage/types/store_metrics.h"

namespace terrace {

/// Of a transfer. The way over a thread would take too large a share of its time.
inline constexpr uint64_t kUnbatchedBytesMax = 2 * kMiB;

/// So many long writes in the background share a flush of their device.
inline constexpr size_t kLongWritesPerFlush = 16;

enum class IoKind : uint8_t { read = 0, write = 1 };
/// `foreground`: loads and puts that a client waits for. They start before the background requests:
/// promotion, write-back and scrubbing.
enum class IoPriority : uint8_t { foreground = 0, background = 1 };

/// One request: aligned to sectors in memory and on the device. In the limits and times of its
/// queue it counts once for each MiB. The short ends of a long transfer count nothing.
struct IoPiece {
  uint64_t offset = 0;  // on the device
  std::span<std::byte> memory;
  uint16_t device = 0;  // device index; the same for all pieces of a transfer
};

struct TransferSpec {
  IoKind kind = IoKind::read;
  IoPriority priority = IoPriority::foreground;
  std::vector<IoPiece> pieces;
  /// Owns the memory and, for a write, the space on the device. Released when the device no longer
  /// uses any of it, which after a timeout is later than `done`.
  std::vector<std::shared_ptr<void>> holds;
  /// Called once, on a later turn of the loop, with the first error or OK. A read that fails with a
  /// medium error (kDataLoss) is tried once more before.
  std::function<void(Status)> done;
};

class DeviceQueue {
 public:
  /// `counts` are the metrics of this device, `metrics` those of all devices.
  DeviceQueue(Device* device, Loop* loop, const StoreConfig& config, StoreMetrics* metrics,
              NvmeDeviceMetrics* counts);
  ~DeviceQueue();

  void transfer(TransferSpec spec);
  /// `done(OK)`: all data written before this call survives a power cut. Concurrent calls share one
  /// sync. One in the background lets a few more long writes end first, so that they share it too.
  void sync(std::function<void(Status)> done, IoPriority priority = IoPriority::foreground);

  /// False if requests hang and no request has succeeded within the timeout.
  bool healthy() const;
  /// True if no transfer or sync runs or waits, except for requests that timed out.
  bool idle() const { return running_ == 0 && !sync_running_ && sync_waiting_.empty(); }
  /// Number of requests that timed out and are still in the kernel.
  size_t hanging() const { return hanging_.size(); }
  /// Expected microseconds of a read that starts now, including the time in the queue.
  uint32_t read_us() const;
  /// Bytes of writes that run or wait.
  uint64_t queued_write_bytes() const { return queued_write_bytes_; }
  /// The recent duration of writes. Not `measured` before there were enough writes since the start
  /// or forget_pace().
  DevicePace write_pace() const { return {write_us_, writes_measured_ >= kWritesMeasured}; }
  void forget_pace() { writes_measured_ = 0; }

 private:
  struct Transfer;
  struct Request;
  class SyncOp;
  struct Lane {
    std::deque<Request*> waiting[2];  // by IoPriority
    uint32_t in_flight = 0;
    uint32_t in_flight_max = 0;
    uint64_t told_in_flight = 0;  // as last reported in the metrics
    uint64_t told_waiting = 0;
  };
  void pump(IoKind kind);
  void tell(IoKind kind);
  void measure(const Request& request, uint64_t us);
  void start(Request* request);
  void finished(Request* request, Status result);
  void complete(Transfer* transfer, Request* request, const Status& result);
  void released(std::span<const std::byte> memory);
  void forget_if_over(Transfer* transfer);
  void sync_if_due();
  void expire();
  void arm_expiry();

  Device* const device_;
  Loop* const loop_;
  StoreMetrics* const metrics_;
  NvmeDeviceMetrics* const counts_;
  const Nanos timeout_;
  Lane lanes_[2];       // by IoKind
  size_t running_ = 0;  // transfers whose `done` was not yet called
  Nanos progress_{0};   // time of the last successful request
  double read_us_ = 100;
  static constexpr uint32_t kWritesMeasured = 16;  // writes that are needed for a reliable value
  double write_us_ = 0;
  uint32_t writes_measured_ = 0;
  uint64_t queued_write_bytes_ = 0;
  std::unordered_map<Transfer*, std::unique_ptr<Transfer>> transfers_;
  std::unordered_map<const std::byte*, Request*> hanging_;
  std::vector<std::function<void(Status)>> sync_waiting_;
  std::vector<std::function<void(Status)>> sync_served_;
  bool sync_running_ = false;
  Nanos sync_by_ = Nanos::max();  // from then on, the waiting calls wait for no further write
  size_t long_writes_ = 0;        // batched transfers whose `done` was not yet called
  std::unique_ptr<SyncOp> sync_op_;
  Timer expiry_;
  Timer sync_timer_{[this] { sync_if_due(); }};
};
}  // namespace terrace
