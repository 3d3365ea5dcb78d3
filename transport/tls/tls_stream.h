// One side of a TLS connection. Reads ciphertext from the socket without blocking, and leaves the
// ciphertext to send to the caller. Thread-confined.
#pragma once
#include <sys/uio.h>

#include <cstddef>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/status.h"
#include "transport/tls/tls_credentials.h"

struct ssl_st;  // OpenSSL's SSL

namespace terrace {

class TlsStream {
 public:
  /// `fd` outlives the stream. `peer_name`: the client's side, which checks that the node's
  /// certificate is for this host name or address. Empty: the node's side.
  static StatusOr<std::unique_ptr<TlsStream>> open(int fd, TlsCredentials::Shared credentials,
                                                   const std::string& peer_name);
  ~TlsStream();
  TlsStream(const TlsStream&) = delete;
  TlsStream& operator=(const TlsStream&) = delete;

  /// Continues the handshake with what has arrived. kUnauthenticated: the peer's certificate, or
  /// the peer does not speak TLS. kUnavailable: the connection ended.
  Status shake_hands();
  bool established() const;

  /// Allows read() to take about this many further bytes from the socket.
  void allow(size_t bytes) { allowance_ = bytes; }
  /// Decrypts into `pieces` and returns the number of bytes. 0: it needs more from the socket, or
  /// the allowance is used up. Errors as shake_hands().
  StatusOr<size_t> read(std::span<const iovec> pieces);

  /// Encrypts all of `pieces`, whose memory is free afterwards. Only when established().
  Status write(std::span<const iovec> pieces);
  /// The next ciphertext to send, valid until sent(). Other calls may produce more meanwhile.
  std::span<const std::byte> next_to_send();
  void sent(size_t count) { sent_ += count; }
  bool has_unsent() const { return sent_ < sending_.size() || !out_.empty(); }
  /// Frees the buffers for sending, unless they have ciphertext to send.
  void rest();

 private:
  friend struct TlsSocket;  // OpenSSL's view of the socket
  explicit TlsStream(int fd) : fd_(fd) {}
  Status write_record(std::span<const std::byte> bytes);
  Status failure(int result, const char* what);

  const int fd_;
  TlsCredentials::Shared credentials_;
  ssl_st* ssl_ = nullptr;
  size_t allowance_ = 0;
  bool ended_ = false;              // the peer closed the socket
  std::vector<std::byte> out_;      // ciphertext
  std::vector<std::byte> sending_;  // earlier ciphertext, which the kernel may be reading
  size_t sent_ = 0;                 // of sending_
  std::vector<std::byte> staged_;   // small pieces that share a record
};
}  // namespace terrace
