// `terrace bench latency`: one small request at a time, over TCP and over shared memory, with a
// caller that waits. For comparison it exchanges messages of the same size over a socket.
#include <algorithm>
#include <cstring>
#include <memory>

#include "base/limits.h"
#include "base/system/buffer.h"
#include "tools/cli/objects/content.h"
#include "tools/evaluation/bench/bench.h"
#include "tools/evaluation/bench/node.h"
#include "tools/evaluation/bench/session.h"
#include "tools/evaluation/bench/socket.h"

namespace terrace {
namespace {
constexpr double kFetchPingPongs = 4;
constexpr uint32_t kObjects = 256;
constexpr uint32_t kObjectLayers = 4;
constexpr uint64_t kObjectBytes = kCrcUnitBytes;
constexpr size_t kLookupRequestBytes = 32 + 50, kLookupReplyBytes = 32 + 40;  // frames, one key
constexpr size_t kFetchRequestBytes = 32 + 120, kFetchReplyBytes = 32 + 120 + kObjectBytes;
constexpr milliseconds kRequestTimeout{10'000};
constexpr uint32_t kSlices = 4;  // of a round, so that all parts see the same state of the machine

class LatencyBench {
 public:
  LatencyBench(const BenchOptions& options, const Globals& globals)
      : options_(options), globals_(globals) {}
  StatusOr<BenchReport> run();

 private:
  /// One kind of request and its ceiling.
  struct Part {
    std::string name;   // "fetch tcp"
    std::string field;  // "fetch_tcp"
    BenchSession* session = nullptr;
    bool fetch = false;
    double bar = 0;  // ping-pongs; 0: none
    Latencies all{}, round{}, pings{};
    std::vector<double> us{}, ping_us{}, ratios{};
  };
  Status set_up();
  Status add_path(const std::string& name, DataPath path);
  Status request(const Part& part, uint64_t n);
  Status slice(Part* part);
  Status round(uint32_t number);

  const BenchOptions options_;
  const Globals globals_;
  AlignedBuffer memory_;  // the objects, then as many bytes to fetch into
  std::unique_ptr<BenchNode> node_;
  std::vector<std::unique_ptr<BenchSession>> sessions_;
  std::vector<ChunkKey> keys_;
  std::vector<Part> parts_;
  BenchReport report_;
};

Status LatencyBench::add_path(const std::string& name, DataPath path) {
  TERRACE_ASSIGN_OR_RETURN(const Fingerprint model, chunk_fingerprint(kObjectBytes, kObjectLayers));
  SessionOptions options;
  options.ns = "bench-latency";
  options.fingerprint = model;
  options.memory = memory_.span();
  Globals globals = node_->globals();
  globals.data_path = path;
  TERRACE_ASSIGN_OR_RETURN(std::unique_ptr<BenchSession> session,
                           BenchSession::open(globals, options));
  parts_.push_back({"lookup " + name, "lookup_" + name, session.get()});
  parts_.push_back({"fetch " + name, "fetch_" + name, session.get(), true, kFetchPingPongs});
  sessions_.push_back(std::move(session));
  return ok_status();
}

Status LatencyBench::set_up() {
  BenchNodeOptions node;
  node.dram_bytes = 256 * kMiB;
  TERRACE_ASSIGN_OR_RETURN(node_, BenchNode::start(globals_, options_, node));
  TERRACE_ASSIGN_OR_RETURN(memory_, AlignedBuffer::allocate(2 * kObjects * kObjectBytes));
  const std::span<std::byte> stored = memory_.span().first(kObjects * kObjectBytes);
  const std::span<std::byte> fetched = memory_.span().last(kObjects * kObjectBytes);
  const uint64_t run = random_run();
  fill_content(run, 0, stored);
  keys_ = bench_keys(run, 0, kObjects);
  TERRACE_RETURN_IF_ERROR(add_path("tcp", DataPath::tcp));
  TERRACE_RETURN_IF_ERROR(add_path("shm", DataPath::shm));
  LoopOptions loop;
  loop.operations_max = kObjects;
  BenchSession& first = *sessions_.front();
  const Submit put = [&](uint64_t n) {
    return first.put(keys_[n], n, kObjectBytes, Durability::memory);
  };
  TERRACE_RETURN_IF_ERROR(first.run(loop, put).status());
  for (const Part& part : parts_) {
    if (!part.fetch) continue;
    std::fill(fetched.begin(), fetched.end(), std::byte{0});
    for (uint64_t n = 0; n < kObjects; ++n) TERRACE_RETURN_IF_ERROR(request(part, n));
    if (std::memcmp(stored.data(), fetched.data(), stored.size()) != 0) {
      return error(StatusCode::kDataLoss, part.name + ": what came back is not what was stored");
    }
  }
  return ok_status();
}

Status LatencyBench::request(const Part& part, uint64_t n) {
  BenchSession& session = *part.session;
  const ChunkKey& key = keys_[n % kObjects];
  StatusOr<OpId> op = part.fetch ? session.fetch(key, kObjects + n % kObjects, kObjectBytes)
                                 : session.client().lookup(session.ns(), {&key, 1}, {});
  TERRACE_RETURN_IF_ERROR(op.status());
  TERRACE_ASSIGN_OR_RETURN(const Completion done, session.client().wait(*op, kRequestTimeout));
  return done.status;
}

Status LatencyBench::slice(Part* part) {
  const SystemClock clock;
  const auto parts = static_cast<double>(2 * kSlices * parts_.size());
  const Nanos length(static_cast<int64_t>(options_.seconds_per_round * 1e9 / parts));
  PingPongOptions ping;
  ping.request_bytes = part->fetch ? kFetchRequestBytes : kLookupRequestBytes;
  ping.reply_bytes = part->fetch ? kFetchReplyBytes : kLookupReplyBytes;
  ping.duration = length;
  TERRACE_ASSIGN_OR_RETURN(const PingPong pong, ping_pong_over_sockets(ping));
  part->pings.merge(pong.latencies);
  const Nanos end = clock.now() + length;
  Nanos begin = clock.now();
  for (uint64_t n = 0; begin < end; ++n) {
    TERRACE_RETURN_IF_ERROR(request(*part, n));
    const Nanos now = clock.now();
    part->round.record(now - begin);
    begin = now;
  }
  return ok_status();
}

Status LatencyBench::round(uint32_t number) {
  for (uint32_t i = 0; i < kSlices; ++i) {
    for (Part& part : parts_) TERRACE_RETURN_IF_ERROR(slice(&part));
  }
  Json json = {{"round", number}};
  for (Part& part : parts_) {
    const double us = microseconds_of(part.round.percentile(500));
    const double ping_us = microseconds_of(part.pings.percentile(500));
    json[part.field + "_us"] = us;
    json[part.field + "_ping_pong_us"] = ping_us;
    part.us.push_back(us);
    part.ping_us.push_back(ping_us);
    part.ratios.push_back(ratio_of(us, ping_us));
    part.all.merge(std::exchange(part.round, {}));
    part.pings = {};
  }
  report_.rounds.push_back(json);
  return ok_status();
}

StatusOr<BenchReport> LatencyBench::run() {
  TERRACE_RETURN_IF_ERROR(set_up());
  Progress progress("bench latency", options_.rounds, !globals_.json);
  for (uint32_t i = 0; i < options_.rounds; ++i) {
    progress.show(i, "round " + std::to_string(i + 1));
    TERRACE_RETURN_IF_ERROR(round(i + 1));
  }
  report_.name = "latency of single requests";
  report_.bytes_verified_by = "client (CRC32C of every unit; all objects compared before)";
  for (const Part& part : parts_) {
    report_.extra[part.field + "_p50_us"] = median(part.us);
    report_.extra[part.field + "_p99_us"] = microseconds_of(part.all.percentile(990));
    report_.extra[part.field + "_ping_pong_p50_us"] = median(part.ping_us);
    report_.extra[part.field + "_ping_pongs"] = median(part.ratios);
    if (part.bar == 0) continue;
    report_.latencies.merge(part.all);
    report_.bars.push_back({part.name + " of 64 KiB / socket ping-pong, p50", median(part.ratios),
                            Bar::Sense::at_most, part.bar});
  }
  for (const auto& session : sessions_) {
    report_.bytes_verified += session->client().statistics().bytes_verified;
  }
  TERRACE_RETURN_IF_ERROR(sessions_.front()->erase_all(keys_));
  return std::move(report_);
}
}  // namespace

StatusOr<BenchReport> bench_latency(const BenchOptions& options, const Globals& globals) {
  LatencyBench bench(options, globals);
  return bench.run();
}
}  // namespace terrace
