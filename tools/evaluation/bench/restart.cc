// `terrace bench restart`: measures how soon after SIGKILL a node serves its DRAM objects again.
// Also compares the first fetch of each object, for which the node verifies every byte, with the
// second one, for which it does not.
#include "tools/cli/objects/content.h"
#include "tools/evaluation/bench/rig.h"

namespace terrace {
namespace {
constexpr double kFirstHitSecondsMax = 2;
constexpr uint64_t kFirstHitBytesMax = 8 * kGiB;  // that target applies up to this size
constexpr uint64_t kRestartNvmeBytes = kGiB;      // for the index; this tier gets no objects

class RestartBench final : public Bench {
 public:
  using Bench::Bench;

 private:
  Status set_up() override {
    TERRACE_RETURN_IF_ERROR(need_own_node("bench restart kills its node"));
    // The working set may be larger than this process can hold, so all chunks pass through the
    // memory of one.
    TERRACE_RETURN_IF_ERROR(make_chunks(options_.chunk_mib * kMiB, 1, 1));
    keys_ = bench_keys(chunks_.run, 0, options_.working_set_mib / options_.chunk_mib);
    // Eviction keeps 1 % free, and headers need space too.
    const uint64_t bytes = options_.working_set_mib * kMiB;
    const uint64_t dram_bytes = (bytes + bytes / 16 + kGiB) / kGiB * kGiB;
    report_.extra["dram_bytes"] = dram_bytes;
    TERRACE_RETURN_IF_ERROR(start_node(dram_bytes, kRestartNvmeBytes,
                                       {"--warm-restart", "keeper", "--keeper-linger-s", "10",
                                        "--write-through", "false", "--demote-on-close", "false"}));
    TERRACE_RETURN_IF_ERROR(connect(&session_, &chunks_.destination));
    for (uint64_t n = 0; n < keys_.size(); ++n) {
      fill_content(chunks_.run, n * chunks_.bytes, chunks_.destination.span());
      TERRACE_RETURN_IF_ERROR(
          session_.wait(session_.put(keys_[n], 0, chunks_.bytes, Durability::memory)).status());
    }
    return session_.expect_in(keys_, Tier::dram);
  }

  /// Fetches chunk `n` and compares it with what was put.
  Status compare(uint64_t n) {
    TERRACE_ASSIGN_OR_RETURN(const Completion done,
                             session_.wait(session_.fetch(keys_[n], 0, chunks_.bytes)));
    for (size_t t = 0; t < kTierCount; ++t) report_.tier_bytes[t] += done.tier_bytes[t];
    if (count_differences(chunks_.run, n * chunks_.bytes, chunks_.destination.span()) != 0) {
      return error(StatusCode::kDataLoss, "what came back is not what was stored");
    }
    report_.bytes_verified += chunks_.bytes;
    return ok_status();
  }

  /// Fetches all chunks, one after the other.
  Status fetch_all(const std::string& field) {
    const Submit fetch = [this](uint64_t n) { return session_.fetch(keys_[n], 0, chunks_.bytes); };
    TERRACE_ASSIGN_OR_RETURN(const LoopResult result,
                             session_.run({.depth = 1, .operations_max = keys_.size()}, fetch));
    report_.latencies.merge(result.latencies);
    report_.rounds.add(field, result.figure());
    report_.rounds.add(field + "_gb_per_s", result.figure().gb_per_s);
    return ok_status();
  }

  Status round() override {
    const Stopwatch killed;
    TERRACE_RETURN_IF_ERROR(launch_node());
    report_.rounds.add("kill_to_ready_s", seconds_of(killed.elapsed()));
    TERRACE_RETURN_IF_ERROR(connect(&session_, &chunks_.destination));
    TERRACE_RETURN_IF_ERROR(compare(keys_.size() / 2));
    report_.rounds.add("kill_to_first_hit_s", seconds_of(killed.elapsed()));
    TERRACE_ASSIGN_OR_RETURN(const auto status, node_counters());
    if (const uint64_t back = counter_of(status, "warm_objects"); back != keys_.size()) {
      return error(StatusCode::kDataLoss, std::to_string(back) + " of " +
                                              std::to_string(keys_.size()) + " objects came back");
    }
    report_.rounds.add("taking_back_s", static_cast<double>(counter_of(status, "warm_us")) / 1e6);
    TERRACE_RETURN_IF_ERROR(fetch_all("first_fetch"));
    TERRACE_RETURN_IF_ERROR(fetch_all("second_fetch"));
    for (uint64_t n = 0; n < keys_.size(); ++n) TERRACE_RETURN_IF_ERROR(compare(n));
    return ok_status();
  }

  Status finish() override {
    report_.name = "restart";
    report_.ours = report_.rounds.figure("first_fetch");
    report_.set_ceiling("once verified", "second_fetch");
    report_.show("once verified", "second_fetch");
    report_.bytes_verified_by = "client (CRC32C, and compared: every byte, every round)";
    report_.extra["stored_bytes"] = keys_.size() * chunks_.bytes;
    for (const char* field : {"kill_to_ready_s", "kill_to_first_hit_s", "taking_back_s"}) {
      report_.extra[field] = report_.rounds.value(field);
    }
    const auto from_dram = static_cast<double>(report_.tier_bytes[static_cast<size_t>(Tier::dram)]);
    report_.at_least("compared bytes from dram / all",
                     from_dram / static_cast<double>(report_.bytes_verified), 1);
    if (keys_.size() * chunks_.bytes <= kFirstHitBytesMax) {
      report_.at_most("seconds from the kill to the first dram hit",
                      report_.rounds.value("kill_to_first_hit_s"), kFirstHitSecondsMax);
    }
    return ok_status();
  }

  BenchSession session_;
  std::vector<ChunkKey> keys_;
};
}  // namespace

StatusOr<BenchReport> bench_restart(const BenchOptions& options, const Globals& globals) {
  return RestartBench(options, globals).run();
}
}  // namespace terrace
