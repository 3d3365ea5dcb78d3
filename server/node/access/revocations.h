// Tells which tokens a node has lost, and which memory their clients may still have mapped. Loop
// thread only.
#pragma once
#include <map>
#include <set>
#include <string>
#include <tuple>
#include <utility>

#include "server/service/server_credentials.h"
#include "storage/types/tenant_domain.h"

namespace terrace {

class Revocations {
 public:
  /// Returns whether the tokens are new since the last call.
  bool follow(ServerCredentials::Tokens tokens) {
    if (tokens == tokens_) return false;
    tokens_ = std::move(tokens);
    grants_.clear();
    for (const TokenConfig& token : *tokens_) grants_.insert(grant_of(token));
    return true;
  }
  /// Also true if the token has got another tenant, or lost any_tenant.
  bool revoked(const TokenConfig& token) const {
    return !token.sha256.empty() && !grants_.contains(grant_of(token));
  }

  /// A client keeps its mappings for as long as it likes, also after its session.
  void note_mapping(const TokenConfig& token, DomainId domain) {
    if (!token.sha256.empty()) mapped_[grant_of(token)].insert(domain);
  }
  /// The domains that revoked tokens have mapped. It forgets these tokens.
  std::set<DomainId> take_exposed() {
    std::set<DomainId> exposed;
    for (auto at = mapped_.begin(); at != mapped_.end();) {
      const bool stays = grants_.contains(at->first);
      if (!stays) exposed.merge(at->second);
      at = stays ? std::next(at) : mapped_.erase(at);
    }
    return exposed;
  }

 private:
  using Grant = std::tuple<std::string, std::string, bool>;
  static Grant grant_of(const TokenConfig& token) {
    return {token.sha256, token.tenant, token.any_tenant};
  }

  ServerCredentials::Tokens tokens_;
  std::set<Grant> grants_;
  std::map<Grant, std::set<DomainId>> mapped_;
};
}  // namespace terrace
