#include "server/node/access/revocations.h"

#include <utility>

#include "base/bytes.h"

namespace terrace {

Revocations::Revocations(const std::string& directory) : file_(directory, "MAPPINGS") {
  const std::string saved = file_.load().value_or("");
  for (ByteReader in(saved); in.ok() && in.left() > 0;) {
    const Grant grant{in.text(saved.size()), in.text(saved.size()), in.u8() != 0};
    mapped_[grant].emplace(in.text(saved.size()));
  }
}

bool Revocations::follow(ServerCredentials::Tokens tokens) {
  if (tokens == tokens_) return false;
  tokens_ = std::move(tokens);
  grants_.clear();
  for (const TokenConfig& token : *tokens_) grants_.insert(grant_of(token));
  return true;
}

void Revocations::note_mapping(const TokenConfig& token, const std::string& tenant) {
  if (!token.sha256.empty() && mapped_[grant_of(token)].insert(tenant).second) save();
}

std::set<std::string> Revocations::take_exposed() {
  std::set<std::string> exposed;
  for (auto at = mapped_.begin(); at != mapped_.end();) {
    const bool stays = grants_.contains(at->first);
    if (!stays) exposed.merge(at->second);
    at = stays ? std::next(at) : mapped_.erase(at);
  }
  renewing_.insert(exposed.begin(), exposed.end());
  if (!exposed.empty()) save();
  return exposed;
}

void Revocations::renewed() {
  if (!std::exchange(renewing_, {}).empty()) save();
}

void Revocations::save() {
  auto all = mapped_;
  all[Grant()] = renewing_;  // no token is equal to it, so the next run counts it as revoked
  ByteWriter out;
  for (const auto& [grant, tenants] : all) {
    for (const std::string& tenant : tenants) {
      out.text(std::get<0>(grant));
      out.text(std::get<1>(grant));
      out.u8(std::get<2>(grant) ? 1 : 0);
      out.text(tenant);
    }
  }
  file_.save(out.take());
}
}  // namespace terrace
