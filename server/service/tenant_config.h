// Tenants in a configuration file: the tables [[token]] and [[tenant]].
#pragma once
#include <chrono>
#include <cstdint>
#include <string>
#include <vector>

#include "base/status.h"
#include "server/service/option.h"

namespace terrace {

/// The tenant that a token belongs to.
struct TokenConfig {
  std::string tenant;
  std::string sha256;       // of the token, 64 hex digits, so that the file holds no secret
  bool admin = false;       // may administer tiers: verify, drain, resize
  bool any_tenant = false;  // may act as every tenant, which a hand-over of objects needs
  std::string where;        // FILE:LINE of its table, for messages
};

/// The limits of one tenant. It has at least one.
struct TenantConfig {
  std::string name;
  uint64_t limit = 0;               // at least 1 MiB; each program says of what. 0: none
  std::string where;                // as in TokenConfig
  std::chrono::seconds max_age{0};  // of all that it stores; 0: no limit
};

/// Where the tables of a file go.
struct TenantTables {
  std::string program;     // for messages: "node"
  std::string limit_name;  // the word for TenantConfig::limit in the file
  std::vector<TokenConfig>* tokens = nullptr;
  std::vector<TenantConfig>* tenants = nullptr;
};

/// The text of a configuration file of up to 16 MiB. Errors as read_text_file().
StatusOr<std::string> read_tenant_file(const std::string& path);
/// Sets the options that TOML text names, and appends its tables. kInvalidArgument: an unknown
/// word, a wrong type or a wrong value; the message begins with "SOURCE:LINE: ".
Status apply_tenant_toml(const std::string& text, const std::string& source,
                         const std::vector<Option>& options, const TenantTables& tables);
/// The options and the tables [[tenant]] as text that apply_tenant_toml() accepts.
std::string tenant_toml_of(const std::vector<Option>& options,
                           const std::vector<TenantConfig>& tenants, const std::string& limit_name);
/// kInvalidArgument: there is none.
Status check_tokens(const std::vector<TokenConfig>& tokens);
/// A warning, with file and line, for each limit that has no effect.
std::vector<std::string> tenants_without_token(const std::vector<TenantConfig>& tenants,
                                               const std::vector<TokenConfig>& tokens);
}  // namespace terrace
