// A client with a namespace and registered memory, and a closed loop that keeps a fixed number of
// operations in flight. Single-threaded.
#pragma once
#include <array>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "client/terrace.h"
#include "tools/cli/command.h"
#include "tools/evaluation/bench/math.h"
#include "tools/evaluation/latencies.h"

namespace terrace {

struct SessionOptions {
  std::string ns;
  Fingerprint fingerprint;
  uint32_t connections = 2;
  bool verify = true;
  std::span<std::byte> memory;  // must outlive the session; empty: none
};

/// Submits operation `n` (0, 1, 2, ...) of a run.
using Submit = std::function<StatusOr<OpId>(uint64_t n)>;
/// Receives every completion of a run, also failed ones.
using OnCompletion = std::function<void(const Completion&)>;

struct LoopOptions {
  uint32_t depth = 2;                      // operations in flight
  Nanos duration{0};                       // 0: until operations_max
  uint64_t operations_max = ~uint64_t{0};  // to submit
  bool refusals_fail = true;               // false: counts RESOURCE_EXHAUSTED and continues
  OnCompletion on_completion;              // may be empty
};

/// The result of a run in which no operation failed. Latencies exclude refused operations.
struct LoopResult {
  uint64_t operations = 0;
  uint64_t refused = 0;  // of the operations
  uint64_t bytes = 0;
  std::array<uint64_t, kTierCount> tier_bytes{};
  double seconds = 0;
  Latencies latencies;
  /// Adds the result of a later run.
  void add(const LoopResult& other);
};

class BenchSession {
 public:
  /// Errors as Client::open(), open_namespace() and register_memory().
  static StatusOr<std::unique_ptr<BenchSession>> open(const Globals& globals,
                                                      const SessionOptions& options);
  Client& client() { return *client_; }
  NamespaceId ns() const { return ns_; }
  RegionId region() const { return region_; }

  /// Keeps options.depth operations in flight until the duration or the number of operations is
  /// reached, then waits for the last ones. After a failure it submits no more operations, waits
  /// for those in flight, and returns the first error.
  StatusOr<LoopResult> run(const LoopOptions& options, const Submit& submit);

  /// Fetches a whole object to offset place * bytes_each of the memory. put() stores it from there.
  StatusOr<OpId> fetch(const ChunkKey& key, uint64_t place, uint64_t bytes_each);
  /// Fetches several objects in one operation, one after the other from offset place * bytes_each.
  StatusOr<OpId> fetch(std::span<const ChunkKey> keys, uint64_t place, uint64_t bytes_each);
  /// Fetches the parts of an object that `places` describes.
  StatusOr<OpId> fetch(const ChunkKey& key, std::span<const Fragment> places);
  /// Fetches a whole chunk into these blocks of a paged pool.
  StatusOr<OpId> fetch(const ChunkKey& key, std::span<const PoolSegment> pool,
                       std::span<const uint32_t> block_ids);
  StatusOr<OpId> put(const ChunkKey& key, uint64_t place, uint64_t bytes_each,
                     Durability durability);
  /// Erases the objects. Ignores those that do not exist.
  Status erase_all(std::span<const ChunkKey> keys);
  /// Looks up the objects. kFailedPrecondition: the message names the first one that is not in
  /// `tier`.
  Status expect_in(std::span<const ChunkKey> keys, Tier tier);

 private:
  BenchSession(std::unique_ptr<Client> client, milliseconds timeout)
      : client_(std::move(client)), timeout_(timeout) {}
  std::unique_ptr<Client> client_;
  milliseconds timeout_;
  NamespaceId ns_{};
  RegionId region_{};
};

/// The keys of the objects `first` to first + count - 1. `run` comes from random_run(), so that no
/// other run has the same keys.
std::vector<ChunkKey> bench_keys(uint64_t run, uint64_t first, size_t count);
uint64_t random_run();
/// A model whose chunks have `bytes` bytes in `layers` layers, with K and V planes of bf16.
/// kInvalidArgument: `bytes` is not a whole number of tokens.
StatusOr<Fingerprint> chunk_fingerprint(uint64_t bytes, uint32_t layers);
}  // namespace terrace
