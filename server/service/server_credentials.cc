#include "server/service/server_credentials.h"

#include <utility>

namespace terrace {

ServerCredentials::ServerCredentials(bool dev, Tables tables, ReadTokens read)
    : dev_(dev), read_(std::move(read)) {
  take(std::move(tables));
}

void ServerCredentials::take(Tables tables) {
  const std::lock_guard lock(mutex_);
  std::map<std::string, std::string> removed;
  for (const TokenConfig& token : file_tokens_) removed[token.sha256] = token.tenant;
  for (const TokenConfig& token : tables.tokens) removed.erase(token.sha256);
  for (const auto& [digest, tenant] : removed) {
    const auto kept = cluster_tokens_.find(digest);
    if (kept == cluster_tokens_.end() || kept->second.empty()) continue;
    log_warning(
        "event=token_stays tenant=\"{}\" reason=\"the cluster has it\" "
        "cure=\"terrace cluster token revoke\"",
        tenant);
  }
  file_tokens_ = std::move(tables.tokens);
  tenants_ = std::make_shared<const std::vector<TenantConfig>>(std::move(tables.tenants));
  combine_tokens();
}

void ServerCredentials::follow_cluster(std::map<std::string, std::string> tokens) {
  const std::lock_guard lock(mutex_);
  if (tokens == cluster_tokens_) return;
  cluster_tokens_ = std::move(tokens);
  combine_tokens();
}

void ServerCredentials::combine_tokens() {
  std::map<std::string, std::string> further = cluster_tokens_;
  std::vector<TokenConfig> all;
  for (const TokenConfig& token : file_tokens_) {
    const auto known = further.extract(token.sha256);
    if (known.empty() || !known.mapped().empty()) all.push_back(token);
  }
  for (const auto& [digest, tenant] : further) {
    if (!tenant.empty()) all.push_back({tenant, digest, false, false, "the cluster"});
  }
  tokens_ = std::make_shared<const std::vector<TokenConfig>>(std::move(all));
}

Status ServerCredentials::watch(const TlsFiles& tls, const std::vector<std::string>& config_files) {
  TERRACE_ASSIGN_OR_RETURN(certificate_, ServerCertificate::start(tls));
  if (!config_files.empty()) {
    watch_ = std::make_unique<FileWatch>(config_files, [this] { return read_tokens(); });
  }
  return ok_status();
}

ServerCredentials::Tokens ServerCredentials::tokens() const {
  const std::lock_guard lock(mutex_);
  return tokens_;
}

ServerCredentials::Tenants ServerCredentials::tenants() const {
  const std::lock_guard lock(mutex_);
  return tenants_;
}

Status ServerCredentials::refuse(const std::string& peer, Status why) const {
  refusals_.warning("event=access_refused peer={} error=\"{}\"", peer, why.message());
  return why;
}

/// The other options of the file count only from the next start on.
bool ServerCredentials::read_tokens() {
  StatusOr<Tables> fresh = read_();
  const Status status = fresh.ok() && !dev_ ? check_tokens(fresh->tokens) : fresh.status();
  tokens_refused_ = !status.ok();
  if (!status.ok()) {
    log_warning("event=tokens_refused kept=old error=\"{}\"", status.message());
    return false;
  }
  log_info("event=tokens_read tokens={}", fresh->tokens.size());
  take(*std::move(fresh));
  return true;
}
}  // namespace terrace
