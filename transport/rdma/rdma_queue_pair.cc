#include "transport/rdma/rdma_queue_pair.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cerrno>
#include <cstring>
#include <string>
#include <utility>

#include "base/check.h"
#include "base/system/prng.h"

namespace terrace {
namespace {

constexpr uint32_t kInlineBytes = 220;
constexpr uint8_t kRetries = 6;  // some drivers retry for ever with 7
constexpr uint8_t kRetryForEver = 7;
constexpr uint8_t kReceiverNotReadyWait = 20;  // 10 ms, encoded
constexpr uint32_t kSignalEvery = 16;  // requests; a signaled completion frees slots of the queue

/// The packet timeout t (4.096 us * 2^t) with which all retries together take at most `limit`.
uint8_t timeout_exponent(Nanos limit) {
  const int64_t unit = limit.count() / (4096 * (kRetries + 1));
  const auto t = static_cast<int>(std::bit_width(static_cast<uint64_t>(unit))) - 1;
  return static_cast<uint8_t>(std::clamp(t, 8, 22));
}
}  // namespace

StatusOr<std::unique_ptr<RdmaQueuePair>> RdmaQueuePair::create(RdmaDevice* device, Kind kind,
                                                               uint32_t serial) {
  auto queue_pair = std::unique_ptr<RdmaQueuePair>(new RdmaQueuePair(device, kind, serial));
  TERRACE_RETURN_IF_ERROR(queue_pair->initialize());
  return queue_pair;
}

RdmaQueuePair::~RdmaQueuePair() {
  if (takes_buffers_) device_->retire(std::move(qp_), depth_ - free_slots());
}

Status RdmaQueuePair::initialize() {
  std::array<std::byte, 4> random{};
  secure_random(random);
  std::memcpy(&psn_, random.data(), sizeof(psn_));
  psn_ &= 0xFFFFFF;
  depth_ = kind_ == Kind::message ? kMessageDepth : kDataDepth;
  ibv_qp_init_attr attributes{};
  attributes.qp_type = IBV_QPT_RC;
  attributes.send_cq = device_->completions();
  attributes.recv_cq = device_->completions();
  attributes.cap.max_send_wr = depth_;
  attributes.cap.max_send_sge =
      kind_ == Kind::message
          ? 1
          : std::min(kPiecesMax, static_cast<uint32_t>(std::max(1, device_->limits().max_sge)));
  attributes.cap.max_inline_data = kind_ == Kind::message ? kInlineBytes : 0;
  if (kind_ == Kind::message) {
    attributes.srq = device_->receives();
  } else {
    attributes.cap.max_recv_wr = kImmediatesPosted;
    attributes.cap.max_recv_sge = 1;
  }
  qp_.reset(verbs().create_qp(device_->domain(), &attributes));
  if (!qp_ && attributes.cap.max_inline_data > 0) {
    attributes.cap.max_inline_data = 0;
    qp_.reset(verbs().create_qp(device_->domain(), &attributes));
  }
  if (!qp_) {
    return error(StatusCode::kResourceExhausted,
                 "no queue pair on " + device_->name() + ": " + std::strerror(errno));
  }
  inline_max_ = attributes.cap.max_inline_data;
  pieces_max_ = std::min(attributes.cap.max_send_sge, kPiecesMax);
  ibv_qp_attr init{};
  init.qp_state = IBV_QPS_INIT;
  init.port_num = device_->port();
  init.pkey_index = static_cast<uint16_t>(device_->options().partition_index);
  init.qp_access_flags = IBV_ACCESS_LOCAL_WRITE | IBV_ACCESS_REMOTE_WRITE | IBV_ACCESS_REMOTE_READ;
  const int failed = verbs().modify_qp(
      qp_.get(), &init, IBV_QP_STATE | IBV_QP_PKEY_INDEX | IBV_QP_PORT | IBV_QP_ACCESS_FLAGS);
  if (failed != 0) {
    return verbs_error(failed, "initializing a queue pair on " + device_->name());
  }
  if (kind_ == Kind::data) {
    for (uint32_t i = 0; i < kImmediatesPosted; ++i) replace_receive();
  }
  return ok_status();
}

Status RdmaQueuePair::connect(const RdmaPathEndpoint& to, uint32_t qpn, uint32_t psn,
                              Nanos dead_peer_timeout) {
  const RdmaPathEndpoint here = device_->endpoint();
  takes_buffers_ = kind_ == Kind::message;
  ibv_qp_attr receive{};
  receive.qp_state = IBV_QPS_RTR;
  receive.path_mtu = static_cast<ibv_mtu>(std::min(here.mtu, to.mtu));
  receive.dest_qp_num = qpn;
  receive.rq_psn = psn;
  receive.max_dest_rd_atomic = here.reads_max;
  receive.min_rnr_timer = kReceiverNotReadyWait;
  receive.ah_attr = device_->route_to(to);
  int failed =
      verbs().modify_qp(qp_.get(), &receive,
                        IBV_QP_STATE | IBV_QP_AV | IBV_QP_PATH_MTU | IBV_QP_DEST_QPN |
                            IBV_QP_RQ_PSN | IBV_QP_MAX_DEST_RD_ATOMIC | IBV_QP_MIN_RNR_TIMER);
  if (failed != 0) {
    return verbs_error(failed, "connecting a queue pair on " + device_->name());
  }
  ibv_qp_attr send{};
  send.qp_state = IBV_QPS_RTS;
  send.sq_psn = psn_;
  send.timeout = timeout_exponent(dead_peer_timeout);
  send.retry_cnt = kRetries;
  // Frames wait for a buffer that all peers share. The peer's stall timeout limits that wait.
  send.rnr_retry = kind_ == Kind::message ? kRetryForEver : kRetries;
  send.max_rd_atomic = static_cast<uint8_t>(
      std::min<int>(to.reads_max, std::clamp(device_->limits().max_qp_init_rd_atom, 1, 255)));
  failed = verbs().modify_qp(qp_.get(), &send,
                             IBV_QP_STATE | IBV_QP_TIMEOUT | IBV_QP_RETRY_CNT | IBV_QP_RNR_RETRY |
                                 IBV_QP_SQ_PSN | IBV_QP_MAX_QP_RD_ATOMIC);
  if (failed != 0) {
    return verbs_error(failed, "connecting a queue pair on " + device_->name());
  }
  return ok_status();
}

Status RdmaQueuePair::post(ibv_send_wr* request, bool signaled, uint64_t transfer) {
  TERRACE_CHECK(free_slots() > 0);
  const uint64_t last_signaled = signaled_.empty() ? completed_ : signaled_.back().last_request;
  signaled = signaled || posted_ + 1 - last_signaled >= kSignalEvery;
  request->wr_id = uint64_t{serial_} << 32;
  if (signaled) request->send_flags |= IBV_SEND_SIGNALED;
  ibv_send_wr* bad = nullptr;
  if (const int failed = ibv_post_send(qp_.get(), request, &bad); failed != 0) {
    return verbs_error(failed, "posting on " + device_->name());
  }
  ++posted_;
  if (signaled) signaled_.push_back({.last_request = posted_, .transfer = transfer});
  return ok_status();
}

std::optional<RdmaQueuePair::SignaledRequest> RdmaQueuePair::pop_signaled() {
  if (signaled_.empty()) return std::nullopt;
  const SignaledRequest oldest = signaled_.front();
  signaled_.pop_front();
  completed_ = oldest.last_request;
  return oldest;
}

void RdmaQueuePair::replace_receive() {
  ibv_recv_wr request{};
  request.wr_id = uint64_t{serial_} << 32;
  ibv_recv_wr* bad = nullptr;
  (void)ibv_post_recv(qp_.get(), &request, &bad);  // a queue pair in error needs none
}
}  // namespace terrace
