// `terrace bench fetch --transport view`: measures how soon a client can read a chunk in the node's
// DRAM without a copy. For comparison it measures a ping-pong of messages of the same size over a
// socket.
#include "tools/evaluation/bench/rig.h"
#include "tools/evaluation/bench/socket.h"

namespace terrace {
namespace {
constexpr double kReadyMaxUs = 20;  // or kPingPongs ping-pongs, if that is longer
constexpr double kPingPongs = 3;
constexpr size_t kRequestBytes = 32 + 60;  // a frame with a ViewRequest of one key

class ViewBench final : public Bench {
 public:
  using Bench::Bench;

 private:
  Status set_up() override {
    if (nvme())
      return error(StatusCode::kInvalidArgument, "views are of dram: leave out --tier nvme");
    TERRACE_RETURN_IF_ERROR(make_chunks());
    TERRACE_RETURN_IF_ERROR(start_node(dram_for(chunks_.source.size())));
    TERRACE_RETURN_IF_ERROR(store_chunks(options_.depth));
    TERRACE_RETURN_IF_ERROR(connect(&session_, &chunks_.source));
    // Verifies every byte of every chunk once, so that the timed views need no check.
    for (uint64_t n = 0; n < chunks_.keys.size(); ++n)
      TERRACE_RETURN_IF_ERROR(view_once(n, nullptr));
    TERRACE_ASSIGN_OR_RETURN(sent_before_, bytes_sent());
    return ok_status();
  }

  /// Opens a view of one chunk and releases it. Without `ready` it checks the bytes, and sets
  /// reply_bytes_ to the size of the node's reply.
  Status view_once(uint64_t n, Latencies* ready) {
    Client& client = session_.client();
    const std::span<const ChunkKey> key(&chunks_.keys[n % chunks_.keys.size()], 1);
    const Nanos begin = clock_.now();
    TERRACE_ASSIGN_OR_RETURN(const Completion done,
                             session_.wait(client.view(session_.ns(), key, {})));
    const ObjectView& view = done.views.at(0);
    if (ready != nullptr) {
      ready->record(clock_.now() - begin);
    } else {
      TERRACE_RETURN_IF_ERROR(client.verify(view.id));
      report_.bytes_verified += done.bytes;
      size_t pieces = 0;
      for (const ViewedSection& section : view.sections) pieces += section.pieces.size();
      // The frame of the reply: header, pieces, sections and checksums.
      reply_bytes_ = 32 + pieces * 24 + view.sections.size() * 12 + done.bytes / kCrcUnitBytes * 4;
    }
    if (!client.view_valid(view.id)) {
      return error(StatusCode::kAborted, "a view was revoked though no other client wants memory");
    }
    client.release_view(view.id);
    return ok_status();
  }

  StatusOr<uint64_t> bytes_sent() const {
    TERRACE_ASSIGN_OR_RETURN(const auto status, node_counters());
    const auto found = status.counters().find("shm_bytes_sent");
    if (found != status.counters().end()) return found->second;
    return error(StatusCode::kFailedPrecondition,
                 "the node has no shared memory: see its option shm");
  }

  Status round() override {
    TERRACE_ASSIGN_OR_RETURN(
        const PingPong pong,
        ping_pong_over_sockets({kRequestBytes, reply_bytes_, 1, duration_ / 2}));
    Latencies ready;
    const Nanos end = clock_.now() + duration_ / 2;
    for (uint64_t n = 0; clock_.now() < end; ++n) TERRACE_RETURN_IF_ERROR(view_once(n, &ready));
    const double ready_us = percentile_us(ready, 500);
    const double ping_us = percentile_us(pong.latencies, 500);
    report_.rounds.add("ready_us", ready_us);
    report_.rounds.add("ping_pong_us", ping_us);
    report_.rounds.add("of_limit",
                       ratio_of(ready_us, larger_of(kReadyMaxUs, kPingPongs * ping_us)));
    report_.latencies.merge(ready);
    return ok_status();
  }

  Status finish() override {
    TERRACE_ASSIGN_OR_RETURN(const uint64_t sent, bytes_sent());
    report_.name = "fetch view dram";
    report_.bytes_verified_by = "client (every chunk once, where it lies)";
    report_.extra["ready_p50_us"] = report_.rounds.value("ready_us");
    report_.extra["ping_pong_p50_us"] = report_.rounds.value("ping_pong_us");
    report_.extra["reply_bytes"] = reply_bytes_;
    report_.extra["chunk_bytes"] = chunks_.bytes;
    report_.at_most("ready p50 / max(20 us, 3 socket ping-pongs)", report_.rounds.value("of_limit"),
                    1);
    report_.at_most("bytes copied", static_cast<double>(sent - sent_before_), 0);
    return session_.erase_all(chunks_.keys);
  }

  BenchSession session_;
  size_t reply_bytes_ = 0;
  uint64_t sent_before_ = 0;
};
}  // namespace

StatusOr<BenchReport> bench_view(const BenchOptions& options, const Globals& globals) {
  return ViewBench(options, globals).run();
}
}  // namespace terrace
