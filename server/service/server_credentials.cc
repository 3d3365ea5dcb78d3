#include "server/service/server_credentials.h"

#include <utility>

namespace terrace {

ServerCredentials::ServerCredentials(bool dev, const std::vector<TokenConfig>& tokens,
                                     ReadTokens read)
    : dev_(dev),
      read_(std::move(read)),
      tokens_(std::make_shared<const std::vector<TokenConfig>>(tokens)) {}

Status ServerCredentials::watch(const TlsFiles& tls, const std::vector<std::string>& config_files) {
  TERRACE_ASSIGN_OR_RETURN(certificate_, ServerCertificate::start(tls));
  if (!dev_ && !config_files.empty()) {
    watch_ = std::make_unique<FileWatch>(config_files, [this] { return read_tokens(); });
  }
  return ok_status();
}

ServerCredentials::Tokens ServerCredentials::tokens() const {
  const std::lock_guard lock(mutex_);
  return tokens_;
}

Status ServerCredentials::refuse(const std::string& peer, Status why) const {
  refusals_.warning("event=access_refused peer={} error=\"{}\"", peer, why.message());
  return why;
}

/// Of the configuration file only the tokens count before the next start.
bool ServerCredentials::read_tokens() {
  StatusOr<std::vector<TokenConfig>> fresh = read_();
  const Status status = fresh.ok() ? check_tokens(*fresh) : fresh.status();
  tokens_refused_ = !status.ok();
  if (!status.ok()) {
    log_warning("event=tokens_refused kept=old error=\"{}\"", status.message());
    return false;
  }
  log_info("event=tokens_read tokens={}", fresh->size());
  const std::lock_guard lock(mutex_);
  tokens_ = std::make_shared<const std::vector<TokenConfig>>(*std::move(fresh));
  return true;
}
}  // namespace terrace
