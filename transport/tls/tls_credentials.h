// The certificates for TLS of one side, read from PEM files and checked. Immutable, so threads and
// connections can share them: a connection keeps those with which it began.
#pragma once
#include <cstdint>
#include <memory>
#include <string>

#include "base/status.h"

struct ssl_ctx_st;  // OpenSSL's SSL_CTX

namespace terrace {

struct TlsFiles {
  std::string certificate;  // of this side, then its intermediate certificates. Empty: none
  std::string key;          // of the certificate
  std::string ca;           // who may sign the peer's certificate. Empty: the peer needs none
  bool operator==(const TlsFiles&) const = default;
};

class TlsCredentials {
 public:
  using Shared = std::shared_ptr<const TlsCredentials>;
  enum class Side : uint8_t { node, client };
  /// kNotFound: a file cannot be read. kInvalidArgument: a file is damaged, the key belongs to
  /// another certificate, or the certificate or all CAs have expired. Messages name the file.
  /// Blocks.
  static StatusOr<Shared> load(const TlsFiles& files, Side side);
  ~TlsCredentials();

  /// For the node's side: shakes hands in memory with a client that trusts every CA.
  /// kInvalidArgument says why clients cannot connect now. `file` is the certificate's, for it.
  Status try_handshake(const std::string& file) const;

  /// The contents of the files, for gRPC.
  const TlsFiles& pem() const { return pem_; }
  /// When the certificate expires, in seconds since 1970; 0: there is none.
  int64_t expires() const { return expires_; }
  ssl_ctx_st* context() const { return context_; }

 private:
  TlsCredentials() = default;
  Status add_certificate(const std::string& file);
  Status add_key(const TlsFiles& files);
  Status add_authorities(const std::string& file);

  TlsFiles pem_;
  int64_t expires_ = 0;
  ssl_ctx_st* context_ = nullptr;
};
}  // namespace terrace
