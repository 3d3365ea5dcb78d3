#include "transport/tls/tls_stream.h"

#include <arpa/inet.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>
#include <sys/socket.h>

#include <algorithm>
#include <cerrno>
#include <utility>

#include "base/check.h"

namespace terrace {

/// The functions by which OpenSSL reads from the socket and writes to out_.
struct TlsSocket {
  static TlsStream* stream_of(BIO* bio) { return static_cast<TlsStream*>(BIO_get_data(bio)); }

  static int read(BIO* bio, char* into, int bytes) {
    TlsStream* const stream = stream_of(bio);
    BIO_clear_retry_flags(bio);
    if (bytes <= 0) return 0;
    if (stream->allowance_ > 0) {
      const ssize_t got = ::recv(stream->fd_, into, static_cast<size_t>(bytes), MSG_DONTWAIT);
      if (got > 0) {
        stream->allowance_ -= std::min(stream->allowance_, static_cast<size_t>(got));
        return static_cast<int>(got);
      }
      if (got == 0 || (errno != EAGAIN && errno != EWOULDBLOCK && errno != EINTR)) {
        stream->ended_ = true;
        return 0;
      }
    }
    BIO_set_retry_read(bio);
    return -1;
  }
  static int write(BIO* bio, const char* from, int bytes) {
    BIO_clear_retry_flags(bio);
    const auto* const begin = reinterpret_cast<const std::byte*>(from);
    std::vector<std::byte>& out = stream_of(bio)->out_;
    out.insert(out.end(), begin, begin + bytes);
    return bytes;
  }
  static long control(BIO*, int command, long, void*) { return command == BIO_CTRL_FLUSH ? 1 : 0; }

