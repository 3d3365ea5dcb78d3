// `terrace bench latency`: one small request at a time, over TCP and over shared memory, with a
// caller that waits. For comparison it exchanges messages of the same size over a socket.
#include <utility>

#include "tools/evaluation/bench/rig.h"
#include "tools/evaluation/bench/socket.h"

namespace terrace {
namespace {
constexpr uint32_t kObjects = 256;
constexpr uint32_t kObjectLayers = 4;
constexpr uint64_t kObjectBytes = kCrcUnitBytes;
constexpr size_t kLookupRequestBytes = 32 + 50, kLookupReplyBytes = 32 + 40;  // frames, one key
constexpr size_t kFetchRequestBytes = 32 + 120, kFetchReplyBytes = 32 + 120 + kObjectBytes;
constexpr uint32_t kSlices = 4;  // of a round, so that all parts see the same state of the machine

class LatencyBench final : public Bench {
 public:
  using Bench::Bench;

 private:
  /// One kind of request and its ceiling.
  struct Part {
    std::string path;  // "tcp"
    bool fetch = false;
    BenchSession* session = nullptr;
    Latencies all{}, round{}, pings{};
    std::string field() const { return (fetch ? "fetch_" : "lookup_") + path; }
  };

  Status add_path(const std::string& name, DataPath path, BenchSession* session) {
    access_.globals.data_path = path;
    TERRACE_RETURN_IF_ERROR(connect(session, &chunks_.destination));
    parts_.push_back({name, false, session});
    parts_.push_back({name, true, session});
    return fetch_and_compare(session, chunks_.keys).status();
  }

  Status set_up() override {
    TERRACE_RETURN_IF_ERROR(make_chunks(kObjectBytes, kObjectLayers, kObjects));
    TERRACE_RETURN_IF_ERROR(start_node(256 * kMiB));
    TERRACE_RETURN_IF_ERROR(store_chunks(options_.depth));
    TERRACE_RETURN_IF_ERROR(add_path("tcp", DataPath::tcp, &tcp_));
    return add_path("shm", DataPath::shm, &shm_);
  }

  Status slice(Part* part) {
    const Nanos length = duration_ / static_cast<int64_t>(parts_.size() * kSlices * 2);
    const PingPongOptions ping{part->fetch ? kFetchRequestBytes : kLookupRequestBytes,
                               part->fetch ? kFetchReplyBytes : kLookupReplyBytes, 1, length};
    TERRACE_ASSIGN_OR_RETURN(const PingPong pong, ping_pong_over_sockets(ping));
    part->pings.merge(pong.latencies);
    BenchSession& session = *part->session;
    Nanos begin = clock_.now();
    const Nanos end = begin + length;
    for (uint64_t n = 0; begin < end; n = (n + 1) % kObjects) {
      const ChunkKey& key = chunks_.keys[n];
      const StatusOr<OpId> op = part->fetch ? session.fetch(key, n, kObjectBytes)
                                            : session.client().lookup(session.ns(), {&key, 1}, {});
      TERRACE_RETURN_IF_ERROR(session.wait(op).status());
      const Nanos now = clock_.now();
      part->round.record(now - std::exchange(begin, now));
    }
    return ok_status();
  }

  Status round() override {
    for (uint32_t i = 0; i < kSlices; ++i) {
      for (Part& part : parts_) TERRACE_RETURN_IF_ERROR(slice(&part));
    }
    for (Part& part : parts_) {
      const double us = percentile_us(part.round, 500);
      const double ping_us = percentile_us(std::exchange(part.pings, {}), 500);
      report_.rounds.add(part.field() + "_us", us);
      report_.rounds.add(part.field() + "_ping_pong_us", ping_us);
      report_.rounds.add(part.field() + "_ping_pongs", ratio_of(us, ping_us));
      part.all.merge(std::exchange(part.round, {}));
    }
    return ok_status();
  }

  Status finish() override {
    report_.name = "latency of single requests";
    for (const Part& part : parts_) {
      const std::string field = part.field();
      const double ping_pongs = report_.rounds.value(field + "_ping_pongs");
      report_.extra[field + "_p50_us"] = report_.rounds.value(field + "_us");
      report_.extra[field + "_p99_us"] = percentile_us(part.all, 990);
      report_.extra[field + "_ping_pong_p50_us"] = report_.rounds.value(field + "_ping_pong_us");
      report_.extra[field + "_ping_pongs"] = ping_pongs;
      if (!part.fetch) continue;
      report_.latencies.merge(part.all);
      TERRACE_RETURN_IF_ERROR(report_verified(part.session));
    }
    return tcp_.erase_all(chunks_.keys);
  }

  BenchSession tcp_;
  BenchSession shm_;
  std::vector<Part> parts_;
};
}  // namespace

StatusOr<BenchReport> bench_latency(const BenchOptions& options, const Globals& globals) {
  return LatencyBench(options, globals).run();
}
}  // namespace terrace
