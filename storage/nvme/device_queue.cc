#include "storage/nvme/device_queue.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/check.h"
#include "base/loop/io_threads.h"
#include "base/loop/period.h"

namespace terrace {

/// One request to the device. It is owned by its transfer.
struct DeviceQueue::Request final : Op {
  DeviceQueue* queue = nullptr;
  Transfer* transfer = nullptr;
  IoPiece piece;
  Nanos since{0};
  bool again = false;  // the read failed once and is repeated
  uint32_t weight() const;
  bool ends_started_transfer() const;
  void done(Status result) override { queue->finished(this, std::move(result)); }
};

struct DeviceQueue::Transfer {
  IoKind kind = IoKind::read;
  IoPriority priority = IoPriority::foreground;
  std::unique_ptr<Request[]> requests;
  uint64_t bytes = 0;
  size_t unfinished = 0;
  size_t hanging = 0;
  bool over = false;  // `done` was called
  Status status;
  std::vector<std::shared_ptr<void>> holds;
  std::function<void(Status)> done;
  bool batched() const { return bytes > kUnbatchedBytesMax; }
};

/// The header and the tail of a long transfer count nothing, so that they stay in its batch.
uint32_t DeviceQueue::Request::weight() const {
  if (transfer->batched() && piece.memory.size() < kCrcUnitBytes) return 0;
  return static_cast<uint32_t>((piece.memory.size() + kMiB - 1) / kMiB);
}

bool DeviceQueue::Request::ends_started_transfer() const {
  return weight() == 0 && this != transfer->requests.get();
}

class DeviceQueue::SyncOp final : public Op {
 public:
  explicit SyncOp(DeviceQueue* queue) : queue_(queue) {}
  void done(Status result) override {
    if (!result.ok()) queue_->metrics_->device_errors.add();
    if (!result.ok()) queue_->counts_->errors.add();
    queue_->sync_running_ = false;
    std::vector<std::function<void(Status)>> served = std::exchange(queue_->sync_served_, {});
    queue_->sync_if_due();
    for (std::function<void(Status)>& each : served) each(result);
  }

