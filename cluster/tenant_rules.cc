#include "cluster/tenant_rules.h"

#include <algorithm>

#include "base/bytes.h"
#include "base/identity.h"

namespace terrace {
namespace {
constexpr uint8_t kTenantRulesVersion = 1;
constexpr size_t kTokenDigits = 64;
}  // namespace

bool TenantRules::merge(const TenantRules& other) {
  const TenantRules before = *this;
  for (const auto limits : {&TenantRules::max_age_s, &TenantRules::bytes_max}) {
    for (const auto& [tenant, limit] : other.*limits) {
      Limit& own = (this->*limits)[tenant];
      own = std::max(own, limit);
    }
  }
  for (const auto& [digest, tenant] : other.tokens) {
    std::string& own = tokens.try_emplace(digest, tenant).first->second;
    own = std::min(own, tenant);
  }
  return *this != before;
}

std::string TenantRules::encode() const {
  if (*this == TenantRules()) return {};
  ByteWriter out;
  out.u8(kTenantRulesVersion);
  for (const Limits* limits : {&max_age_s, &bytes_max}) {
    out.u32(static_cast<uint32_t>(limits->size()));
    for (const auto& [tenant, limit] : *limits) {
      out.text(tenant);
      out.u64(limit.version);
      out.u64(limit.value);
    }
  }
  for (const auto& [digest, tenant] : tokens) {
    out.text(digest);
    out.text(tenant);
  }
  return out.take();
}

StatusOr<TenantRules> TenantRules::decode(std::string_view bytes) {
  TenantRules rules;
  if (bytes.empty()) return rules;
  ByteReader in(bytes);
  const bool readable = in.u8() == kTenantRulesVersion;
  for (Limits* limits : {&rules.max_age_s, &rules.bytes_max}) {
    for (uint32_t count = in.u32(); readable && in.ok() && count > 0; --count) {
      Limit& limit = (*limits)[std::string(in.text(kNameBytesMax))];
      limit.version = in.u64();
      limit.value = in.u64();
    }
  }
  while (readable && in.ok() && in.left() > 0) {
    std::string& tenant = rules.tokens[std::string(in.text(kTokenDigits))];
    tenant = in.text(kNameBytesMax);
  }
  const auto too_long = [](const auto& each) { return each.second.value > kAgeSecondsMax; };
  if (readable && in.ok() && std::ranges::none_of(rules.max_age_s, too_long)) return rules;
  return error(StatusCode::kInvalidArgument,
               "the rules of the tenants are damaged, or of a newer version");
}

uint64_t TenantRules::digest() const {
  const std::string bytes = encode();
  return bytes.empty() ? 0 : ChunkKeyHash()(sha256(bytes));
}
}  // namespace terrace
