// `terrace bench fetch`: fetches whole chunks from one tier of a node into registered memory. For
// comparison it measures the bare transport (sockets, memcpy or ib_write_bw), fio (for NVMe) and
// Redis (for DRAM over TCP) with as many bytes.
#include <algorithm>
#include <memory>

#include "tools/evaluation/bench/fio.h"
#include "tools/evaluation/bench/layers.h"
#include "tools/evaluation/bench/memcpy.h"
#include "tools/evaluation/bench/perftest.h"
#include "tools/evaluation/bench/redis.h"
#include "tools/evaluation/bench/tls.h"

namespace terrace {
namespace {
constexpr double kCpuRatioMax = 1.3;
constexpr double kRedisRatioMin = 1.5;
constexpr double kCrcCostMax = 0.10;
constexpr double kLoopCpuMax = 0.01;  // s/GB, with I/O threads
constexpr double kPagedMin = 0.8;
constexpr uint64_t kColdDramBytes = 16 * kMiB;

/// The ceiling of a transport.
struct BareTransport {
  const char* name;
  const char* field;
  double ratio_min;
};
constexpr BareTransport kBareTcp{"raw socket", "raw_socket", 0.95};
constexpr BareTransport kBareTls{"OpenSSL over a raw socket", "openssl", 0.8};
constexpr BareTransport kBareShm{"memcpy", "memcpy", 0.95};
constexpr BareTransport kBareRdma{"ib_write_bw 1 MiB", "ib_write_bw", 0.7};

class FetchBench final : public Bench {
 public:
  using Bench::Bench;

 private:
  bool tcp() const { return options_.transport == "tcp"; }
  bool shm() const { return options_.transport == "shm"; }
  bool rdma() const { return options_.transport == "rdma"; }
  bool tls() const { return tcp() && !access_.globals.tls_ca.empty(); }
  const BareTransport& bare() const {
    if (tls()) return kBareTls;
    return shm() ? kBareShm : rdma() ? kBareRdma : kBareTcp;
  }

  Status fill_node() {
    const uint64_t bytes = options_.working_set_mib * kMiB;
    std::vector<std::string> flags;
    if (rdma()) {
      flags = {"--rdma", "true"};
      TERRACE_ASSIGN_OR_RETURN(perftest_, Perftest::find());
      report_.extra["rdma_device"] = perftest_.device();
    }
    if (!nvme()) {
      TERRACE_RETURN_IF_ERROR(start_node(dram_for(bytes), 0, flags));
      return store_chunks(options_.depth);
    }
    flags.insert(flags.end(), {"--promote-hits", "255"});
    TERRACE_RETURN_IF_ERROR(start_node(dram_for(options_.depth * chunks_.bytes),
                                       std::max(kGiB, dram_for(bytes)), flags));
    TERRACE_RETURN_IF_ERROR(store_chunks(options_.depth));
    if (!own_node()) return ok_status();
    return restart_node(std::clamp(chunks_.bytes / 2, kMiB, kColdDramBytes));  // holds no chunk
  }

  Status set_up() override {
    TERRACE_RETURN_IF_ERROR(make_chunks());
    TERRACE_RETURN_IF_ERROR(fill_node());
    TERRACE_RETURN_IF_ERROR(connect(&verified_, &chunks_.destination));
    TERRACE_RETURN_IF_ERROR(connect(&unverified_, &chunks_.destination, false));
    if (rdma() && verified_.client().statistics().rdma_paths_up == 0) {
      return error(StatusCode::kUnavailable, "the session with the node has no RDMA path");
    }
    TERRACE_ASSIGN_OR_RETURN(cache_,
                             paged_cache(chunks_, options_.block_tokens, verified_.region()));
    if (nvme()) {
      fio_.create(node_.directory(), chunks_.source.size(), FioFile::Content::noise);
    } else if (options_.redis && tcp()) {
      redis_ = std::make_unique<RedisPeer>(chunks_.source.span(), options_.connections);
    }
    for (BenchSession* session : {&verified_, &unverified_}) {  // warms them up
      TERRACE_ASSIGN_OR_RETURN(const LoopResult result, fetch_and_compare(session, chunks_.keys));
      TERRACE_RETURN_IF_ERROR(result.expect_from(options_.tier));
    }
    if (!nvme()) return ok_status();
    TERRACE_ASSIGN_OR_RETURN(read_before_, device_bytes(false));
    return ok_status();
  }

