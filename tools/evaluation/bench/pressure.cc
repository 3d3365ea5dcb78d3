// `terrace bench pressure`: puts objects as fast as possible into a node whose tiers are all full,
// while another client looks up and leases objects. It shows that eviction always makes room, that
// the latency of a put stays bounded, and that the node counts refused puts. It has no ceiling:
// `bench fetch` and `bench put` measure those of the device and the sockets.
#include <algorithm>
#include <atomic>
#include <thread>

#include "tools/evaluation/bench/rig.h"

namespace terrace {
namespace {
constexpr uint64_t kPressureDramBytes = 256 * kMiB;
constexpr uint64_t kPressureNvmeBytes = kGiB;
constexpr uint64_t kSharedBytes = kGiB;
constexpr Nanos kFillMax = seconds(180);
constexpr uint32_t kProbeKeys = 64;
// A put waits for the evictions that make room for it, and each of them deletes a row durably. So
// the limits of its latency are wide: p99 relative to the median, and the slowest put.
constexpr double kTailMax = 30;
constexpr double kSlowestSecondsMax = 1;
constexpr double kSteadyMin = 0.25;

class PressureBench final : public Bench {
 public:
  using Bench::Bench;

 private:
  Status set_up() override {
    TERRACE_RETURN_IF_ERROR(need_own_node("bench pressure fills a node"));
    TERRACE_RETURN_IF_ERROR(make_chunks());
    TERRACE_ASSIGN_OR_RETURN(const std::string shared, node_.make_shared_directory());
    TERRACE_RETURN_IF_ERROR(start_node(
        kPressureDramBytes, kPressureNvmeBytes,
        {"--shared-directory", shared, "--shared-bytes-max", std::to_string(kSharedBytes),
         "--shared-sweep-period-ms", "1000", "--shared-grace-s", "1"}));
    TERRACE_RETURN_IF_ERROR(connect(&writer_, &chunks_.source));
    TERRACE_RETURN_IF_ERROR(connect(&prober_, &chunks_.destination));
    return fill();
  }

  /// Puts objects until DRAM and NVMe have evicted some, and the shared tier has received more than
  /// its size.
  Status fill() {
    const Nanos until = clock_.now() + kFillMax;
    Progress progress("fill all tiers", 1, talk_);
    while (clock_.now() < until) {
      TERRACE_RETURN_IF_ERROR(put_for(seconds(1)).status());
      TERRACE_ASSIGN_OR_RETURN(before_, node_counters());
      progress.show(0, human_bytes(next_key_ * chunks_.bytes));
      if (counter_of(before_, "evictions_dram") > 0 && counter_of(before_, "evictions_nvme") > 0 &&
          counter_of(before_, "shared_publishes") * chunks_.bytes > kSharedBytes) {
        return ok_status();
      }
    }
    return error(StatusCode::kDeadlineExceeded, "the tiers were not full after 3 minutes of puts");
  }

  /// Puts new objects as fast as the node accepts them.
  StatusOr<LoopResult> put_for(Nanos duration) {
    const LoopOptions loop{.depth = options_.depth, .duration = duration, .refusals_fail = false};
    return writer_.run(loop, [this](uint64_t) {
      const uint64_t n = next_key_.fetch_add(1);
      return writer_.put(bench_keys(chunks_.run, n, 1)[0], n % chunks_.keys.size(), chunks_.bytes,
                         Durability::memory);
    });
  }

  /// Looks up the newest objects repeatedly, every second time with a lease, which the node may
  /// refuse.
  Status probe(const std::atomic<bool>& stop) {
    for (; !stop.load(); ++probes_) {
      const uint64_t first = std::max<uint64_t>(next_key_.load(), kProbeKeys) - kProbeKeys;
      const std::vector<ChunkKey> keys = bench_keys(chunks_.run, first, kProbeKeys);
      LookupOptions lookup;
      if (probes_ % 2 == 0) lookup.lease = milliseconds(50);
      Status done = prober_.wait(prober_.client().lookup(prober_.ns(), keys, lookup)).status();
      if (!done.ok() && done.code() != StatusCode::kResourceExhausted) return done;
    }
    return ok_status();
  }

  Status round() override {
    std::atomic<bool> stop{false};
    Status probed;
    std::thread beside([&] { probed = probe(stop); });
    const StatusOr<LoopResult> result = put_for(duration_);
    stop.store(true);
    beside.join();
    TERRACE_RETURN_IF_ERROR(result.status());
    total_.add(*result);
    report_.rounds.add("terrace", result->figure());
    report_.rounds.add("refused", static_cast<double>(result->refused));
    report_.rounds.add("p99_ms", percentile_us(result->latencies, 990) / 1000);
    return probed;
  }

  Status finish() override {
    TERRACE_ASSIGN_OR_RETURN(const proto::NodeStatusReply after, node_counters());
    const auto more = [&](const std::string& counter) {
      return counter_of(after, counter) - counter_of(before_, counter);
    };
    report_.name = "pressure";
    report_chunks(total_);
    report_.bytes_verified_by = "the node (each unit of a put)";
    const Latencies& times = total_.latencies;
    report_.at_most("p99 / p50 of a put",
                    ratio_of(percentile_us(times, 990), percentile_us(times, 500)), kTailMax);
    report_.at_most("slowest put, s", seconds_of(times.max()), kSlowestSecondsMax);
    // After a refused put the next one follows at once, so the number of refusals says little. A
    // steady throughput shows that eviction makes room all the time.
    const Figure slowest =
        std::ranges::min(report_.rounds.figures("terrace"), {}, &Figure::gb_per_s);
    report_.at_least("GB/s of the slowest round / of the middle one",
                     ratio_of(slowest.gb_per_s, report_.ours.gb_per_s), kSteadyMin);
    double known = 0;
    for (const char* const reason : {"space", "quota", "in_flight", "device", "invalid"}) {
      known += static_cast<double>(more(std::string("puts_refused_") + reason));
    }
    report_.at_least("refused puts that the node counted by reason / refused puts",
                     total_.refused == 0 ? 1 : known / static_cast<double>(total_.refused), 1);
    report_.at_least("objects that left nvme meanwhile",
                     static_cast<double>(more("evictions_nvme")), 1);
    report_.extra["puts"] = total_.operations;
    report_.extra["puts_refused"] = total_.refused;
    report_.extra["probes"] = probes_;
    for (const char* const counter : {"evictions_dram", "evictions_nvme", "shared_publishes"}) {
      report_.extra[counter] = more(counter);
    }
    return ok_status();
  }

  BenchSession writer_;
  BenchSession prober_;
  std::atomic<uint64_t> next_key_{0};
  uint64_t probes_ = 0;
  proto::NodeStatusReply before_;  // the rounds
  LoopResult total_;
};
}  // namespace

StatusOr<BenchReport> bench_pressure(const BenchOptions& options, const Globals& globals) {
  return PressureBench(options, globals).run();
}
}  // namespace terrace
