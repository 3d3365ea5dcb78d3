#include "transport/tls/tls_credentials.h"

#include <openssl/crypto.h>
#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/ssl.h>
#include <openssl/x509.h>
#include <openssl/x509v3.h>

#include <string_view>

#include "base/clock.h"
#include "base/system/text_file.h"

namespace terrace {
namespace {

constexpr size_t kPemBytesMax = 4u << 20;
/// A receive takes several records at once. Longer buffers do not stay in the cache.
constexpr size_t kReadAheadBytes = 64u << 10;
// AES-128 first, because it is faster and strong enough.
constexpr char kCiphers[] =
    "TLS_AES_128_GCM_SHA256:TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256";

// gRPC's threads and those of an open client outlive main(), so OpenSSL must not free its state at
// exit. Only the first call of OpenSSL in a process can say so.
[[gnu::constructor]] void keep_openssl_at_exit() {
  OPENSSL_init_crypto(OPENSSL_INIT_NO_ATEXIT, nullptr);
}

struct FreeOpenssl {
  void operator()(BIO* bio) const { BIO_free(bio); }
  void operator()(X509* certificate) const { X509_free(certificate); }
  void operator()(EVP_PKEY* key) const { EVP_PKEY_free(key); }
  void operator()(SSL_CTX* context) const { SSL_CTX_free(context); }
  void operator()(SSL* ssl) const { SSL_free(ssl); }
};
template <class T>
using Owned = std::unique_ptr<T, FreeOpenssl>;

Status bad_file(const std::string& file, const std::string& why) {
  ERR_clear_error();
  return error(StatusCode::kInvalidArgument, "TLS: " + file + " " + why);
}

/// The file's lines without blanks around them, and without empty ones. OpenSSL accepts neither
/// within a certificate, but text that was copied from a page or from YAML has them.
StatusOr<std::string> read_pem(const std::string& file) {
  const StatusOr<std::string> text = read_text_file(file, kPemBytesMax, BadLines::keep);
  if (!text.ok()) {
    const bool wrong = text.status().code() == StatusCode::kInvalidArgument;
    if (wrong) return error(StatusCode::kInvalidArgument, "TLS: " + text.status().message());
    return error(StatusCode::kNotFound,
                 "TLS: " + file + " cannot be read (" + text.status().message() + ")");
  }
  std::string pem;
  std::string_view line;
  for (size_t at = 0; (at = text->find_first_not_of(" \t\r\n", at)) != std::string::npos;
       at += line.size()) {
    line = std::string_view(*text).substr(at, text->find_first_of("\r\n", at) - at);
    pem.append(line.substr(0, line.find_last_not_of(" \t") + 1)) += '\n';
  }
  // OpenSSL would take the beginning of the next certificate for a comment.
  if (!line.empty() && text->ends_with(line) &&
      std::string_view("-----BEGIN CERTIFICATE-----").starts_with(line)) {
    return bad_file(file, "is incomplete: it ends in the first line of a certificate");
  }
  return pem;
}

Owned<BIO> reader_of(const std::string& pem) {
  return Owned<BIO>(BIO_new_mem_buf(pem.data(), static_cast<int>(pem.size())));
}

Owned<X509> next_certificate(BIO* bio) {
  return Owned<X509>(PEM_read_bio_X509(bio, nullptr, nullptr, nullptr));
}

/// Whether the last read stopped at the end of the text, and not at damaged text.
bool at_end_of_pem() {
  const bool end = ERR_GET_REASON(ERR_peek_last_error()) == PEM_R_NO_START_LINE;
  ERR_clear_error();
  return end;
}

/// A key with a passphrase is refused, because a service cannot ask for it.
int no_passphrase(char*, int, int, void*) {
  return -1;
}

/// Fails only for what every client refuses, whichever CAs it has. Clients may know another path
/// above the certificate's issuer.
int verify_without_trust(int good, X509_STORE_CTX* store) {
  const int fault = X509_STORE_CTX_get_error(store);
  const bool for_all =
      fault == X509_V_ERR_CERT_NOT_YET_VALID || fault == X509_V_ERR_CERT_HAS_EXPIRED ||
      fault == X509_V_ERR_INVALID_PURPOSE || fault == X509_V_ERR_CERT_SIGNATURE_FAILURE;
  return good == 1 || !for_all || X509_STORE_CTX_get_error_depth(store) > 1 ? 1 : 0;
}
}  // namespace

TlsCredentials::~TlsCredentials() {
  SSL_CTX_free(context_);
}

StatusOr<TlsCredentials::Shared> TlsCredentials::load(const TlsFiles& files, Side side) {
  const std::shared_ptr<TlsCredentials> made(new TlsCredentials);
  made->context_ = SSL_CTX_new(side == Side::node ? TLS_server_method() : TLS_client_method());
  if (made->context_ == nullptr) return error(StatusCode::kResourceExhausted, "TLS: no memory");
  SSL_CTX* const context = made->context_;
  SSL_CTX_set_min_proto_version(context, TLS1_3_VERSION);
  SSL_CTX_set_ciphersuites(context, kCiphers);
  SSL_CTX_set_num_tickets(context, 0);
  SSL_CTX_set_read_ahead(context, 1);
  SSL_CTX_set_default_read_buffer_len(context, kReadAheadBytes);
  SSL_CTX_set_mode(context, SSL_MODE_RELEASE_BUFFERS);
  if (!files.certificate.empty()) {
    TERRACE_RETURN_IF_ERROR(made->add_certificate(files.certificate));
    TERRACE_RETURN_IF_ERROR(made->add_key(files));
  }
  if (!files.ca.empty()) {
    TERRACE_RETURN_IF_ERROR(made->add_authorities(files.ca));
    SSL_CTX_set_verify(context, SSL_VERIFY_PEER | SSL_VERIFY_FAIL_IF_NO_PEER_CERT, nullptr);
  }
  return TlsCredentials::Shared(made);
}

Status TlsCredentials::try_handshake(const std::string& file) const {
  const Owned<SSL_CTX> trusting(SSL_CTX_new(TLS_client_method()));
  const Owned<SSL> client(trusting == nullptr ? nullptr : SSL_new(trusting.get()));
  const Owned<SSL> node(SSL_new(context_));
  BIO* near = nullptr;
  BIO* far = nullptr;
  if (!client || !node || BIO_new_bio_pair(&near, 0, &far, kPemBytesMax) != 1) {
    return error(StatusCode::kResourceExhausted, "TLS: no memory");
  }
  SSL_set_bio(client.get(), near, near);
  SSL_set_bio(node.get(), far, far);
  SSL_set_verify(client.get(), SSL_VERIFY_PEER, verify_without_trust);
  // OpenSSL checks the dates of the chain's last certificate only if it trusts that one.
  STACK_OF(X509)* chain = nullptr;
  SSL_CTX_get0_chain_certs(context_, &chain);
  for (int i = 0; i < sk_X509_num(chain); ++i) {
    X509_STORE_add_cert(SSL_CTX_get_cert_store(trusting.get()), sk_X509_value(chain, i));
  }
  X509_VERIFY_PARAM_set_flags(SSL_get0_param(client.get()), X509_V_FLAG_PARTIAL_CHAIN);
  ERR_clear_error();
  (void)SSL_connect(client.get());
  (void)SSL_accept(node.get());
  if (SSL_connect(client.get()) == 1) return ok_status();
  const long verdict = SSL_get_verify_result(client.get());
  if (verdict == X509_V_OK) return bad_file(file, "has a type of key that TLS 1.3 cannot use");
  return bad_file(
      file, std::string("would be refused by clients: ") + X509_verify_cert_error_string(verdict));
}

Status TlsCredentials::add_certificate(const std::string& file) {
  TERRACE_ASSIGN_OR_RETURN(pem_.certificate, read_pem(file));
  const Owned<BIO> bio = reader_of(pem_.certificate);
  const Owned<X509> own = next_certificate(bio.get());
  if (own == nullptr) return bad_file(file, "has no certificate in PEM form");
  if (SSL_CTX_use_certificate(context_, own.get()) != 1) return bad_file(file, "cannot be used");
  while (Owned<X509> link = next_certificate(bio.get())) {
    if (SSL_CTX_add0_chain_cert(context_, link.get()) != 1) return bad_file(file, "cannot be used");
    (void)link.release();  // the context's now
  }
  if (!at_end_of_pem()) return bad_file(file, "is damaged after its first certificate");
  int days = 0, rest = 0;
  if (ASN1_TIME_diff(&days, &rest, nullptr, X509_get0_notAfter(own.get())) != 1) {
    return bad_file(file, "has no valid date of expiry");
  }
  const int64_t left = int64_t{days} * 86'400 + rest;
  if (left <= 0) return bad_file(file, "has expired: renew the certificate");
  expires_ = unix_seconds() + left;
  return ok_status();
}

Status TlsCredentials::add_key(const TlsFiles& files) {
  TERRACE_ASSIGN_OR_RETURN(pem_.key, read_pem(files.key));
  const Owned<BIO> bio = reader_of(pem_.key);
  const Owned<EVP_PKEY> key(PEM_read_bio_PrivateKey(bio.get(), nullptr, no_passphrase, nullptr));
  if (key == nullptr) return bad_file(files.key, "has no private key in PEM form, or a passphrase");
  // OpenSSL has a place for each type of key, and compares a key only with a certificate there.
  if (SSL_CTX_use_PrivateKey(context_, key.get()) == 1 && SSL_CTX_check_private_key(context_) == 1)
    return ok_status();
  return bad_file(files.key, "is not the key of the certificate in " + files.certificate);
}

Status TlsCredentials::add_authorities(const std::string& file) {
  TERRACE_ASSIGN_OR_RETURN(pem_.ca, read_pem(file));
  const Owned<BIO> bio = reader_of(pem_.ca);
  size_t count = 0;
  bool one_valid = false;
  while (const Owned<X509> authority = next_certificate(bio.get())) {
    // Decodes the extensions before threads share the certificate. OpenSSL would do it in the first
    // handshake, behind an atomic flag that the thread sanitizer cannot see.
    X509_check_purpose(authority.get(), -1, 0);
    if (X509_STORE_add_cert(SSL_CTX_get_cert_store(context_), authority.get()) != 1) {
      return bad_file(file, "cannot be used");
    }
    ++count;
    one_valid |= X509_cmp_current_time(X509_get0_notAfter(authority.get())) > 0;
  }
  if (!at_end_of_pem()) return bad_file(file, "has a damaged certificate");
  if (count == 0) return bad_file(file, "has no certificate in PEM form");
  return one_valid ? ok_status() : bad_file(file, "has only CAs that have expired");
}
}  // namespace terrace
