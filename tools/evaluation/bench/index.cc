// `terrace bench index`: stores a million small objects, and measures a node's resident memory per
// object and its recovery time after SIGKILL.
#include <algorithm>

#include "tools/evaluation/bench/fio.h"
#include "tools/evaluation/bench/rig.h"
#include "tools/evaluation/bench/small_objects.h"

namespace terrace {
namespace {
constexpr double kBytesPerObjectMax = 256;
constexpr double kRecoverySecondsMax = 5;
constexpr uint64_t kIndexDramBytes = 64 * kMiB;  // only the newest objects stay in DRAM
constexpr uint64_t kSamples = 1000;
constexpr uint64_t kFioBytes = kGiB;
constexpr seconds kStableTimeout{60};
constexpr uint64_t kStableBytes = 256 * kKiB;

/// The resident memory after it has become stable. The node populates slabs and flushes data in the
/// background.
StatusOr<uint64_t> stable_rss(pid_t pid) {
  const SystemClock clock;
  const Nanos deadline = clock.now() + kStableTimeout;
  TERRACE_ASSIGN_OR_RETURN(uint64_t reference, memory_of(pid, "VmRSS"));
  uint32_t quiet = 0;
  while (quiet < 10 && clock.now() < deadline) {
    pause_for(milliseconds(200));
    TERRACE_ASSIGN_OR_RETURN(const uint64_t now, memory_of(pid, "VmRSS"));
    const uint64_t moved = std::max(now, reference) - std::min(now, reference);
    quiet = moved <= kStableBytes ? quiet + 1 : 0;
    if (moved > kStableBytes) reference = now;
  }
  return memory_of(pid, "VmRSS");
}

class IndexBench final : public Bench {
 public:
  using Bench::Bench;

 private:
  /// Returns the node's resident memory, and reports its parts as the field `name`.
  StatusOr<uint64_t> note_memory(const char* name) {
    TERRACE_ASSIGN_OR_RETURN(const uint64_t rss, stable_rss(access_.pid));
    Json parts = {{"VmRSS", rss}};
    for (const char* part : {"RssAnon", "RssFile", "RssShmem"}) {
      TERRACE_ASSIGN_OR_RETURN(parts[part], memory_of(access_.pid, part));
    }
    report_.extra[name] = parts;
    return rss;
  }

  /// Fills the node, which takes too long to repeat in rounds.
  Status set_up() override {
    TERRACE_RETURN_IF_ERROR(need_own_node("bench index kills its node"));
    // An object takes two sectors, one for its header and one for its data. A quarter more, and at
    // least 1 GiB, stays free.
    const uint64_t nvme_bytes = (10 * kKiB * options_.objects / kGiB + 2) * kGiB;
    TERRACE_RETURN_IF_ERROR(start_node(kIndexDramBytes, nvme_bytes, {"--promote-hits", "255"}));
    TERRACE_ASSIGN_OR_RETURN(const uint64_t empty, note_memory("memory_empty"));
    TERRACE_RETURN_IF_ERROR(objects_.open(access_, options_.depth));
    FioFile fio;
    fio.create(node_.directory(), kFioBytes, FioFile::Content::zeroes);
    add_comparison("fio", fio.write_small_for(duration_));
    TERRACE_ASSIGN_OR_RETURN(const LoopResult stored,
                             objects_.store(options_.objects, Durability::nvme, talk_));
    add_comparison("fio", fio.write_small_for(duration_));
    report_.ours = stored.figure();
    report_.latencies = stored.latencies;
    report_.extra["objects"] = options_.objects;
    report_.extra["puts_per_s"] = ratio_of(options_.objects, stored.seconds);
    TERRACE_RETURN_IF_ERROR(objects_.session().expect_in(objects_.keys(), Tier::nvme));
    TERRACE_ASSIGN_OR_RETURN(const uint64_t full, note_memory("memory_full"));
    const double grown = static_cast<double>(full) - static_cast<double>(empty);
    report_.at_most("resident bytes per object", grown / options_.objects, kBytesPerObjectMax);
    return ok_status();
  }

  Status round() override { return ok_status(); }

  /// Kills the node and measures its recovery.
  Status finish() override {
    const Stopwatch killed;
    TERRACE_RETURN_IF_ERROR(launch_node());
    TERRACE_RETURN_IF_ERROR(wait_for_memory());
    report_.extra["kill_to_ready_s"] = seconds_of(killed.elapsed());
    TERRACE_ASSIGN_OR_RETURN(const proto::NodeStatusReply status, node_counters());
    const double recovery_s = static_cast<double>(status.recovery_us()) / 1e6;
    report_.extra["recovered_objects"] = status.recovered_objects();
    report_.extra["recovery_s"] = recovery_s;
    report_.at_most("seconds to recover", recovery_s, kRecoverySecondsMax);
    report_.at_least("objects recovered", static_cast<double>(status.recovered_objects()),
                     options_.objects);
    TERRACE_RETURN_IF_ERROR(note_memory("memory_recovered").status());
    TERRACE_RETURN_IF_ERROR(objects_.open(access_, options_.depth));
    TERRACE_RETURN_IF_ERROR(objects_.session().expect_in(objects_.keys(), Tier::nvme));
    TERRACE_RETURN_IF_ERROR(objects_.compare(kSamples, &report_.tier_bytes));
    report_.name = "index";
    report_.bytes_verified = kSamples * SmallObjects::kBytes;
    report_.bytes_verified_by = "client (CRC32C, and compared: a sample after the kill)";
    report_.set_ceiling("fio 4 KiB random write", "fio");
    report_.show("fio 4 KiB random write", "fio");
    return ok_status();
  }

  SmallObjects objects_;
};
}  // namespace

StatusOr<BenchReport> bench_index(const BenchOptions& options, const Globals& globals) {
  return IndexBench(options, globals).run();
}
}  // namespace terrace
