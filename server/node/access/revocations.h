// Tells which tokens a node has lost, and which memory their clients may still have mapped. The
// memory may outlive the node, so this record does too. Loop thread only.
#pragma once
#include <map>
#include <set>
#include <string>
#include <tuple>

#include "server/node/cluster/checked_file.h"
#include "server/service/server_credentials.h"

namespace terrace {

class Revocations {
 public:
  /// Reads the record of the earlier run. An empty `directory`: the memory ends with the node.
  explicit Revocations(const std::string& directory);

  /// Returns whether the tokens are new since the last call.
  bool follow(ServerCredentials::Tokens tokens);
  /// Also true if the token has got another tenant, or lost any_tenant.
  bool revoked(const TokenConfig& token) const {
    return !token.sha256.empty() && !grants_.contains(grant_of(token));
  }

  /// A client keeps its mappings for as long as it likes, also after its session.
  void note_mapping(const TokenConfig& token, const std::string& tenant);
  /// The tenants whose memory revoked tokens have mapped. The next run gets them again, unless
  /// renewed() is called.
  std::set<std::string> take_exposed();
  /// All memory of those tenants is new.
  void renewed();

 private:
  using Grant = std::tuple<std::string, std::string, bool>;
  static Grant grant_of(const TokenConfig& token) {
    return {token.sha256, token.tenant, token.any_tenant};
  }
  void save();

  CheckedFileSaver file_;
  ServerCredentials::Tokens tokens_;
  std::set<Grant> grants_;
  std::map<Grant, std::set<std::string>> mapped_;  // the tenants, by the token
  std::set<std::string> renewing_;
};
}  // namespace terrace
