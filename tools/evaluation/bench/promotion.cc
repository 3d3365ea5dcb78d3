// `terrace bench promotion`: fetches chunks from NVMe while the node promotes each of them to DRAM.
// The ceilings are fio on the same file system and raw sockets. It shows that promotion does not
// slow down fetches, and that both share one read of the device.
#include <algorithm>

#include "tools/evaluation/bench/fio.h"
#include "tools/evaluation/bench/rig.h"

namespace terrace {
namespace {
constexpr double kPromotionRatioMin = 0.85;
constexpr double kPromotedMin = 0.9;
constexpr double kFromNvmeMin = 0.95;
constexpr double kReadTwice = 1.1;
// The arena size relative to the bytes in flight. At most a quarter of the arena may be in
// promotion, and copies that wait for their eviction take as much.
constexpr uint64_t kArenaPerInFlight = 8;
// The chunks must have at least this many times the bytes of the arena. They are read in turn, so
// each one has left DRAM before it is read again.
constexpr uint64_t kArenaShare = 2;

class PromotionBench final : public Bench {
 public:
  using Bench::Bench;

 private:
  Status set_up() override {
    TERRACE_RETURN_IF_ERROR(need_own_node("bench promotion looks into its node"));
    const uint64_t in_flight = options_.depth * options_.chunk_mib * kMiB;
    const uint64_t dram_bytes = std::max(kGiB / 4, kArenaPerInFlight * in_flight);
    const uint64_t bytes = options_.working_set_mib * kMiB;
    if (dram_bytes * kArenaShare > bytes) {
      return error(StatusCode::kInvalidArgument,
                   "--working-set-mib " + std::to_string(options_.working_set_mib) +
                       ": too small for chunks to have left dram before they are read again; at "
                       "least " +
                       std::to_string(dram_bytes * kArenaShare / kMiB));
    }
    TERRACE_RETURN_IF_ERROR(make_chunks());
    TERRACE_RETURN_IF_ERROR(start_node(dram_bytes, std::max(kGiB, dram_for(bytes)),
                                       {"--promote-hits", "1", "--policy", "lru"}));
    TERRACE_RETURN_IF_ERROR(store_chunks(options_.depth));
    TERRACE_RETURN_IF_ERROR(restart_node(dram_bytes));
    TERRACE_RETURN_IF_ERROR(connect(&session_, &chunks_.destination));
    fio_.create(node_.directory(), bytes, FioFile::Content::noise);
    TERRACE_RETURN_IF_ERROR(fetch_round().status());
    TERRACE_ASSIGN_OR_RETURN(before_, node_counters());
    TERRACE_ASSIGN_OR_RETURN(read_before_, device_bytes(false));
    return ok_status();
  }

  StatusOr<LoopResult> fetch_round() {
    return session_.run(timed_loop(), [this](uint64_t) {
      const uint64_t chunk = next_++ % chunks_.keys.size();
      return session_.fetch(chunks_.keys[chunk], chunk, chunks_.bytes);
    });
  }

  Status round() override {
    add_comparison("raw_socket", raw_sockets());
    TERRACE_ASSIGN_OR_RETURN(const LoopResult result, fetch_round());
    report_.rounds.add("terrace", result.figure());
    total_.add(result);
    add_comparison("fio", fio_.read_for(duration_));
    compare_with_both(fio_);
    return ok_status();
  }

  Status finish() override {
    TERRACE_ASSIGN_OR_RETURN(const proto::NodeStatusReply after, node_counters());
    TERRACE_ASSIGN_OR_RETURN(const uint64_t read_after, device_bytes(false));
    report_.name = "promotion";
    report_chunks(total_);
    report_.set_ceiling("raw socket", "raw_socket");
    report_.show("raw socket", "raw_socket");
    report_.show("fio 1 MiB read", "fio");
    hold_to_ceiling("raw_socket", kPromotionRatioMin, "fio 1 MiB read");
    hold_to_both();
    const auto fetched = static_cast<double>(total_.bytes);
    const auto from_nvme = static_cast<double>(total_.tier_bytes[static_cast<size_t>(Tier::nvme)]);
    const uint64_t promoted =
        (counter_of(after, "promotions") - counter_of(before_, "promotions")) * chunks_.bytes;
    const uint64_t read = read_after - read_before_;
    report_.at_least("bytes fetched from nvme / bytes fetched", ratio_of(from_nvme, fetched),
                     kFromNvmeMin);
    report_.at_least("bytes promoted / bytes fetched",
                     ratio_of(static_cast<double>(promoted), fetched), kPromotedMin);
    report_.at_most("bytes read from the device / bytes fetched from nvme",
                    ratio_of(static_cast<double>(read), from_nvme), kReadTwice);
    report_.extra["promoted_bytes"] = promoted;
    report_.extra["device_read_bytes"] = read;
    report_.extra["fetched_bytes"] = total_.bytes;
    TERRACE_RETURN_IF_ERROR(fetch_and_compare(&session_, chunks_.keys).status());
    return report_verified(&session_);
  }

  BenchSession session_;
  FioFile fio_;
  uint64_t next_ = 0;              // number of the next fetch, over all rounds
  proto::NodeStatusReply before_;  // the rounds
  uint64_t read_before_ = 0;
  LoopResult total_;
};
}  // namespace

StatusOr<BenchReport> bench_promotion(const BenchOptions& options, const Globals& globals) {
  return PromotionBench(options, globals).run();
}
}  // namespace terrace
