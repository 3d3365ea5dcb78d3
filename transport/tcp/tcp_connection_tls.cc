// The encrypted connection: the socket is polled, and OpenSSL reads from it. Ciphertext is sent
// through the loop. Memory of frames is free once it is encrypted. After the handshake an I/O
// thread may take the stream over; then transport/tcp/socket_request.h does this work.
#include <algorithm>
#include <utility>

#include "transport/tcp/tcp_connection.h"

namespace terrace {

Status TcpConnection::use_tls(TlsCredentials::Shared credentials, const std::string& peer_name) {
  TERRACE_ASSIGN_OR_RETURN(tls_, TlsStream::open(fd_.get(), std::move(credentials), peer_name));
  tls_client_ = !peer_name.empty();
  zero_copy_ = false;
  return ok_status();
}

Status TcpConnection::shake_hands() {
  Status status = tls_->shake_hands();
  if (!send_.in_flight()) send_ciphertext();
  return status;
}

Status TcpConnection::receive_tls(CloseReason* reason) {
  tls_->allow(shared_->turn_bytes());
  if (!tls_->established()) {
    *reason = CloseReason::handshake;
    TERRACE_RETURN_IF_ERROR(shake_hands());
    if (!tls_->established()) return ok_status();
    if (tls_client_) owner_->connected(this);
  }
  while (!closing_ && receiver_.mode() != ReceiveMode::paused) {
    *reason = CloseReason::peer_closed;
    const std::span<iovec> pieces = receiver_.next_buffers(shared_->turn_bytes());
    TERRACE_ASSIGN_OR_RETURN(const size_t bytes, tls_->read(pieces));
    if (bytes == 0) break;
    stall_.receive_ticks = 0;
    shared_->metrics.bytes_in.add(bytes);
    *reason = CloseReason::bad_frame;
    TERRACE_RETURN_IF_ERROR(receiver_.received(bytes));
  }
  // Reading can make TLS answer, for example to a change of keys.
  if (!closing_ && !send_.in_flight()) send_ciphertext();
  return ok_status();
}

bool TcpConnection::send_ciphertext() {
  const std::span<const std::byte> bytes = tls_->next_to_send();
  if (bytes.empty()) return false;
  ciphertext_ = {const_cast<std::byte*>(bytes.data()), bytes.size()};  // sendmsg only reads it
  send_message_ = {};
  send_message_.msg_iov = &ciphertext_;
  send_message_.msg_iovlen = 1;
  send_.send(fd_.get(), &send_message_);
  shared_->metrics.sends.add();
  return true;
}

size_t TcpConnection::encrypt_and_send(std::span<const iovec> pieces, size_t bytes) {
  const Status status = tls_->write(pieces);
  if (!status.ok()) {
    owner_->failed(this, CloseReason::peer_closed, status);
    return 0;
  }
  encrypted_ = bytes;
  send_ciphertext();
  return bytes;
}
}  // namespace terrace
