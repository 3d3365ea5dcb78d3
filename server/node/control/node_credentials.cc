#include "server/node/control/node_credentials.h"

#include <utility>

namespace terrace {

NodeCredentials::NodeCredentials(const NodeConfig& config)
    : config_files_(config.config_files),
      tokens_(std::make_shared<const std::vector<TokenConfig>>(config.tokens)) {}

StatusOr<std::unique_ptr<NodeCredentials>> NodeCredentials::start(const NodeConfig& config) {
  std::unique_ptr<NodeCredentials> made(new NodeCredentials(config));
  NodeCredentials* const self = made.get();
  TERRACE_ASSIGN_OR_RETURN(
      made->certificate_,
      ServerCertificate::start({config.tls_certificate, config.tls_key, config.tls_client_ca}));
  if (!config.dev && !config.config_files.empty()) {
    made->watch_ =
        std::make_unique<FileWatch>(config.config_files, [self] { return self->read_tokens(); });
  }
  return made;
}

NodeCredentials::Tokens NodeCredentials::tokens() const {
  const std::lock_guard lock(mutex_);
  return tokens_;
}

Status NodeCredentials::refuse(const std::string& peer, Status why) const {
  refusals_.warning("event=access_refused peer={} error=\"{}\"", peer, why.message());
  return why;
}

/// Of the configuration file only the tokens count before the next start.
bool NodeCredentials::read_tokens() {
  NodeConfig fresh;
  Status status;
  for (const std::string& file : config_files_) {
    if (status.ok()) status = apply_file(file, &fresh);
  }
  if (status.ok()) status = check_tokens(fresh.tokens);
  tokens_refused_ = !status.ok();
  if (!status.ok()) {
    log_warning("event=tokens_refused kept=old error=\"{}\"", status.message());
    return false;
  }
  log_info("event=tokens_read tokens={}", fresh.tokens.size());
  const std::lock_guard lock(mutex_);
  tokens_ = std::make_shared<const std::vector<TokenConfig>>(std::move(fresh.tokens));
  return true;
}
}  // namespace terrace
