#include "server/service/server_certificate.h"

#include <string>
#include <utility>
#include <vector>

#include "base/system/log.h"
#include "server/service/option.h"

namespace terrace {

Status check_tls_options(const TlsFiles& files) {
  if (files.certificate.empty() != files.key.empty()) {
    return bad_value("tls-key", files.key, "tls-certificate and tls-key belong together");
  }
  if (files.certificate.empty() && !files.ca.empty()) {
    return bad_value("tls-client-ca", files.ca, "needs tls-certificate and tls-key");
  }
  return ok_status();
}

StatusOr<std::unique_ptr<ServerCertificate>> ServerCertificate::start(const TlsFiles& files) {
  std::unique_ptr<ServerCertificate> made(new ServerCertificate(files));
  if (files.certificate.empty()) return made;
  TERRACE_ASSIGN_OR_RETURN(made->now_, TlsCredentials::load(files, TlsCredentials::Side::node));
  // No error, because the certificate may be valid in a moment.
  if (const Status tried = made->now_->try_handshake(files.certificate); !tried.ok()) {
    log_warning("event=certificate_unusable error=\"{}\"", tried.message());
  }
  std::vector<std::string> watched = {files.certificate, files.key};
  if (!files.ca.empty()) watched.push_back(files.ca);
  made->watch_ =
      std::make_unique<FileWatch>(std::move(watched), [self = made.get()] { return self->read(); });
  return made;
}

TlsCredentials::Shared ServerCertificate::now() const {
  const std::lock_guard lock(mutex_);
  return now_;
}

bool ServerCertificate::read() {
  StatusOr<TlsCredentials::Shared> fresh = TlsCredentials::load(files_, TlsCredentials::Side::node);
  const Status usable = fresh.ok() ? (*fresh)->try_handshake(files_.certificate) : fresh.status();
  refused_ = !usable.ok();
  if (!usable.ok()) {
    log_warning("event=certificate_refused kept=old error=\"{}\"", usable.message());
    return false;
  }
  log_info("event=certificate_read file={} expires={}", files_.certificate, (*fresh)->expires());
  const std::lock_guard lock(mutex_);
  now_ = *std::move(fresh);
  return true;
}
}  // namespace terrace
