#include "server/controller/node_tokens.h"

#include <algorithm>
#include <utility>

#include "base/identity.h"

namespace terrace {
namespace {

StatusOr<std::vector<std::string>> digests_in(const std::vector<std::string>& files) {
  ControllerConfig fresh;
  for (const std::string& file : files)
    TERRACE_RETURN_IF_ERROR(apply_controller_file(file, &fresh));
  return fresh.tokens();
}
}  // namespace

NodeTokens::NodeTokens(const ControllerConfig& config)
    : config_(config), digests_(*config.tokens()) {
  if (config.dev) return;
  // Tokens from a flag or a variable override those of the file, also after it has changed.
  const StatusOr<std::vector<std::string>> of_files = digests_in(config.config_files);
  if (!of_files.ok() || *of_files != digests_) return;
  watch_ = std::make_unique<FileWatch>(config.config_files, [this] { return read(); });
}

Status NodeTokens::check(const std::string& token) const {
  if (config_.dev) return ok_status();
  const std::string digest = sha256(token).hex();
  const std::lock_guard lock(mutex_);
  const bool known = std::find(digests_.begin(), digests_.end(), digest) != digests_.end();
  if (known && !token.empty()) return ok_status();
  const char* const why =
      token.empty()
          ? "no token: set controller-token-file of the node, or --token-file of the command line"
          : "unknown token";
  refusals_.warning("event=access_refused error=\"{}\"", why);
  return error(StatusCode::kUnauthenticated, why);
}

bool NodeTokens::read() {
  StatusOr<std::vector<std::string>> digests = digests_in(config_.config_files);
  refused_ = !digests.ok();
  if (!digests.ok()) {
    log_warning("event=tokens_refused kept=old error=\"{}\"", digests.status().message());
    return false;
  }
  log_info("event=tokens_read tokens={}", digests->size());
  const std::lock_guard lock(mutex_);
  digests_ = *std::move(digests);
  return true;
}
}  // namespace terrace
