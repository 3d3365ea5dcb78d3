// The results of a replay, and their output.
#pragma once
#include <array>
#include <cstdint>
#include <map>
#include <string>

#include "base/chunk_key.h"
#include "base/status.h"
#include "tools/cli/output.h"
#include "tools/evaluation/latencies.h"

namespace terrace {

struct ReplayCounts {
  uint64_t requests = 0;
  uint64_t blocks = 0;       // block references
  uint64_t prefix_hits = 0;  // of these: stored, and so is every earlier block of the request
  std::array<uint64_t, kTierCount> hits_by_tier{};  // of the hits, by their fastest tier
  double saved_s =
      0;  // by the hits, computed as in `terrace sim` (tools/evaluation/sim/saving_model.h)
  std::array<uint64_t, kTierCount> tier_bytes{};     // delivered
  uint64_t bytes_checked = 0;                        // of these, compared with the expected content
  uint64_t wrong_bytes = 0;                          // must be 0
  uint64_t blocks_stored = 0, blocks_duplicate = 0;  // by puts
  uint64_t bytes_stored = 0;
  std::map<StatusCode, uint64_t> fetch_failures;  // blocks that were found but not delivered
  std::map<StatusCode, uint64_t> put_failures;    // blocks that were not stored
  std::map<StatusCode, uint64_t> refusals;        // failed submissions and lookups
  std::string first_failure;                      // the status of the first operation that failed
  Nanos elapsed{0};
  Nanos lateness_max{0};  // longest delay of a start; latencies include it
  Latencies match;        // from the due time, or from the previous window's answer
  Latencies fetch;        // per operation
  Latencies put;          // per operation
  Latencies load;         // a request with hits: from the due time to the last byte

  /// True if every byte was correct and no error occurred that a working node never causes.
  bool held() const;
};

struct ReplayFacts {
  std::string trace;
  std::string geometry;
  uint64_t block_bytes = 0;
  double speed = 0;
};

Json to_json(const ReplayCounts& counts, const ReplayFacts& facts);
std::string to_text(const ReplayCounts& counts, const ReplayFacts& facts);
}  // namespace terrace
