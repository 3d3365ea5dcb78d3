#include "tools/evaluation/bench/tls.h"

#include <openssl/ssl.h>
#include <sys/socket.h>

#include <csignal>
#include <memory>
#include <thread>

#include "base/limits.h"
#include "tools/evaluation/bench/socket.h"

namespace terrace {
namespace {
using TlsEnd = std::unique_ptr<SSL, decltype(&SSL_free)>;

/// Gives both ends the same key. The ceiling needs no certificates, because they cost nothing after
/// the handshake.
unsigned server_key(SSL*, const char*, unsigned char* key, unsigned) {
  constexpr unsigned kKeyBytes = 32;
  std::fill_n(key, kKeyBytes, 1);
  return kKeyBytes;
}
unsigned client_key(SSL* ssl, const char*, char* name, unsigned, unsigned char* key, unsigned max) {
  std::copy_n("bench", sizeof("bench"), name);
  return server_key(ssl, name, key, max);
}

/// Null: OpenSSL has no memory.
TlsEnd tls_end(const Fd& socket) {
  const std::unique_ptr<SSL_CTX, decltype(&SSL_CTX_free)> context(SSL_CTX_new(TLS_method()),
                                                                  SSL_CTX_free);
  TlsEnd end(context == nullptr ? nullptr : SSL_new(context.get()), SSL_free);
  if (end == nullptr) return end;
  SSL_set_min_proto_version(end.get(), TLS1_3_VERSION);
  SSL_set_ciphersuites(end.get(), "TLS_AES_128_GCM_SHA256");
  SSL_set_psk_server_callback(end.get(), server_key);
  SSL_set_psk_client_callback(end.get(), client_key);
  SSL_set_num_tickets(end.get(), 0);
  SSL_set_read_ahead(end.get(), 1);
  SSL_set_default_read_buffer_len(end.get(), 64 * kKiB);
  SSL_set_fd(end.get(), socket.get());
  return end;
}

void send_over_tls(SSL* ssl, std::span<const std::byte> from, Nanos duration) {
  // Without a buffer, each record of 16 KiB would be a system call and a packet.
  BIO* const buffer = BIO_new(BIO_f_buffer());
  if (SSL_accept(ssl) != 1 || buffer == nullptr) return (void)BIO_free(buffer);
  BIO_set_write_buffer_size(buffer, 256 * kKiB);
  BIO_up_ref(SSL_get_wbio(ssl));
  SSL_set0_wbio(ssl, BIO_push(buffer, SSL_get_wbio(ssl)));
  const Stopwatch watch;
  size_t sent = 0;
  for (size_t at = 0; watch.elapsed() < duration; at = (at + kMiB) % from.size()) {
    if (SSL_write_ex(ssl, from.data() + at, kMiB, &sent) != 1) return;
  }
  (void)BIO_flush(buffer);
}
}  // namespace

StatusOr<Figure> stream_over_tls(Nanos duration, std::span<const std::byte> from,
                                 std::span<std::byte> into) {
  if (from.size() != into.size() || from.size() % kMiB != 0 || from.empty()) {
    return error(StatusCode::kInvalidArgument, "stream: want equal memories of whole MiB");
  }
  TERRACE_ASSIGN_OR_RETURN(const SocketPairs pairs, connect_pairs(1));
  const TlsEnd server = tls_end(pairs.left.front()), client = tls_end(pairs.right.front());
  if (!server || !client) return error(StatusCode::kUnavailable, "OpenSSL has no memory");
  (void)std::signal(SIGPIPE, SIG_IGN);  // OpenSSL writes without MSG_NOSIGNAL
  const Stopwatch watch;
  std::thread sender([&] {
    send_over_tls(server.get(), from, duration);
    ::shutdown(pairs.left.front().get(), SHUT_WR);
  });
  uint64_t bytes = 0;
  size_t got = 0;
  for (bool good = SSL_connect(client.get()) == 1; good; bytes += std::exchange(got, 0)) {
    const std::span<std::byte> rest = into.subspan(bytes % into.size());
    good = SSL_read_ex(client.get(), rest.data(), rest.size(), &got) == 1;
  }
  ::shutdown(pairs.right.front().get(), SHUT_RDWR);
  sender.join();
  if (bytes == 0) return error(StatusCode::kUnavailable, "OpenSSL has moved nothing");
  return watch.figure(bytes);
}
}  // namespace terrace
