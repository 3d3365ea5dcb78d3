// Goal: no bytes crash the parsers of purge logs, the file PURGES and tenants' rules. Method: what
// they accept must survive its own encoding, and a node then learns it.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>

#include "base/check.h"
#include "base/purge/purge_rules.h"
#include "cluster/tenant_rules.h"

namespace terrace {
namespace {

PurgeRules sample_rules() {
  PurgeRules rules;
  rules.learn(PurgeLog({"a", 5, "model", "session"}), 3);
  rules.learn(PurgeLog({.tenant = "b", .number = 7, .salt_tag = 9, .overwrite = true}), 4);
  return rules;
}

void carry_out(PurgeRules rules) {
  for (const PurgeStage stage :
       {PurgeStage::erasing, PurgeStage::shared_tier, PurgeStage::overwriting}) {
    rules.advance(rules.in_stage(stage));
  }
  TERRACE_CHECK(!rules.erasing());
  TERRACE_CHECK(PurgeRules::decode(rules.encode(), 10).ok());
}
}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const uint8_t* data, size_t size) {
  const std::string_view bytes(reinterpret_cast<const char*>(data), size);
  if (const StatusOr<PurgeLog> log = PurgeLog::decode(bytes); log.ok()) {
    TERRACE_CHECK(*PurgeLog::decode(log->encode()) == *log);
    PurgeRules rules = sample_rules();
    rules.learn(*log, 5);
    carry_out(rules);
  }
  if (const StatusOr<PurgeRules> rules = PurgeRules::decode(bytes, 10); rules.ok())
    carry_out(*rules);
  if (const StatusOr<TenantRules> rules = TenantRules::decode(bytes); rules.ok()) {
    TERRACE_CHECK(*TenantRules::decode(rules->encode()) == *rules);
  }
  return 0;
}

extern "C" size_t TerraceFuzzSeed(size_t i, uint8_t* out, size_t out_max) {
  const std::string seeds[] = {
      sample_rules().log().encode(), sample_rules().encode(),
      TenantRules{{{"a", {1, 60}}}, {{"b", {2, 4096}}}, {{"digest", "a"}}}.encode()};
  if (i >= std::size(seeds)) return 0;
  const std::string& bytes = seeds[i];
  TERRACE_CHECK(bytes.size() <= out_max);
  std::copy(bytes.begin(), bytes.end(), out);
  return bytes.size();
}
}  // namespace terrace
