// One reliable queue pair, for messages or for data. Messages arrive in the device's shared
// buffers; the immediates of data need no buffer. Destroying a queue pair revokes access to memory:
// nothing is read or written through it afterwards. Thread-confined.
#pragma once
#include <deque>
#include <memory>
#include <optional>
#include <span>

#include "transport/rdma/rdma_device.h"

namespace terrace {

class RdmaQueuePair {
 public:
  enum class Kind : uint8_t { message, data };
  static constexpr uint32_t kMessageDepth = 2 * kRdmaFrameWindow + 16;
  static constexpr uint32_t kDataDepth = 128;
  static constexpr uint32_t kImmediatesPosted = kRdmaTransfers + 8;
  static constexpr uint32_t kPiecesMax = 16;
  // Even if all requests of both queue pairs of a path are flushed at once.
  static_assert(kMessageDepth + kDataDepth + kImmediatesPosted == kRdmaPathCompletions);

  /// `serial` is unique within the transport. kResourceExhausted.
  static StatusOr<std::unique_ptr<RdmaQueuePair>> create(RdmaDevice* device, Kind kind,
                                                         uint32_t serial);
  /// The device drains a queue pair that may have taken some of its buffers.
  ~RdmaQueuePair();

  uint32_t serial() const { return serial_; }
  uint32_t qpn() const { return qp_.get()->qp_num; }
  uint32_t psn() const { return psn_; }
  uint32_t inline_max() const { return inline_max_; }
  uint32_t pieces_max() const { return pieces_max_; }

  /// Connects to `qpn` of the peer's port. kUnavailable.
  Status connect(const RdmaPathEndpoint& to, uint32_t qpn, uint32_t psn, Nanos dead_peer_timeout);

  /// Requests that may still be posted.
  uint32_t free_slots() const { return static_cast<uint32_t>(depth_ - (posted_ - completed_)); }
  bool idle() const { return posted_ == completed_; }
  /// A request whose completion is reported. It also completes all requests before it.
  struct SignaledRequest {
    uint64_t last_request = 0;
    uint64_t transfer = 0;  // 0 if there is none
  };
  /// Posts `request`; sets its wr_id and its signal flag. If `signaled`, its completion reports
  /// `transfer`. kUnavailable.
  Status post(ibv_send_wr* request, bool signaled, uint64_t transfer = 0);
  /// Call for each successful completion of a send. Returns the oldest signaled request.
  std::optional<SignaledRequest> pop_signaled();
  /// Posts a receive request to replace the one that an immediate has used.
  void replace_receive();

 private:
  RdmaQueuePair(RdmaDevice* device, Kind kind, uint32_t serial)
      : device_(device), kind_(kind), serial_(serial) {}
  Status initialize();

  RdmaDevice* const device_;
  const Kind kind_;
  const uint32_t serial_;
  bool takes_buffers_ = false;
  uint32_t psn_ = 0;
  uint32_t depth_ = 0;
  uint32_t inline_max_ = 0;
  uint32_t pieces_max_ = 1;
  uint64_t posted_ = 0;
  uint64_t completed_ = 0;
  std::deque<SignaledRequest> signaled_;
  VerbsQueuePair qp_;
};
}  // namespace terrace
