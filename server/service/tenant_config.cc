#include "server/service/tenant_config.h"

#include <algorithm>
#include <cmath>
#include <unordered_map>

#include "base/limits.h"
#include "base/system/text_file.h"
#include "base/text/ascii.h"
#include "base/text/nearest.h"
#include "base/text/quantity.h"
#include "server/service/option_file.h"

namespace terrace {
namespace {
constexpr uint64_t kTenantAgeSecondsMax = uint64_t{3650} * 24 * 3600;

/// A word of the tables [[token]] and [[tenant]].
struct TableWord {
  std::string name;
  std::string wanted;  // its type, for messages
  std::function<bool(const toml::node&)> set;
};

std::function<bool(const toml::node&)> text_into(std::string* target) {
  return [target](const toml::node& node) {
    if (const auto* text = node.as_string()) *target = text->get();
    return node.is_string();
  };
}

std::function<bool(const toml::node&)> flag_into(bool* target) {
  return [target](const toml::node& node) {
    const std::optional<bool> value = node.value<bool>();
    *target = value.value_or(false);
    return value.has_value();
  };
}

std::vector<TableWord> token_words(TokenConfig* token) {
  return {
      {"tenant", "text in quotes", text_into(&token->tenant)},
      {"sha256", "64 hex digits in quotes: the SHA-256 of the token", text_into(&token->sha256)},
      {"admin", "true or false, without quotes", flag_into(&token->admin)},
      {"any_tenant", "true or false, without quotes", flag_into(&token->any_tenant)}};
}

std::vector<TableWord> tenant_words(const std::string& limit_name, TenantConfig* tenant) {
  const auto limit = [tenant](const toml::node& node) {
    // The library converts a float without a check of its range. The comparison also refuses nan.
    if (node.is_floating_point() && !(std::abs(node.value_or(0.0)) < 0x1p63)) return false;
    std::optional<int64_t> bytes = node.value<int64_t>();
    if (const auto* text = node.as_string()) {
      const StatusOr<uint64_t> size = parse_size(text->get());
      if (size.ok() && *size <= INT64_MAX) bytes = static_cast<int64_t>(*size);
    }
    if (bytes) tenant->limit = static_cast<uint64_t>(std::max<int64_t>(*bytes, 1));
    return bytes.has_value();
  };
  const auto max_age = [tenant](const toml::node& node) {
    const std::string text = node.is_integer() ? std::to_string(node.value_or(int64_t{0}))
                                               : node.value_or(std::string());
    const StatusOr<uint64_t> age_s = parse_duration(text, seconds(1));
    if (!age_s.ok() || *age_s == 0 || *age_s > kTenantAgeSecondsMax) return false;
    tenant->max_age = std::chrono::seconds(*age_s);
    return true;
  };
  return {{"name", "text in quotes", text_into(&tenant->name)},
          {limit_name, "bytes, as 500000000 or \"500MB\"", limit},
          {"max_age", "a time of 1 s to 3650 d, as \"30d\" or \"12h\"", max_age}};
}

std::vector<std::string> names_in_file(const std::vector<Option>& options) {
  std::vector<std::string> names = {"token", "tenant"};
  for (const Option& option : options) names.push_back(name_in_file(option.name));
  return names;
}

/// Sets the words of one table. `options`: the names of the program's options.
Status apply_words(const toml::table& table, const std::string& name,
                   const std::vector<TableWord>& words, const std::vector<std::string>& options,
                   const std::string& program, const FileErrors& errors) {
  std::vector<std::string> known;
  known.reserve(words.size());
  for (const TableWord& word : words) known.push_back(word.name);
  for (const auto& [key, node] : table) {
    const std::string said(key.str());
    const auto found = std::find(known.begin(), known.end(), said);
    if (found != known.end()) {
      const TableWord& word = words[static_cast<size_t>(found - known.begin())];
      if (word.set(node)) continue;
      return errors.refuse(node.source(), "[[" + name + "]] " + said + ": want " + word.wanted);
    }
    const bool option = std::find(options.begin(), options.end(), said) != options.end();
    std::string list;
    for (const std::string& each : known) list += (list.empty() ? "" : ", ") + each;
    return errors.refuse(key.source(), "[[" + name + "]] has no " + said +
                                           (option ? ": put this option of the " + program +
                                                         " above the first [[...]]"
                                                   : ", only " + list + did_you_mean(said, known)));
  }
  return ok_status();
}

/// Where each digest or name is in its list of the configuration.
using TablePlaces = std::unordered_map<std::string, size_t>;

Status add_token(TokenConfig token, const toml::table& table, const FileErrors& errors,
                 TablePlaces* places, const TenantTables& into) {
  token.where = errors.place(table.source());
  token.sha256 = lower_case(token.sha256);
  // The value may be the token itself, so no message contains it.
  if (token.tenant.empty() || !is_sha256(token.sha256)) {
    return errors.refuse(table.source(), "[[token]] of tenant \"" + token.tenant +
                                             "\": needs tenant, and sha256 with the 64 hex digits "
                                             "that `printf %s TOKEN | sha256sum` prints");
  }
  if (const auto [place, is_new] = places->emplace(token.sha256, into.tokens->size()); !is_new) {
    const TokenConfig& other = (*into.tokens)[place->second];
    if (other.tenant == token.tenant && other.admin == token.admin &&
        other.any_tenant == token.any_tenant) {
      return ok_status();
    }
    return errors.refuse(table.source(), "[[token]] of tenant \"" + token.tenant +
                                             "\": " + other.where + " has the same token, for \"" +
                                             other.tenant +
                                             "\" or with another admin or any_tenant");
  }
  into.tokens->push_back(std::move(token));
  return ok_status();
}

Status add_tenant(TenantConfig tenant, const toml::table& table, const FileErrors& errors,
                  TablePlaces* places, const TenantTables& into) {
  tenant.where = errors.place(table.source());
  const bool only_age = tenant.limit == 0 && tenant.max_age.count() > 0;
  if (tenant.name.empty() || (tenant.limit < kMiB && !only_age)) {
    return errors.refuse(table.source(), "[[tenant]] \"" + tenant.name + "\": needs name, and " +
                                             into.limit_name + " of at least 1048576 or max_age");
  }
  if (const auto [place, is_new] = places->emplace(tenant.name, into.tenants->size()); !is_new) {
    const TenantConfig& other = (*into.tenants)[place->second];
    return errors.refuse(table.source(), "[[tenant]] \"" + tenant.name + "\": " + other.where +
                                             " has it already; a tenant has one table");
  }
  into.tenants->push_back(std::move(tenant));
  return ok_status();
}

/// Reads all tables [[token]] or [[tenant]].
Status apply_tables(const toml::node& node, const std::string& name,
                    const std::vector<std::string>& options, const FileErrors& errors,
                    const TenantTables& into) {
  const toml::array* const tables = node.as_array();
  if (tables != nullptr && tables->empty()) return ok_status();
  if (tables == nullptr || !tables->is_homogeneous<toml::table>()) {
    return errors.refuse(node.source(), name + ": want a table that begins with [[" + name +
                                            "]] in double brackets");
  }
  TablePlaces places;  // begins with those of earlier files
  const size_t earlier = name == "token" ? into.tokens->size() : into.tenants->size();
  for (size_t i = 0; i < earlier; ++i) {
    places.emplace(name == "token" ? (*into.tokens)[i].sha256 : (*into.tenants)[i].name, i);
  }
  for (const toml::node& each : *tables) {
    const toml::table& table = *each.as_table();
    if (name == "token") {
      TokenConfig token;
      TERRACE_RETURN_IF_ERROR(
          apply_words(table, name, token_words(&token), options, into.program, errors));
      TERRACE_RETURN_IF_ERROR(add_token(std::move(token), table, errors, &places, into));
    } else {
      TenantConfig tenant;
      TERRACE_RETURN_IF_ERROR(apply_words(table, name, tenant_words(into.limit_name, &tenant),
                                          options, into.program, errors));
      TERRACE_RETURN_IF_ERROR(add_tenant(std::move(tenant), table, errors, &places, into));
    }
  }
  return ok_status();
}
}  // namespace

StatusOr<std::string> read_tenant_file(const std::string& path) {
  return read_text_file(path, 16 * kMiB);
}

Status apply_tenant_toml(const std::string& text, const std::string& source,
                         const std::vector<Option>& options, const TenantTables& tables) {
  const FileErrors errors{source};
  TERRACE_ASSIGN_OR_RETURN(const toml::table parsed, parse_toml(text, errors));
  const std::vector<std::string> names = names_in_file(options);
  for (const auto& [key, node] : parsed) {
    const std::string name(key.str());
    if (name == "token" || name == "tenant") {
      TERRACE_RETURN_IF_ERROR(apply_tables(node, name, names, errors, tables));
      continue;
    }
    TERRACE_RETURN_IF_ERROR(apply_option(key, node, options, names, errors));
  }
  return ok_status();
}

std::string tenant_toml_of(const std::vector<Option>& options,
                           const std::vector<TenantConfig>& tenants,
                           const std::string& limit_name) {
  std::string out;
  for (const Option& o : options) out += name_in_file(o.name) + " = " + o.show() + "\n";
  for (const TenantConfig& tenant : tenants) {
    out += "[[tenant]]\nname = " + quoted_toml(tenant.name) + "\n";
    if (tenant.limit > 0) out += limit_name + " = " + std::to_string(tenant.limit) + "\n";
    if (tenant.max_age.count() == 0) continue;
    out += "max_age = \"" + std::to_string(tenant.max_age.count()) + "s\"\n";
  }
  return out;
}

Status check_tokens(const std::vector<TokenConfig>& tokens) {
  if (!tokens.empty()) return ok_status();
  return error(StatusCode::kInvalidArgument,
               "no tokens configured: add [[token]] tables to the config file, or --dev");
}

std::vector<std::string> tenants_without_token(const std::vector<TenantConfig>& tenants,
                                               const std::vector<TokenConfig>& tokens) {
  std::vector<std::string> with_token;
  with_token.reserve(tokens.size());
  for (const TokenConfig& token : tokens) with_token.push_back(token.tenant);
  std::sort(with_token.begin(), with_token.end());
  constexpr size_t kSuggestionsMax = 20;  // each reads all tokens
  std::vector<std::string> out;
  for (const TenantConfig& tenant : tenants) {
    if (std::binary_search(with_token.begin(), with_token.end(), tenant.name)) continue;
    out.push_back(tenant.where + ": [[tenant]] \"" + tenant.name +
                  "\" caps no client: no [[token]] has this tenant" +
                  (out.size() < kSuggestionsMax ? did_you_mean(tenant.name, with_token) : ""));
  }
  return out;
}
}  // namespace terrace
