// A receive or a send on a socket, one at a time. It runs on the connection's own loop, or on an
// I/O thread, and always ends on the connection's own loop. Thread-confined to that loop.
//
// On an I/O thread or with TLS, a request goes on until it has moved all that it can, so that the
// connection's loop has one result to handle for each frame or more, and not one for each part that
// the socket took.
#pragma once
#include <sys/socket.h>

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <vector>

#include "base/loop/loop.h"
#include "transport/frames/run_sums.h"
#include "transport/tls/tls_stream.h"

namespace terrace {

class SocketRequest {
 public:
  /// `ended` runs on `home` once for each request, never inside the call that started it. It gets
  /// the number of bytes, or -errno.
  SocketRequest(Loop* home, std::function<void(int32_t)> ended);
  ~SocketRequest();
  SocketRequest(const SocketRequest&) = delete;
  SocketRequest& operator=(const SocketRequest&) = delete;

  /// The next requests run on this I/O thread, which outlives this object.
  void move_to(Loop* io_thread) { io_thread_ = io_thread; }
  /// Receives decrypt and sends encrypt. All requests of one stream run on the same thread.
  void use_tls(TlsStream* tls) { tls_ = tls; }
  bool moved() const { return io_thread_ != nullptr; }

  // `message` and what it points to must live until the request has ended. The request may change
  // both.

  /// The first `payload` bytes of `message` are the rest of a payload, and the kernel reports them
  /// in pieces of `low_water_max`, not every segment. A request that goes on waits for all of them,
  /// and adds them to `sums` while they are still in its cache. Otherwise, and after an error, the
  /// request ends with fewer.
  void receive(int fd, msghdr* message, size_t payload, size_t low_water_max, RunSums* sums);
  void send(int fd, msghdr* message);
  /// As Loop::send_zero_copy().
  void send_zero_copy(int fd, msghdr* message);
  /// The handshake of TLS, before all other requests. Ends with 0 if it succeeds.
  void shake_hands(int fd) { start(RequestKind::poll_readable, fd, nullptr, 0); }
  /// Requests an early end. The request still ends once, with what it has moved until then.
  void cancel();

  bool in_flight() const { return running_ || cancelling_; }
  /// Whether the I/O thread has yet to confirm the last cancel().
  bool cancelling() const { return cancelling_; }
  /// What the negative result of the last request means. `call`: "send" or "receive".
  Status error_of(int32_t result, const char* call) const;
  /// After a zero-copy send: as IoOp.
  bool zero_copy_copied() const { return zero_copy_copied_; }
  /// After a cancelled send with TLS: bytes that it counted are encrypted but not sent. The next
  /// send begins with them, and may have an empty message.
  bool has_unsent() const { return unsent_; }
  /// A number that grows whenever a receive or send gets further, also while it runs.
  uint64_t progress() const { return progress_.load(std::memory_order_relaxed); }

 private:
  void start(RequestKind kind, int fd, msghdr* message, size_t payload);
  void end_when_ready();
  bool at_home() const { return where_ == home_; }
  // On the loop that runs the request:
  void proceed();
  void start_kernel_request();
  void receive_parts();
  size_t turn_bytes() const;
  void add_progress(int32_t result);
  void set_low_water(size_t expected);
  void poll_for_records();
  void kernel_ended(int32_t result);
  void wait_ended(int32_t result);
  void cancel_there();
  size_t cut_part(size_t bytes_max);
  void add_payload(size_t bytes);
  bool goes_on(int32_t result);
  void end_there(int32_t last_result);
  void continue_handshake();
  void decrypt();
  void encrypt_and_send();
  bool send_ciphertext();
  // On `home_`, after the I/O thread is finished with the request, or with its cancellation:
  void ended_there();
  void cancelled_there();

  Loop* const home_;
  Loop* io_thread_ = nullptr;
  TlsStream* tls_ = nullptr;
  const std::function<void(int32_t)> ended_;
  bool running_ = false;
  bool starting_ = false;    // inside start()
  bool cancelling_ = false;  // the I/O thread has not handled the last cancel() yet

  // Used by one thread at a time. Handing over the tasks below passes them on.
  Loop* where_ = nullptr;  // runs the request: `home_` or the I/O thread
  RequestKind kind_ = RequestKind::receive;
  int fd_ = -1;
  msghdr* message_ = nullptr;
  size_t payload_left_ = 0;
  RunSums* sums_ = nullptr;
  size_t bytes_ = 0;  // moved so far
  int32_t result_ = 0;
  bool cancelled_ = false;
  bool zero_copy_copied_ = false;
  bool unsent_ = false;       // while a request runs: the kernel is sending ciphertext
  Status tls_failure_;        // the first; the stream cannot be used after it
  int low_water_ = 1;         // of the socket
  size_t low_water_max_ = 1;  // of the last receive
  msghdr part_{};             // of `message_`, for one step
  std::vector<iovec> pieces_;
  std::atomic<uint64_t> progress_{0};

  MethodOp<SocketRequest, &SocketRequest::kernel_ended> kernel_{this};
  HandedMethod<SocketRequest, &SocketRequest::proceed> begin_{this};
  HandedMethod<SocketRequest, &SocketRequest::cancel_there> cancel_{this};
  HandedMethod<SocketRequest, &SocketRequest::ended_there> end_{this};
  HandedMethod<SocketRequest, &SocketRequest::cancelled_there> cancel_end_{this};
};
}  // namespace terrace
