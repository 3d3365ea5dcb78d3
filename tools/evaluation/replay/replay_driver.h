// Sends the requests of a trace to a node when they are due, whether or not earlier ones were
// answered (an open loop). Latencies count from the due time, so they include the time that a
// request waits because of slow answers. Single-threaded, except for the content worker.
//
// For each request the driver looks up the longest stored prefix, fetches it, and compares every
// byte with the content that follows from the block's id. Then it stores the missing blocks and
// touches all blocks of the request.
#pragma once
#include <deque>
#include <functional>
#include <memory>
#include <unordered_map>
#include <vector>

#include "base/system/buffer.h"
#include "client/terrace.h"
#include "tools/evaluation/replay/content_worker.h"
#include "tools/evaluation/replay/replay_report.h"
#include "tools/evaluation/sim/saving_model.h"
#include "tools/trace/trace.h"

namespace terrace {

struct ReplayOptions {
  double speed = 50;  // times as fast as the trace; 0: one request after the other
  uint32_t requests_in_flight = 64;
  uint64_t memory_bytes = uint64_t{256} << 20;  // for blocks that are fetched or stored
  Durability durability = Durability::memory;
  uint64_t seed = 1;              // of the contents and the keys
  uint32_t block_tokens = 512;    // of the trace
  milliseconds deadline{10'000};  // of each operation
};

class ReplayDriver {
 public:
  /// `client` must outlive the driver. `block_bytes`: size of a block. kInvalidArgument:
  /// options.memory_bytes is less than one block. Also returns the errors of register_memory().
  static StatusOr<std::unique_ptr<ReplayDriver>> create(Client* client, NamespaceId ns,
                                                        uint64_t block_bytes,
                                                        const ReplayOptions& options);
  ~ReplayDriver();
  /// Runs all requests and calls `progress` with the number of finished ones. The result includes
  /// the failures. Call it only once.
  ReplayCounts run(std::span<const TraceRequest> requests,
                   const std::function<void(uint64_t)>& progress);

 private:
  struct Request {
    const TraceRequest* trace = nullptr;
    Nanos due{0};
    std::vector<ChunkKey> keys;
    std::vector<LeaseId> leases;  // by window of kKeysPerRequestMax keys
    uint32_t hits = 0;            // leading blocks that the node has
    uint32_t fetch_next = 0;      // the next hit to fetch
    std::vector<uint32_t> to_store;
    size_t store_next = 0;
    uint32_t fetching = 0;  // fetches in flight
    uint32_t batches = 0;   // batches in progress
    bool matched = false;
    bool loaded = false;
  };
  struct Place {
    double position = 0;
    double tokens = 0;
  };
  enum class Kind : uint8_t { match, fetch, put };
  struct Batch {
    Kind kind = Kind::match;
    Request* request = nullptr;
    std::vector<uint32_t> blocks;  // indexes in the request
    std::vector<std::span<std::byte>> slots;
    Nanos since{0};
    uint32_t content_left = 0;  // blocks that the worker has not finished
  };
  ReplayDriver(Client* client, NamespaceId ns, uint64_t block_bytes, const ReplayOptions& options,
               BufferPool pool);

  void start_due(std::span<const TraceRequest> requests, std::span<const Nanos> due);
  void wait_for_news(std::span<const Nanos> due);
  void take_completions();
  void take_content();
  /// Gives free buffers to the requests that wait for them, oldest first.
  void pump();
  void match(Request* request);
  void matched(uint64_t id, const Completion& done);
  void loaded(Request* request);
  void fetch(Request* request, uint32_t count);
  void fetched(uint64_t id, const Completion& done);
  void fill(Request* request, uint32_t count);
  void put(uint64_t id);
  void stored(uint64_t id, const Completion& done);
  void end_batch(uint64_t id);
  void end_request(Request* request);
  uint64_t add_batch(Kind kind, Request* request);
  uint64_t seed_of(const Request& request, uint32_t block) const;
  Place place_of(const Request& request, uint32_t block) const;

  Client* const client_;
  const NamespaceId ns_;
  const uint64_t block_bytes_;
  const ReplayOptions options_;
  const SystemClock clock_;
  BufferPool pool_;
  RegionId region_{};
  std::unique_ptr<ContentWorker> worker_;
  std::unordered_map<const Request*, std::unique_ptr<Request>> running_;
  std::deque<Request*> wanting_;  // waiting for buffers, oldest first; each at most once
  std::unordered_map<uint64_t, Batch> batches_;
  uint64_t next_batch_ = 1;
  size_t next_request_ = 0;
  Nanos began_{0};
  ReplayCounts counts_;
};
}  // namespace terrace
