// `terrace bench put`: puts whole chunks from registered memory into one tier of a node. The
// ceilings are raw sockets and, for NVMe, fio with the same durability.
#include <algorithm>

#include "tools/evaluation/bench/fio.h"
#include "tools/evaluation/bench/rig.h"

namespace terrace {
namespace {
constexpr double kPutRatioMin = 0.85;
// The tiers are larger than the chunks of a round, so that no put waits for an eviction.
constexpr uint64_t kPutDramBytes = 3 * kGiB;
constexpr uint64_t kPutNvmeBytes = 6 * kGiB;

class PutBench final : public Bench {
 public:
  using Bench::Bench;

 private:
  Status set_up() override {
    TERRACE_RETURN_IF_ERROR(make_chunks());
    TERRACE_RETURN_IF_ERROR(
        nvme() ? start_node(dram_for(options_.depth * chunks_.bytes), kPutNvmeBytes)
               : start_node(kPutDramBytes));
    TERRACE_RETURN_IF_ERROR(connect(&writer_, &chunks_.source));
    TERRACE_RETURN_IF_ERROR(connect(&reader_, &chunks_.destination));
    if (nvme()) fio_.create(node_.directory(), chunks_.source.size(), FioFile::Content::zeroes);
    TERRACE_RETURN_IF_ERROR(put_for(Nanos(0)).status());  // first use of the tier's memory
    compared_ = 0;
    if (!nvme()) return ok_status();
    TERRACE_ASSIGN_OR_RETURN(written_before_, device_bytes(true));
    return ok_status();
  }

  /// Puts new chunks, at most three quarters of the tier, then checks and erases them. `duration`
  /// 0: all of them.
  StatusOr<LoopResult> put_for(Nanos duration) {
    const uint64_t capacity = nvme() ? kPutNvmeBytes : kPutDramBytes;
    const uint64_t count = std::max<uint64_t>(1, capacity / 4 * 3 / chunks_.bytes);
    const std::vector<ChunkKey> keys = bench_keys(chunks_.run, next_key_, count);
    next_key_ += count;
    const Submit submit = [&](uint64_t n) {
      return writer_.put(keys[n], n % chunks_.keys.size(), chunks_.bytes, durability());
    };
    TERRACE_ASSIGN_OR_RETURN(LoopResult result,
                             writer_.run({options_.depth, duration, count}, submit));
    const std::span<const ChunkKey> put = std::span(keys).first(result.operations);
    if (result.bytes != put.size() * chunks_.bytes) {
      return error(StatusCode::kFailedPrecondition, "not every byte was stored");
    }
    TERRACE_RETURN_IF_ERROR(writer_.expect_in(put, options_.tier));
    // Reads back the first chunks of the round. They have the same order as in the source.
    TERRACE_ASSIGN_OR_RETURN(const LoopResult back, fetch_and_compare(&reader_, put));
    compared_ += back.bytes;
    TERRACE_RETURN_IF_ERROR(writer_.erase_all(put));
    return result;
  }

  /// The disk's throughput while raw sockets transfer as much as the puts did. A put needs both at
  /// once, and they share cores and memory.
  StatusOr<Figure> disk_beside_socket(double gb_per_s) {
    StatusOr<Figure> disk = Figure();
    TERRACE_RETURN_IF_ERROR(
        raw_sockets_beside([&] { disk = fio_.write_for(duration_); }, gb_per_s * 1e9).status());
    return disk;
  }

  Status round() override {
    add_comparison("raw_socket", raw_sockets());
    TERRACE_ASSIGN_OR_RETURN(const LoopResult result, put_for(duration_));
    report_.rounds.add("terrace", result.figure());
    total_.add(result);
    if (!nvme()) return ok_status();
    add_comparison("fio", fio_.write_for(duration_));
    add_comparison("fio_beside_raw_socket", disk_beside_socket(result.figure().gb_per_s));
    return ok_status();
  }

  Status finish() override {
    report_.name = "put " + options_.transport + " " + name_of(options_.tier);
    total_.tier_bytes = {};
    total_.tier_bytes[static_cast<size_t>(options_.tier)] = total_.bytes;
    report_chunks(total_);
    report_.set_ceiling("raw socket", "raw_socket");
    report_.show("raw socket", "raw_socket");
    report_.bytes_verified = total_.bytes;
    report_.bytes_verified_by = "node (CRC32C of every unit before the acknowledgement)";
    report_.extra["bytes_read_back_and_compared"] = compared_;
    report_.extra["node_cpu_s_per_gb"] = total_.per_gb(total_.node_cpu);
    report_.extra["loop_cpu_s_per_gb"] = total_.per_gb(total_.loop_cpu);
    hold_to_ceiling("raw_socket", kPutRatioMin, "fio 1 MiB write");
    if (!nvme()) return ok_status();
    report_.show("fio 1 MiB write, fdatasync per 32 MiB", "fio");
    report_.show("fio beside raw sockets at our rate", "fio_beside_raw_socket");
    report_.at_least("GB/s / fio beside raw sockets",
                     report_.rounds.ratio("terrace", "fio_beside_raw_socket").gb_per_s,
                     kPutRatioMin);
    return prove_device(true, written_before_, total_.bytes);
  }

  BenchSession writer_;
  BenchSession reader_;
  FioFile fio_;
  uint64_t next_key_ = 0;
  uint64_t written_before_ = 0;
  uint64_t compared_ = 0;
  LoopResult total_;
};
}  // namespace

StatusOr<BenchReport> bench_put(const BenchOptions& options, const Globals& globals) {
  return PutBench(options, globals).run();
}
}  // namespace terrace