  StatusOr<OpId> fetch_paged(uint64_t n) {
    const uint64_t chunk = n % chunks_.keys.size();
    const FetchItem item{chunks_.keys[chunk], {}, cache_.blocks[chunk]};
    FetchOptions options;
    options.pool = cache_.pool;
    return verified_.client().fetch(verified_.ns(), {&item, 1}, options);
  }

  StatusOr<LoopResult> fetch_round(const std::string& field, BenchSession* session, bool paged) {
    const Submit fetch = [&](uint64_t n) {
      if (paged) return fetch_paged(n);
      const uint64_t first = n * options_.batch % chunks_.keys.size();
      const uint64_t count = std::min<uint64_t>(options_.batch, chunks_.keys.size() - first);
      return session->fetch(std::span(chunks_.keys).subspan(first, count), first, chunks_.bytes);
    };
    TERRACE_ASSIGN_OR_RETURN(LoopResult result, session->run(timed_loop(), fetch));
    TERRACE_RETURN_IF_ERROR(result.expect_from(options_.tier));
    fetched_ += result.bytes;
    report_.rounds.add(field, result.figure());
    return result;
  }

  Figure copy(CopyKind kind, Nanos duration) {
    return copy_for(duration, chunks_.source.span(), chunks_.destination.span(), kind);
  }

  /// A fetch without verification copies with memcpy, and a verified one has its own stores. So
  /// the difference of the two is not the cost of the checksum. This compares the copies
  /// themselves: the verifying one with the faster of memcpy and the same stores without a
  /// checksum.
  void compare_copies() {
    const Figure streaming = copy(CopyKind::streaming, duration_ / 2);
    const Figure library = report_.rounds.figures(kBareShm.field).back();
    add_comparison("copy_unverified", library.gb_per_s > streaming.gb_per_s ? library : streaming);
    add_comparison("copy_verified", copy(CopyKind::verifying, duration_ / 2));
  }

  Status round() override {
    if (tcp()) add_comparison(kBareTcp.field, raw_sockets());
    if (tls()) {
      add_comparison(kBareTls.field,
                     stream_over_tls(duration_, chunks_.source.span(), chunks_.destination.span()));
    }
    if (shm()) add_comparison(kBareShm.field, copy(CopyKind::library, duration_));
    if (shm() && !nvme()) compare_copies();
    if (rdma()) add_comparison(kBareRdma.field, perftest_.write_for(duration_));
    TERRACE_ASSIGN_OR_RETURN(const LoopResult ours, fetch_round("terrace", &verified_, false));
    total_.add(ours);
    TERRACE_RETURN_IF_ERROR(fetch_round("terrace_unverified", &unverified_, false).status());
    TERRACE_RETURN_IF_ERROR(fetch_round("terrace_paged", &verified_, true).status());
    TERRACE_RETURN_IF_ERROR(layers_.round(&chunks_, options_, duration_ / 4, &verified_));
    if (redis_) {
      const std::span<std::byte> into = chunks_.destination.span();
      add_comparison("redis", redis_->fetch_for(duration_, into, RedisPeer::Receiver::direct));
      add_comparison("redis_by_hiredis",
                     redis_->fetch_for(duration_, into, RedisPeer::Receiver::hiredis));
    }
    if (nvme()) add_comparison("fio", fio_.read_for(duration_));
    if (nvme() && tcp()) compare_with_both(fio_);
    return ok_status();
  }

