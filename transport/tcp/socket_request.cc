#include "transport/tcp/socket_request.h"

#include <algorithm>
#include <cerrno>
#include <utility>

#include "base/check.h"
#include "base/limits.h"

namespace terrace {
namespace {

constexpr size_t kTlsRecordBytesMax = 17 * kKiB;
constexpr size_t kPartBytes = 256 * kKiB;  // fits into the L2 cache of every server CPU

/// Removes the first `bytes` from the pieces of `message`.
void skip(msghdr* message, size_t bytes) {
  while (bytes > 0) {
    iovec& piece = *message->msg_iov;
    const size_t part = std::min(bytes, piece.iov_len);
    piece.iov_base = static_cast<std::byte*>(piece.iov_base) + part;
    piece.iov_len -= part;
    bytes -= part;
    if (piece.iov_len > 0) return;
    ++message->msg_iov;
    --message->msg_iovlen;
  }
}
}  // namespace

SocketRequest::SocketRequest(Loop* home, std::function<void(int32_t)> ended)
    : home_(home), ended_(std::move(ended)) {}

SocketRequest::~SocketRequest() {
  TERRACE_CHECK(!in_flight());
}

void SocketRequest::receive(int fd, msghdr* message, size_t payload, size_t low_water_max,
                            RunSums* sums) {
  low_water_max_ = low_water_max;
  sums_ = sums;
  start(RequestKind::receive, fd, message, payload);
}
void SocketRequest::send(int fd, msghdr* message) {
  start(RequestKind::send, fd, message, 0);
}
void SocketRequest::send_zero_copy(int fd, msghdr* message) {
  start(RequestKind::send_zero_copy, fd, message, 0);
}

void SocketRequest::start(RequestKind kind, int fd, msghdr* message, size_t payload) {
  TERRACE_CHECK(!in_flight());
  running_ = true;
  kind_ = kind;
  fd_ = fd;
  message_ = message;
  payload_left_ = payload;
  bytes_ = 0;
  cancelled_ = false;
  where_ = moved() ? io_thread_ : home_;
  if (moved()) return where_->hand(&begin_);
  starting_ = true;
  proceed();
  starting_ = false;
}

void SocketRequest::proceed() {
  if (tls_ == nullptr) return start_kernel_request();
  if (!tls_failure_.ok()) return end_there(-EPROTO);
  if (message_ == nullptr) return continue_handshake();
  kind_ == RequestKind::receive ? decrypt() : encrypt_and_send();
}

void SocketRequest::start_kernel_request() {
  if (kind_ == RequestKind::send) return where_->send(fd_, message_, &kernel_);
  if (kind_ == RequestKind::send_zero_copy) return where_->send_zero_copy(fd_, message_, &kernel_);
  if (!at_home()) return receive_parts();
  set_low_water(payload_left_);
  where_->receive(fd_, message_, &kernel_);
}

/// Takes what the socket has, and then waits for a large amount. A receive in place of that wait
/// would take each segment as it arrives, and acknowledge it.
void SocketRequest::receive_parts() {
  for (size_t taken = 0; taken < turn_bytes();) {
    // What follows the payload comes with its last part.
    const size_t wanted = cut_part(payload_left_ > kPartBytes ? kPartBytes : SIZE_MAX);
    const ssize_t got = ::recvmsg(fd_, &part_, MSG_DONTWAIT);
    const int32_t result = got < 0 ? -errno : static_cast<int32_t>(got);
    if (result == -EAGAIN || result == -EINTR) break;
    add_progress(result);
    if (!goes_on(result)) return end_there(result);
    if (static_cast<size_t>(got) < wanted) break;
    taken += wanted;
  }
  set_low_water(payload_left_);
  where_->poll_readable(fd_, &kernel_);
}

/// What a receive takes before the other connections of its thread have their turn. If it left
/// bytes that the kernel has reported, the next wait would end after a fraction of the mark.
size_t SocketRequest::turn_bytes() const {
  return at_home() ? kPartBytes : 2 * low_water_max_;
}

void SocketRequest::add_progress(int32_t result) {
  if (result > 0) progress_.fetch_add(static_cast<uint64_t>(result), std::memory_order_relaxed);
}

void SocketRequest::poll_for_records() {
  // OpenSSL may have taken a part of the next record from the socket already.
  set_low_water(payload_left_ - std::min(payload_left_, kTlsRecordBytesMax));
  where_->poll_readable(fd_, &kernel_);
}

/// The mark never exceeds the rest of the payload, because the kernel would not report its last
/// bytes then.
void SocketRequest::set_low_water(size_t expected) {
  const auto bytes = static_cast<int>(std::clamp<size_t>(expected, 1, low_water_max_));
  if (bytes == std::exchange(low_water_, bytes)) return;
  // Errors are ignored: the mark only saves work.
  (void)::setsockopt(fd_, SOL_SOCKET, SO_RCVLOWAT, &bytes, sizeof(bytes));
}

void SocketRequest::kernel_ended(int32_t result) {
  zero_copy_copied_ = kernel_.zero_copy_copied();
  if (tls_ == nullptr && kind_ == RequestKind::receive && !at_home()) return wait_ended(result);
  const bool shakes_hands = tls_ != nullptr && message_ == nullptr;
  if (!shakes_hands) add_progress(result);
  if (tls_ == nullptr) return !at_home() && goes_on(result) ? proceed() : end_there(result);
  if (result >= 0 && unsent_) tls_->sent(static_cast<size_t>(result));
  wait_ended(result);
}

void SocketRequest::wait_ended(int32_t result) {
  if (result < 0) return end_there(result);
  cancelled_ ? end_there(-ECANCELED) : proceed();
}

/// An error after some bytes returns with the next request.
void SocketRequest::end_there(int32_t last_result) {
  result_ = bytes_ > 0 ? static_cast<int32_t>(bytes_) : last_result;
  if (!at_home()) return home_->hand(&end_);
  starting_ ? home_->defer([this] { ended_there(); }) : ended_there();
}

Status SocketRequest::error_of(int32_t result, const char* call) const {
  if (!tls_failure_.ok()) return tls_failure_;
  return error(StatusCode::kUnavailable, errno_status(-result, call).message());
}

void SocketRequest::cancel() {
  if (!running_ || cancelling_) return;
  if (at_home()) return cancel_there();
  cancelling_ = true;
  where_->hand(&cancel_);
}

/// Also sends the alert that tells the peer why the handshake failed.
void SocketRequest::continue_handshake() {
  tls_->allow(kPartBytes);
  tls_failure_ = tls_->shake_hands();
  if (send_ciphertext()) return;
  if (!tls_failure_.ok()) return end_there(-EPROTO);
  tls_->established() ? end_there(0) : poll_for_records();
}

void SocketRequest::decrypt() {
  tls_->allow(turn_bytes());
  while (true) {
    const StatusOr<size_t> bytes = tls_->read({message_->msg_iov, message_->msg_iovlen});
    if (bytes.status().code() == StatusCode::kUnavailable) return end_there(0);  // peer closed
    tls_failure_ = bytes.status();
    if (!bytes.ok()) return end_there(-EPROTO);
    if (*bytes == 0) return poll_for_records();
    if (!goes_on(static_cast<int32_t>(*bytes))) return end_there(0);
  }
}

/// Encrypts one part at a time, so that the kernel finds the ciphertext in the cache.
void SocketRequest::encrypt_and_send() {
  if (message_->msg_iovlen > 0 && !tls_->has_unsent()) {
    const size_t bytes = cut_part(kPartBytes);
    tls_failure_ = tls_->write(pieces_);
    if (!tls_failure_.ok()) return end_there(-EPROTO);
    bytes_ += bytes;
    skip(message_, bytes);
  }
  if (!send_ciphertext()) end_there(0);
}

/// False: there is none.
bool SocketRequest::send_ciphertext() {
  const std::span<const std::byte> ciphertext = tls_->next_to_send();
  unsent_ = !ciphertext.empty();
  if (!unsent_) return false;
  pieces_ = {{const_cast<std::byte*>(ciphertext.data()), ciphertext.size()}};  // only read from
  part_.msg_iov = pieces_.data();
  part_.msg_iovlen = 1;
  where_->send(fd_, &part_, &kernel_);
  return true;
}

void SocketRequest::cancel_there() {
  cancelled_ = true;
  where_->cancel(&kernel_);
  if (!at_home()) home_->hand(&cancel_end_);
}

/// Makes `part_` the next bytes of the message, and returns how many.
size_t SocketRequest::cut_part(size_t bytes_max) {
  pieces_.clear();
  size_t room = bytes_max;
  for (size_t i = 0; i < message_->msg_iovlen && room > 0; ++i) {
    const iovec& piece = message_->msg_iov[i];
    pieces_.push_back({piece.iov_base, std::min(piece.iov_len, room)});
    room -= pieces_.back().iov_len;
  }
  part_ = {};
  part_.msg_iov = pieces_.data();
  part_.msg_iovlen = pieces_.size();
  return bytes_max - room;
}

/// Adds the payload among the next `bytes` bytes of the message to the checksums.
void SocketRequest::add_payload(size_t bytes) {
  for (const iovec* piece = message_->msg_iov; payload_left_ > 0 && bytes > 0; ++piece) {
    const size_t part = std::min({piece->iov_len, bytes, payload_left_});
    sums_->add_early({static_cast<const std::byte*>(piece->iov_base), part});
    payload_left_ -= part;
    bytes -= part;
  }
}

/// Handles the result of one kernel request, and tells whether there is more to do.
bool SocketRequest::goes_on(int32_t result) {
  if (result <= 0) return false;
  const auto bytes = static_cast<size_t>(result);
  bytes_ += bytes;
  if (kind_ == RequestKind::receive) add_payload(bytes);
  skip(message_, bytes);
  if (cancelled_ || message_->msg_iovlen == 0) return false;
  if (kind_ == RequestKind::receive) return payload_left_ > 0;
  return !zero_copy_copied_;  // else the caller changes to plain sends
}

void SocketRequest::ended_there() {
  running_ = false;
  end_when_ready();
}

void SocketRequest::cancelled_there() {
  cancelling_ = false;
  end_when_ready();
}

void SocketRequest::end_when_ready() {
  if (!in_flight()) ended_(result_);
}
}  // namespace terrace