  /// Lives as long as the process.
  static const BIO_METHOD* method() {
    static const BIO_METHOD* const made = [] {
      BIO_METHOD* const method = BIO_meth_new(BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "loop");
      TERRACE_CHECK(method != nullptr);
      BIO_meth_set_read(method, &TlsSocket::read);
      BIO_meth_set_write(method, &TlsSocket::write);
      BIO_meth_set_ctrl(method, &TlsSocket::control);
      return method;
    }();
    return made;
  }
};

namespace {
constexpr size_t kRecordBytes = SSL3_RT_MAX_PLAIN_LENGTH;  // 16 KiB
constexpr size_t kRecordOverhead = 32;                     // header, type and tag: 22 in TLS 1.3
constexpr size_t kKeptBytesMax = 64u << 10;                // of an idle connection

bool is_ip_address(const std::string& name) {
  in6_addr address{};
  return ::inet_pton(AF_INET, name.c_str(), &address) == 1 ||
         ::inet_pton(AF_INET6, name.c_str(), &address) == 1;
}

/// Makes OpenSSL compare the peer's certificate with the name.
bool expect_name(SSL* ssl, const std::string& name) {
  if (is_ip_address(name)) {
    return X509_VERIFY_PARAM_set1_ip_asc(SSL_get0_param(ssl), name.c_str()) == 1;
  }
  return SSL_set1_host(ssl, name.c_str()) == 1 && SSL_set_tlsext_host_name(ssl, name.c_str()) == 1;
}
}  // namespace

StatusOr<std::unique_ptr<TlsStream>> TlsStream::open(int fd, TlsCredentials::Shared credentials,
                                                     const std::string& peer_name) {
  std::unique_ptr<TlsStream> stream(new TlsStream(fd));
  stream->credentials_ = std::move(credentials);
  stream->ssl_ = SSL_new(stream->credentials_->context());
  BIO* const bio = BIO_new(TlsSocket::method());
  if (stream->ssl_ == nullptr || bio == nullptr) {
    BIO_free(bio);
    return error(StatusCode::kResourceExhausted, "TLS: no memory for a connection");
  }
  BIO_set_data(bio, stream.get());
  BIO_set_init(bio, 1);
  SSL_set_bio(stream->ssl_, bio, bio);
  if (peer_name.empty()) {
    SSL_set_accept_state(stream->ssl_);
  } else {
    SSL_set_connect_state(stream->ssl_);
    if (!expect_name(stream->ssl_, peer_name)) {
      return error(StatusCode::kInvalidArgument, "TLS: \"" + peer_name + "\" is not a host name");
    }
  }
  return stream;
}

TlsStream::~TlsStream() {
  SSL_free(ssl_);
}

bool TlsStream::established() const {
  return SSL_is_init_finished(ssl_) == 1;
}

/// OK if OpenSSL only waits for the socket.
Status TlsStream::failure(int result, const char* what) {
  const int kind = SSL_get_error(ssl_, result);
  if (kind == SSL_ERROR_WANT_READ) return ok_status();
  if (ended_ || kind == SSL_ERROR_ZERO_RETURN) {
    ERR_clear_error();
    return error(StatusCode::kUnavailable, "the peer closed");
  }
  const long verdict = SSL_get_verify_result(ssl_);
  const char* const reason = ERR_reason_error_string(ERR_peek_error());
  const std::string why = verdict != X509_V_OK ? X509_verify_cert_error_string(verdict)
                          : reason != nullptr  ? reason
                                               : "unknown reason";
  ERR_clear_error();
  return error(StatusCode::kUnauthenticated, std::string(what) + ": " + why);
}

Status TlsStream::shake_hands() {
  ERR_clear_error();
  const int result = SSL_do_handshake(ssl_);
  return result == 1 ? ok_status() : failure(result, "TLS handshake");
}

StatusOr<size_t> TlsStream::read(std::span<const iovec> pieces) {
  size_t total = 0;
  ERR_clear_error();  // SSL_get_error() also looks at errors that other calls left on the thread
  for (const iovec& piece : pieces) {
    for (size_t filled = 0; filled < piece.iov_len;) {
      size_t got = 0;
      const int result = SSL_read_ex(ssl_, static_cast<std::byte*>(piece.iov_base) + filled,
                                     piece.iov_len - filled, &got);
      if (result != 1) {
        if (total == 0) TERRACE_RETURN_IF_ERROR(failure(result, "TLS"));
        ERR_clear_error();  // an error after some bytes returns with the next call
        return total;
      }
      filled += got;
      total += got;
    }
  }
  return total;
}

Status TlsStream::write_record(std::span<const std::byte> bytes) {
  size_t written = 0;
  ERR_clear_error();
  const int result = SSL_write_ex(ssl_, bytes.data(), bytes.size(), &written);
  if (result == 1 && written == bytes.size()) return ok_status();
  TERRACE_RETURN_IF_ERROR(failure(result, "TLS"));
  return error(StatusCode::kInternal, "TLS: a write waits for the peer");
}

/// Small pieces share a record, because each costs time and bytes. Large ones are not copied.
Status TlsStream::write(std::span<const iovec> pieces) {
  staged_.clear();
  size_t bytes = 0;
  for (const iovec& piece : pieces) bytes += piece.iov_len;
  out_.reserve(out_.size() + bytes + (bytes / kRecordBytes + 2) * kRecordOverhead);
  for (const iovec& piece : pieces) {
    std::span<const std::byte> rest(static_cast<const std::byte*>(piece.iov_base), piece.iov_len);
    while (!rest.empty()) {
      if (staged_.empty() && rest.size() >= kRecordBytes) {
        const size_t whole = rest.size() - rest.size() % kRecordBytes;
        TERRACE_RETURN_IF_ERROR(write_record(rest.first(whole)));
        rest = rest.subspan(whole);
        continue;
      }
      const size_t part = std::min(rest.size(), kRecordBytes - staged_.size());
      staged_.insert(staged_.end(), rest.begin(), rest.begin() + static_cast<ptrdiff_t>(part));
      rest = rest.subspan(part);
      if (staged_.size() < kRecordBytes) continue;
      TERRACE_RETURN_IF_ERROR(write_record(staged_));
      staged_.clear();
    }
  }
  return staged_.empty() ? ok_status() : write_record(staged_);
}

std::span<const std::byte> TlsStream::next_to_send() {
  TERRACE_CHECK(sent_ <= sending_.size());
  if (sent_ == sending_.size()) {
    sent_ = 0;
    sending_.clear();
    sending_.swap(out_);
    if (sending_.empty() && out_.capacity() > kKeptBytesMax) std::vector<std::byte>().swap(out_);
  }
  return std::span(sending_).subspan(sent_);
}

void TlsStream::rest() {
  if (has_unsent()) return;
  sent_ = 0;
  std::vector<std::byte>().swap(out_);
  std::vector<std::byte>().swap(sending_);
  std::vector<std::byte>().swap(staged_);
}
}  // namespace terrace