  void set_dram_targets() {
    Rounds& rounds = report_.rounds;
    const double cpu = rounds.ratio("terrace", bare().field).cpu_s_per_gb;
    if (!own_node()) {
      report_.unmeasured.emplace_back("CPU seconds of a node that is not ours");
    } else if (tcp()) {
      report_.at_most("CPU s/GB / raw socket", cpu, kCpuRatioMax);
    } else {
      report_.extra["cpu_ratio"] = cpu;
    }
    report_.at_least("GB/s paged / contiguous", rounds.ratio("terrace_paged", "terrace").gb_per_s,
                     kPagedMin);
    const Figure verified = shm() ? rounds.ratio("copy_verified", "copy_unverified")
                                  : rounds.ratio("terrace", "terrace_unverified");
    report_.extra["crc_cost"] = 1 - verified.gb_per_s;
    report_.at_most("CRC's share of throughput", 1 - verified.gb_per_s, kCrcCostMax);
    if (shm()) {
      report_.show("copy alone, with CRC", "copy_verified");
      report_.show("copy alone, fastest without CRC", "copy_unverified");
    } else if (redis_) {
      report_.show("redis, hiredis, 2 MiB", "redis_by_hiredis");
      report_.show("redis, our lean client", "redis");
      report_.at_least("GB/s / redis by hiredis",
                       rounds.ratio("terrace", "redis_by_hiredis").gb_per_s, kRedisRatioMin);
    } else if (tcp()) {
      report_.unmeasured.emplace_back("Redis (--no-redis)");
    }
    if (options_.io_threads > 1) {
      report_.at_most("CPU s/GB of the node's data loop", total_.per_gb(total_.loop_cpu),
                      kLoopCpuMax);
    }
  }

  Status finish() override {
    report_.name = "fetch " + options_.transport + " " + name_of(options_.tier);
    report_chunks(total_);
    report_.extra["batch"] = options_.batch;
    report_.extra["working_set_bytes"] = chunks_.source.size();
    report_.extra["loop_cpu_s_per_gb"] = total_.per_gb(total_.loop_cpu);
    report_.set_ceiling(bare().name, bare().field);
    report_.show(bare().name, bare().field);
    if (tls()) report_.show(kBareTcp.name, kBareTcp.field);
    if (nvme()) report_.show("fio 1 MiB read", "fio");
    report_.show("terrace, CRC off", "terrace_unverified");
    report_.show("terrace, paged, " + std::to_string(options_.block_tokens) + " tokens",
                 "terrace_paged");
    layers_.report(options_, &report_);
    hold_to_ceiling(bare().field, bare().ratio_min, "fio 1 MiB read");
    if (nvme() && tcp()) hold_to_both();
    if (nvme()) {
      TERRACE_RETURN_IF_ERROR(prove_device(false, read_before_, fetched_ + layers_.bytes()));
    } else {
      set_dram_targets();
    }
    // Compares the bytes themselves after the last fetches, not only their CRCs.
    std::ranges::fill(chunks_.destination.span(), std::byte{0});
    const Submit paged = [this](uint64_t n) { return fetch_paged(n); };
    TERRACE_RETURN_IF_ERROR(verified_.run({.operations_max = chunks_.keys.size()}, paged).status());
    TERRACE_RETURN_IF_ERROR(expect_in_cache(&chunks_, cache_));
    TERRACE_RETURN_IF_ERROR(fetch_and_compare(&verified_, chunks_.keys).status());
    TERRACE_RETURN_IF_ERROR(verified_.erase_all(chunks_.keys));
    return report_verified(&verified_);
  }

  BenchSession verified_;
  BenchSession unverified_;
  std::unique_ptr<RedisPeer> redis_;
  FioFile fio_;
  Perftest perftest_;
  PagedCache cache_;
  LayerBench layers_;
  uint64_t read_before_ = 0;
  uint64_t fetched_ = 0;  // by both sessions, since read_before_
  LoopResult total_;      // of the verified, contiguous rounds
};
}  // namespace

StatusOr<BenchReport> bench_fetch(const BenchOptions& options, const Globals& globals) {
  if (options.transport == "view") return bench_view(options, globals);
  return FetchBench(options, globals).run();
}
}  // namespace terrace
