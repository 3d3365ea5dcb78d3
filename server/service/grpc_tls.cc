#include "server/service/grpc_tls.h"

#include <grpc/grpc.h>
#include <grpc/grpc_security.h>
#include <grpcpp/version_info.h>
#if __has_include(<grpc/credentials.h>)
#include <grpc/credentials.h>
#endif

#include <string>
#include <utility>

namespace terrace {
namespace {

// Server credentials that own those of gRPC's C interface.
#if GRPC_CPP_VERSION_MAJOR > 1 || GRPC_CPP_VERSION_MINOR >= 63
using CoreCredentials = grpc::ServerCredentials;
#else
class CoreCredentials : public grpc::ServerCredentials {
 public:
  explicit CoreCredentials(grpc_server_credentials* credentials) : credentials_(credentials) {}
  ~CoreCredentials() override { grpc_server_credentials_release(credentials_); }
  void SetAuthMetadataProcessor(const std::shared_ptr<grpc::AuthMetadataProcessor>&) override {}

 private:
  int AddPortToServer(const std::string& address, grpc_server* server) override {
    return grpc_server_add_http2_port(server, address.c_str(), credentials_);
  }

  grpc_server_credentials* const credentials_;
};
#endif

class ReloadingCredentials final : public CoreCredentials {
 public:
  ReloadingCredentials(std::function<TlsCredentials::Shared()> current, bool client_certificates)
      : CoreCredentials(grpc_ssl_server_credentials_create_with_options(
            grpc_ssl_server_credentials_create_options_using_config_fetcher(
                client_certificates ? GRPC_SSL_REQUEST_AND_REQUIRE_CLIENT_CERTIFICATE_AND_VERIFY
                                    : GRPC_SSL_DONT_REQUEST_CLIENT_CERTIFICATE,
                &ReloadingCredentials::fetch, this))),
        current_(std::move(current)) {}

 private:
  /// gRPC calls this for each connection, one call at a time.
  static grpc_ssl_certificate_config_reload_status fetch(
      void* self, grpc_ssl_server_certificate_config** config) {
    auto* const owner = static_cast<ReloadingCredentials*>(self);
    TlsCredentials::Shared now = owner->current_();
    if (now == owner->given_) return GRPC_SSL_CERTIFICATE_CONFIG_RELOAD_UNCHANGED;
    const TlsFiles& pem = now->pem();
    const grpc_ssl_pem_key_cert_pair pair{pem.key.c_str(), pem.certificate.c_str()};
    // gRPC insists on a CA, even if it asks clients for no certificate.
    const std::string& ca = pem.ca.empty() ? pem.certificate : pem.ca;
    *config = grpc_ssl_server_certificate_config_create(ca.c_str(), &pair, 1);
    owner->given_ = std::move(now);
    return GRPC_SSL_CERTIFICATE_CONFIG_RELOAD_NEW;
  }

  const std::function<TlsCredentials::Shared()> current_;
  TlsCredentials::Shared given_;
};
}  // namespace

std::shared_ptr<grpc::ServerCredentials> grpc_tls(std::function<TlsCredentials::Shared()> current,
                                                  bool client_certificates) {
  return std::make_shared<ReloadingCredentials>(std::move(current), client_certificates);
}
}  // namespace terrace
