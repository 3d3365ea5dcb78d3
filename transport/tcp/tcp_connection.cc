#include "transport/tcp/tcp_connection.h"

#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/ioctl.h>

#include <algorithm>
#include <cerrno>
#include <utility>

#include "base/check.h"
#include "base/limits.h"
#include "transport/frames/peer_status.h"

namespace terrace {
namespace {

constexpr size_t kDiscardBytes = 256 * kKiB;
constexpr size_t kSendBytesMin = 512 * kKiB;  // of several frames; less costs too much CPU
constexpr size_t kIoThreadBytes =
    64 * kMiB;  // of one request on an I/O thread; each wakes the loop
constexpr size_t kLowWaterBytes = 256 * kKiB;
constexpr size_t kLongFrameLowWaterBytes = 2 * kMiB;

constexpr int kReleaseSteps = 4;  // in zero_copy_release_timeout

void set_option(int fd, int level, int name, int value) {
  // Errors are ignored: these options only tune the connection.
  (void)::setsockopt(fd, level, name, &value, sizeof(value));
}

void set_up_socket(int fd, const TcpOptions& options) {
  // io_uring answers EAGAIN instead of waiting on a non-blocking descriptor.
  const int flags = ::fcntl(fd, F_GETFL);
  if (flags >= 0 && (flags & O_NONBLOCK) != 0) (void)::fcntl(fd, F_SETFL, flags & ~O_NONBLOCK);
  set_option(fd, IPPROTO_TCP, TCP_NODELAY, 1);
  // The kernel detects a dead host. tick() detects a peer that is only stuck.
  const auto stall_ms =
      std::chrono::duration_cast<std::chrono::milliseconds>(options.send_stall_timeout).count();
  set_option(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, static_cast<int>(stall_ms));
  set_option(fd, SOL_SOCKET, SO_KEEPALIVE, 1);
  set_option(fd, IPPROTO_TCP, TCP_KEEPIDLE, 10);
  set_option(fd, IPPROTO_TCP, TCP_KEEPINTVL, 5);
  set_option(fd, IPPROTO_TCP, TCP_KEEPCNT, 3);
  if (options.socket_buffer_bytes > 0) {
    set_option(fd, SOL_SOCKET, SO_SNDBUF, static_cast<int>(options.socket_buffer_bytes));
    set_option(fd, SOL_SOCKET, SO_RCVBUF, static_cast<int>(options.socket_buffer_bytes));
  }
}

/// Makes the kernel release the memory of a zero-copy send. A peer that stopped reading could hold
/// it for an unlimited time.
void reset_connection(int fd) {
  sockaddr none{};
  none.sa_family = AF_UNSPEC;
  (void)::connect(fd, &none, sizeof(none));
}

}  // namespace

TcpShared::TcpShared(Loop* the_loop, TransportHandler* the_handler, const TcpOptions& the_options)
    : loop(the_loop),
      handler(the_handler),
      options(the_options),
      scheduler(this),
      discard(std::make_unique_for_overwrite<std::byte[]>(kDiscardBytes)) {
  TERRACE_CHECK(options.turn_bytes_max > 0 && options.turn_bytes_urgent > 0);
}

void SendScheduler::add(TcpConnection* connection) {
  waiting_.push_back(connection);
  if (!std::exchange(scheduled_, true)) shared_->loop->defer([this] { run(); });
}

void SendScheduler::remove(TcpConnection* connection) {
  std::erase(waiting_, connection);
}

void SendScheduler::run() {
  scheduled_ = false;
  // Sends the oldest frame of all connections first. The frames of one layer are spread over
  // several connections. If the connections took turns, all layers would finish at the same time.
  const size_t turn = shared_->turn_bytes();
  for (size_t bytes = 0; bytes < turn && !waiting_.empty();) {
    const auto oldest = std::min_element(
        waiting_.begin(), waiting_.end(), [](const TcpConnection* a, const TcpConnection* b) {
          return a->queue().front_order() < b->queue().front_order();
        });
    TcpConnection* const next = *oldest;
    waiting_.erase(oldest);
    bytes += next->send_now(std::min(std::max(next->queue().front_left(), kSendBytesMin), turn));
  }
  if (waiting_.empty()) return;
  scheduled_ = true;
  shared_->loop->defer([this] { run(); });
}

TcpConnection::TcpConnection(TcpShared* shared, Fd fd, uint32_t index, Owner* owner)
    : shared_(shared),
      fd_(std::move(fd)),
      index_(index),
      owner_(owner),
      receiver_(this, {shared->discard.get(), kDiscardBytes}, shared->options.payload_bytes_max),
      zero_copy_(shared->options.zero_copy && shared->loop->has_zero_copy_send()),
      receive_(shared->loop, [this](int32_t result) { on_received(result); }),
      send_(shared->loop, [this](int32_t result) { on_sent(result); }) {
  if (!has_socket()) return;
  receiver_.rest();
  set_up_socket(fd_.get(), shared_->options);
  shared_->metrics.connections.add();
}

TcpConnection::~TcpConnection() {
  TERRACE_CHECK(idle());
  if (scheduled_) shared_->scheduler.remove(this);
  if (has_socket()) shared_->metrics.connections.sub();
}

void TcpConnection::use_io_thread() {
  if (shared_->options.io_threads == nullptr) return;
  Loop* const thread = shared_->options.io_threads->next();
  discard_ = std::make_unique_for_overwrite<std::byte[]>(kDiscardBytes);
  receiver_.set_discard({discard_.get(), kDiscardBytes});
  receive_.move_to(thread);
  if (tls_ == nullptr || !receive_.in_flight()) return send_.move_to(thread);
  next_thread_ = thread;  // one thread at a time may use the stream
  receive_.cancel();
}

Status TcpConnection::use_tls(TlsCredentials::Shared credentials, const std::string& peer_name) {
  TERRACE_ASSIGN_OR_RETURN(tls_, TlsStream::open(fd_.get(), std::move(credentials), peer_name));
  receive_.use_tls(tls_.get());
  send_.use_tls(tls_.get());
  shaking_hands_ = true;
  zero_copy_ = false;
  return ok_status();
}

size_t TcpConnection::request_bytes(const SocketRequest& request) const {
  return request.moved() ? kIoThreadBytes : shared_->turn_bytes();
}

void TcpConnection::connect(const SocketAddress& address) {
  address_ = address;
  shared_->loop->connect(fd_.get(), address_.get(), address_.length, &connect_);
}

void TcpConnection::on_connected(int32_t result) {
  if (closing_) {
    if (idle()) owner_->closed(this);
    return;
  }
  if (result == 0) return shaking_hands_ ? arm_receive() : owner_->connected(this);
  Status why = error(StatusCode::kUnavailable, errno_status(-result, "connect").message());
  owner_->failed(this, CloseReason::peer_closed, std::move(why));
}

void TcpConnection::receive(ReceiveMode mode) {
  const bool was_paused = receiver_.mode() == ReceiveMode::paused;
  receiver_.set_receive_mode(mode);
  if (was_paused) {
    const Status status = receiver_.received(0);
    if (closing_) return;
    if (!status.ok()) return owner_->failed(this, CloseReason::bad_frame, status);
  }
  arm_receive();
}

void TcpConnection::arm_receive() {
  if (closing_ || receive_.in_flight() || receiver_.mode() == ReceiveMode::paused) return;
  shared_->metrics.receives.add();
  if (shaking_hands_) return receive_.shake_hands(fd_.get());
  const std::span<iovec> pieces = receiver_.next_buffers(request_bytes(receive_));
  receive_message_ = {};
  receive_message_.msg_iov = pieces.data();
  receive_message_.msg_iovlen = pieces.size();
  receive_.receive(fd_.get(), &receive_message_, receiver_.payload_left(), low_water_max(),
                   receiver_.sums());
}

/// How much of a payload may gather in the socket before the receiver wakes. Each wake costs both
/// sides CPU time, but what has gathered is copied after the frame's last byte has arrived.
size_t TcpConnection::low_water_max() const {
  const FrameHeader& frame = receiver_.header();
  const bool is_long = frame.payload_bytes > kFramePayloadBytesMax;
  if (is_long && receive_.moved()) return kLongFrameLowWaterBytes;
  if (tls_ != nullptr) return kLowWaterBytes;  // OpenSSL takes no more than that in a turn
  // Short writes may belong to a first layer, which an engine waits for.
  const bool is_put = frame.type == FrameType::read_data;
  return is_long || is_put ? kFramePayloadBytesMax : kLowWaterBytes;
}

/// Includes the bytes that gather below the low-water mark, so that a slow peer does not stall.
uint64_t TcpConnection::receive_progress() const {
  int gathered = 0;
  if (receiver_.payload_left() > 0) (void)::ioctl(fd_.get(), FIONREAD, &gathered);
  return receive_.progress() + static_cast<uint64_t>(gathered);
}

void TcpConnection::on_received(int32_t result) {
  const uint64_t release = std::exchange(release_frame_, 0);
  const bool rests = std::exchange(rest_wanted_, false) && result <= 0;
  if (closing_) {
    if (idle()) owner_->closed(this);
    return;
  }
  if (next_thread_ != nullptr) {
    send_.move_to(std::exchange(next_thread_, nullptr));
    pump();
  }
  Status status;
  CloseReason reason = shaking_hands_ ? CloseReason::handshake : CloseReason::peer_closed;
  if (shaking_hands_ && result == 0) {
    shaking_hands_ = false;
    if (address_.length > 0) return owner_->connected(this);  // this side has connected
  } else if (result > 0) {
    shared_->metrics.bytes_in.add(static_cast<uint64_t>(result));
    status = receiver_.received(static_cast<size_t>(result));
    reason = CloseReason::bad_frame;
    owner_->bytes_arrived(this);
  } else if (result == 0) {
    status = error(StatusCode::kUnavailable, receiver_.mid_frame()
                                                 ? "the peer closed in the middle of a frame"
                                                 : "the peer closed");
  } else if (!was_interrupted(result)) {
    status = receive_.error_of(result, "receive");
  }
  if (release != 0) {
    // The payload may have been completed meanwhile, and another frame begun.
    if (status.ok() && receiver_.frame_number() == release) receiver_.discard_payload();
    owner_->payload_released(this);
  }
  if (closing_) {
    if (idle()) owner_->closed(this);
    return;
  }
  if (!status.ok()) return owner_->failed(this, reason, std::move(status));
  if (rests) receiver_.rest();
  arm_receive();
}

void TcpConnection::rest() {
  TERRACE_CHECK(index_ == 0 && !send_.in_flight() && !receiver_.mid_frame());
  if (tls_ != nullptr) tls_->rest();
  rest_wanted_ = receive_.in_flight();
  receive_.cancel();
}

bool TcpConnection::release_payload() {
  if (!receive_.in_flight()) {
    receiver_.discard_payload();
    return true;
  }
  if (release_frame_ == 0) {
    release_frame_ = receiver_.frame_number();
    receive_.cancel();
  }
  return false;
}

Status TcpConnection::frame_begins(const FrameHeader& header, std::span<const std::byte> body,
                                   std::vector<iovec>* destinations) {
  if (closing_) return StatusCode::kUnavailable;
  shared_->metrics.frames_in.add();
  return owner_->frame_begins(this, header, body, destinations);
}

Status TcpConnection::frame_ends(const FrameHeader& header, std::span<const std::byte> body) {
  if (closing_) return StatusCode::kUnavailable;
  return owner_->frame_ends(this, header, body);
}

void TcpConnection::push(OutFrame frame) {
  shared_->metrics.queued_bytes.add(frame.bytes());
  shared_->metrics.frames_out.add();
  frame.order = ++shared_->frames;
  queue_.push(std::move(frame));
}

void TcpConnection::pump() {
  if (closing_ || scheduled_ || send_.in_flight() || next_thread_ != nullptr) return;
  if (!has_socket() || connect_.in_flight() || shaking_hands_) return;
  if (turn_end_.armed() || !has_bytes_to_send()) return;
  if (index_ == 0 || send_.moved()) {
    send_now(request_bytes(send_));
  } else {
    scheduled_ = true;
    shared_->scheduler.add(this);
  }
}

size_t TcpConnection::send_now(size_t bytes_max) {
  scheduled_ = false;
  if (closing_ || send_.in_flight() || !has_bytes_to_send()) return 0;
  const std::span<iovec> pieces = queue_.gather(bytes_max);
  size_t bytes = 0;
  for (const iovec& piece : pieces) bytes += piece.iov_len;
  send_message_ = {};
  send_message_.msg_iov = pieces.data();
  send_message_.msg_iovlen = pieces.size();
  sending_zero_copy_ = zero_copy_ && bytes >= shared_->options.zero_copy_bytes_min;
  if (sending_zero_copy_) {
    send_.send_zero_copy(fd_.get(), &send_message_);
    shared_->metrics.zero_copy_sends.add();
  } else {
    send_.send(fd_.get(), &send_message_);
  }
  shared_->metrics.sends.add();
  return bytes;
}

bool TcpConnection::zero_copy_refused(int32_t result) {
  const bool was = std::exchange(sending_zero_copy_, false);
  if (!was) return false;
  const bool refused = result == -EOPNOTSUPP || result == -EINVAL || result == -ENOBUFS ||
                       result == -ENOMEM;  // the last two: pages that may not be pinned
  if (refused || send_.zero_copy_copied()) {
    zero_copy_ = false;
    shared_->metrics.zero_copy_fallbacks.add();
  }
  return refused;
}

void TcpConnection::on_sent(int32_t result) {
  shared_->loop->disarm(&release_timer_);
  const bool again = zero_copy_refused(result) || was_interrupted(result);
  const auto taken = static_cast<size_t>(std::max(result, 0));
  const uint64_t before = queue_.bytes();
  std::vector<EndedFrame> ended;
  queue_.advance(taken, &ended);
  shared_->metrics.bytes_out.add(taken);
  shared_->metrics.queued_bytes.sub(before - queue_.bytes());
  owner_->frames_ended(ended);
  if (closing_) {
    if (idle()) owner_->closed(this);
    return;
  }
  if (result < 0 && !again) {
    return owner_->failed(this, CloseReason::peer_closed, send_.error_of(result, "send"));
  }
  if (!send_.moved()) return pump();
  // The frames that replace the sent ones join the next request, so that it lasts longer.
  shared_->loop->arm(&turn_end_, shared_->loop->now());
}

void TcpConnection::reclaim_frames(const std::function<bool(const OutFrame&)>& which,
                                   Nanos patience) {
  const uint64_t before = queue_.bytes();
  std::vector<EndedFrame> ended;
  const bool held = queue_.reclaim(which, &ended);
  shared_->metrics.queued_bytes.sub(before - queue_.bytes());
  if (held && send_.in_flight()) {
    send_.cancel();
    if (release_timer_.armed()) {
      release_left_ = std::min(release_left_, patience);
    } else if (sending_zero_copy_ && !closing_) {
      release_left_ = patience;
      shared_->loop->arm(&release_timer_, shared_->loop->now() + release_step());
    }
  }
  owner_->frames_ended(ended);
}

Nanos TcpConnection::release_step() const {
  return std::max(shared_->options.zero_copy_release_timeout / kReleaseSteps, Nanos(1));
}

/// Counts only the steps in which this loop and the I/O thread both ran. While one of them waits
/// for a CPU, the memory may be free already, and closing would not report that any sooner.
void TcpConnection::on_release_step() {
  if (!send_.cancelling()) release_left_ -= release_step();
  if (release_left_ <= Nanos(0)) {
    return owner_->failed(this, CloseReason::stalled,
                          error(StatusCode::kUnavailable,
                                "the peer did not acknowledge a cancelled zero-copy send in time"));
  }
  send_.cancel();  // its confirmation shows that the I/O thread runs
  shared_->loop->arm(&release_timer_, shared_->loop->now() + release_step());
}

void TcpConnection::begin_close() {
  if (closing_) return;
  closing_ = true;
  if (!has_socket()) return;
  shared_->loop->disarm(&turn_end_);
  shared_->loop->disarm(&release_timer_);
  if (sending_zero_copy_ && send_.in_flight()) {
    reset_connection(fd_.get());
  } else {
    (void)::shutdown(fd_.get(), SHUT_RDWR);
  }
  receive_.cancel();
  send_.cancel();
  shared_->loop->cancel(&connect_);
}

void TcpConnection::clear_queue(const Status& why, std::vector<EndedFrame>* ended) {
  TERRACE_CHECK(idle());
  shared_->metrics.queued_bytes.sub(queue_.bytes());
  queue_.clear(why, ended);
}

TcpConnection::Stall TcpConnection::tick() {
  if (send_.in_flight()) ++stall_.send_ticks;
  if (receiver_.mid_frame() && receive_.in_flight()) ++stall_.receive_ticks;
  const uint64_t sent = send_.progress();
  const uint64_t received = receive_progress();
  const bool has_sent = sent != std::exchange(sent_at_tick_, sent);
  const bool has_received = received != std::exchange(received_at_tick_, received);
  if (has_sent || !send_.in_flight()) stall_.send_ticks = 0;
  if (has_received || !receiver_.mid_frame()) stall_.receive_ticks = 0;
  const bool unfinished = send_.in_flight() || has_bytes_to_send() || receiver_.mid_frame();
  stall_.quiet = !has_sent && !has_received && !unfinished;
  return stall_;
}
}  // namespace terrace