 private:
  DeviceQueue* const queue_;
};

DeviceQueue::DeviceQueue(Device* device, Loop* loop, const StoreConfig& config,
                         StoreMetrics* metrics, NvmeDeviceMetrics* counts)
    : device_(device),
      loop_(loop),
      metrics_(metrics),
      counts_(counts),
      timeout_(config.device_timeout),
      sync_op_(std::make_unique<SyncOp>(this)),
      expiry_([this] { expire(); }) {
  lanes_[static_cast<size_t>(IoKind::read)].in_flight_max = config.device_reads_in_flight_max;
  lanes_[static_cast<size_t>(IoKind::write)].in_flight_max = config.device_writes_in_flight_max;
  device_->on_released([this](std::span<const std::byte> memory) { released(memory); });
}

DeviceQueue::~DeviceQueue() {
  device_->on_released(nullptr);
  loop_->disarm(&expiry_);
  loop_->disarm(&sync_timer_);
  TERRACE_CHECK(idle());
  // The kernel still owns the memory of hanging requests, so it must outlive the queue and is never
  // freed.
  static auto* const kept = new std::deque<std::unique_ptr<Transfer>>;
  for (auto& [raw, transfer] : transfers_) kept->push_back(std::move(transfer));
}

void DeviceQueue::transfer(TransferSpec spec) {
  TERRACE_CHECK(!spec.pieces.empty());
  auto owned = std::make_unique<Transfer>();
  Transfer* const transfer = owned.get();
  transfer->kind = spec.kind;
  transfer->priority = spec.priority;
  transfer->holds = std::move(spec.holds);
  transfer->done = std::move(spec.done);
  transfer->unfinished = spec.pieces.size();
  transfer->requests = std::make_unique<Request[]>(spec.pieces.size());
  transfers_.emplace(transfer, std::move(owned));
  ++running_;
  Lane& lane = lanes_[static_cast<size_t>(spec.kind)];
  for (size_t i = 0; i < spec.pieces.size(); ++i) {
    Request& request = transfer->requests[i];
    request.queue = this;
    request.transfer = transfer;
    request.piece = spec.pieces[i];
    request.since = loop_->now();
    transfer->bytes += request.piece.memory.size();
    if (spec.kind == IoKind::write) queued_write_bytes_ += request.piece.memory.size();
    lane.waiting[static_cast<size_t>(spec.priority)].push_back(&request);
  }
  if (spec.kind == IoKind::write && transfer->batched()) ++long_writes_;
  pump(spec.kind);
  arm_expiry();
}

void DeviceQueue::pump(IoKind kind) {
  Lane& lane = lanes_[static_cast<size_t>(kind)];
  for (std::deque<Request*>& waiting : lane.waiting) {
    while (!waiting.empty() &&
           (lane.in_flight < lane.in_flight_max || waiting.front()->ends_started_transfer())) {
      Request* const request = waiting.front();
      waiting.pop_front();
      lane.in_flight += request->weight();
      start(request);
    }
  }
  tell(kind);
}

/// Updates the metrics, which are sums over all devices.
void DeviceQueue::tell(IoKind kind) {
  Lane& lane = lanes_[static_cast<size_t>(kind)];
  Counter& in_flight = metrics_->device_in_flight[static_cast<size_t>(kind)];
  Counter& waiting = metrics_->device_waiting[static_cast<size_t>(kind)];
  in_flight.set(in_flight.get() - lane.told_in_flight + lane.in_flight);
  lane.told_in_flight = lane.in_flight;
  const uint64_t now = lane.waiting[0].size() + lane.waiting[1].size();
  waiting.set(waiting.get() - lane.told_waiting + now);
  lane.told_waiting = now;
}

void DeviceQueue::measure(const Request& request, uint64_t us) {
  const uint64_t bytes = request.piece.memory.size();
  if (request.transfer->kind == IoKind::read) {
    read_us_ += (static_cast<double>(us) - read_us_) / 16;
    metrics_->read_latency[kNvme].record_us(us);
    metrics_->reads[kNvme].add();
    metrics_->read_bytes[kNvme].add(bytes);
    counts_->read_bytes.add(bytes);
    return;
  }
  if (writes_measured_ == 0) write_us_ = static_cast<double>(us);
  write_us_ += (static_cast<double>(us) - write_us_) / 16;
  if (writes_measured_ < kWritesMeasured) ++writes_measured_;
  metrics_->write_latency[kNvme].record_us(us);
  metrics_->writes[kNvme].add();
  metrics_->write_bytes[kNvme].add(bytes);
  counts_->write_bytes.add(bytes);
}

void DeviceQueue::start(Request* request) {
  request->since = loop_->now();
  const IoPiece& piece = request->piece;
  // With epoll, each batch would keep a pool of threads of its own.
  const bool batched = request->transfer->batched() && loop_->kind() == LoopKind::io_uring;
  if (request->transfer->kind == IoKind::read) {
    batched ? device_->read_batched(piece.offset, piece.memory, request)
            : device_->read(piece.offset, piece.memory, request);
  } else {
    batched ? device_->write_batched(piece.offset, piece.memory, request)
            : device_->write(piece.offset, piece.memory, request);
  }
}

void DeviceQueue::finished(Request* request, Status result) {
  Transfer* const transfer = request->transfer;
  const IoKind kind = transfer->kind;
  const Nanos took = loop_->now() - request->since;
  // In a batch, a short request takes as long as the long one beside it.
  const uint64_t mibs =
      transfer->batched() ? std::min(transfer->bytes, kHandOverBytesMax) / kMiB : request->weight();
  const auto us = static_cast<uint64_t>(std::max<int64_t>(0, took.count() / 1000)) / mibs;
  if (result.ok()) {
    progress_ = loop_->now();
    measure(*request, us);
  }
  if (result.code() == StatusCode::kDeadlineExceeded) {
    // The kernel may still access the memory. The request still counts as in flight, so a dead
    // device cannot hold an unlimited amount of memory.
    metrics_->device_timeouts.add();
    counts_->timeouts.add();
    ++transfer->hanging;
    hanging_.emplace(request->piece.memory.data(), request);
  } else {
    if (!result.ok()) metrics_->device_errors.add();
    if (!result.ok()) counts_->errors.add();
    lanes_[static_cast<size_t>(kind)].in_flight -= request->weight();
  }
  // The caller takes a medium error as the loss of the stored bytes. But a controller reset or a
  // path change fails the requests in progress with the same error. So the read is tried once more.
  const bool once = kind == IoKind::read && result.code() == StatusCode::kDataLoss &&
                    !std::exchange(request->again, true);
  if (once) {
    lanes_[static_cast<size_t>(kind)].waiting[static_cast<size_t>(transfer->priority)].push_back(
        request);
  } else {
    complete(transfer, request, result);
  }
  pump(kind);
}

void DeviceQueue::complete(Transfer* transfer, Request* request, const Status& result) {
  if (transfer->kind == IoKind::write) queued_write_bytes_ -= request->piece.memory.size();
  transfer->status.update(result);
  if (--transfer->unfinished > 0) return;
  transfer->over = true;
  --running_;
  if (transfer->kind == IoKind::write && transfer->batched()) --long_writes_;
  const std::function<void(Status)> done = std::move(transfer->done);
  const Status status = transfer->status;
  forget_if_over(transfer);
  done(status);
  sync_if_due();
}

void DeviceQueue::released(std::span<const std::byte> memory) {
  const auto it = hanging_.find(memory.data());
  if (it == hanging_.end()) return;
  Transfer* const transfer = it->second->transfer;
  const IoKind kind = transfer->kind;
  lanes_[static_cast<size_t>(kind)].in_flight -= it->second->weight();
  hanging_.erase(it);
  --transfer->hanging;
  progress_ = loop_->now();
  forget_if_over(transfer);
  pump(kind);
}

void DeviceQueue::forget_if_over(Transfer* transfer) {
  if (transfer->over && transfer->hanging == 0) transfers_.erase(transfer);
}

void DeviceQueue::sync(std::function<void(Status)> done, IoPriority priority) {
  constexpr Nanos kPatience = milliseconds(200);
  sync_by_ = std::min(sync_by_,
                      loop_->now() + (priority == IoPriority::background ? kPatience : Nanos(0)));
  sync_waiting_.push_back(std::move(done));
  sync_if_due();
}

/// The objects of one sync then also share a commit of the index, and the next eviction.
void DeviceQueue::sync_if_due() {
  if (sync_running_ || sync_waiting_.empty()) return;
  if (long_writes_ > 0 && sync_waiting_.size() < kLongWritesPerFlush && loop_->now() < sync_by_)
    return loop_->arm(&sync_timer_, sync_by_);
  loop_->disarm(&sync_timer_);
  sync_by_ = Nanos::max();
  sync_running_ = true;
  sync_served_ = std::exchange(sync_waiting_, {});
  device_->sync(sync_op_.get());
}

bool DeviceQueue::healthy() const {
  return hanging_.empty() || loop_->now() - progress_ < timeout_;
}

uint32_t DeviceQueue::read_us() const {
  const Lane& lane = lanes_[static_cast<size_t>(IoKind::read)];
  const double queue = static_cast<double>(lane.waiting[0].size()) / lane.in_flight_max;
  return static_cast<uint32_t>(std::min(read_us_ * (1 + queue), 4e9));
}

/// Ends waiting requests that cannot start because hanging requests use all slots.
void DeviceQueue::expire() {
  const Nanos now = loop_->now();
  std::vector<Request*> late;
  if (now - progress_ >= timeout_ && !hanging_.empty()) {
    for (Lane& lane : lanes_) {
      for (std::deque<Request*>& waiting : lane.waiting) {
        while (!waiting.empty() && now - waiting.front()->since >= timeout_) {
          late.push_back(waiting.front());
          waiting.pop_front();
        }
      }
    }
  }
  tell(IoKind::read);
  tell(IoKind::write);
  for (Request* request : late) {
    metrics_->device_timeouts.add();
    counts_->timeouts.add();
    complete(request->transfer, request,
             error(StatusCode::kDeadlineExceeded, "the device hangs: request never started"));
  }
  if (running_ > 0) arm_expiry();
}

void DeviceQueue::arm_expiry() {
  if (!expiry_.armed()) loop_->arm(&expiry_, next_period_start(loop_->now(), timeout_ / 4));
}
}  // namespace terrace
