// A client with a namespace and registered memory, and a closed loop that keeps a fixed number of
// operations in flight. Single-threaded.
#pragma once
#include <sys/types.h>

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

/// How sessions reach a node.
struct NodeAccess {
  Globals globals;
  uint32_t connections = 2;
  pid_t pid = -1;  // -1: this program did not start the node, so its CPU time is unknown
};

/// Submits operation `n` (0, 1, 2, ...) of a run.
using Submit = std::function<StatusOr<OpId>(uint64_t n)>;

struct LoopOptions {
  uint32_t depth = 2;                      // operations in flight
  Nanos duration{0};                       // 0: until operations_max
  uint64_t operations_max = ~uint64_t{0};  // to submit
  bool refusals_fail = true;               // false: counts RESOURCE_EXHAUSTED and continues
  /// Receives every completion, also failed ones. May be empty.
  std::function<void(const Completion&)> on_completion = nullptr;
};

/// The result of a run in which no operation failed. Latencies exclude refused operations.
struct LoopResult {
  uint64_t operations = 0;
  uint64_t refused = 0;  // of the operations
  uint64_t bytes = 0;
  std::array<uint64_t, kTierCount> tier_bytes{};
  double seconds = 0;
  Nanos cpu{0};       // of this process and the node
  Nanos node_cpu{0};  // 0: unknown
  Nanos loop_cpu{0};  // of the node's data loop; 0: unknown
  Latencies latencies;

  /// Adds the result of a later run.
  void add(const LoopResult& other);
  Figure figure() const;
  /// Seconds of `time` per GB of this run. kNotMeasured if `time` is 0.
  double per_gb(Nanos time) const;
  /// kFailedPrecondition: some bytes came from another tier, so this is no result of `tier`.
  Status expect_from(Tier tier) const;
};

class BenchSession {
 public:
  /// Ends the session before, if any. `memory` must outlive the session; empty: none. Errors as
  /// Client::open(), open_namespace() and register_memory().
  Status open(const NodeAccess& node, const std::string& name, const Fingerprint& fingerprint,
              std::span<std::byte> memory, bool verify = true);
  Client& client() { return *client_; }
  NamespaceId ns() const { return ns_; }
  RegionId region() const { return region_; }

  /// Keeps options.depth operations in flight until the duration or the number of operations is
  /// reached, then waits for the last ones. After a failure it submits no more operations, waits
  /// for those in flight, and returns the first error.
  StatusOr<LoopResult> run(const LoopOptions& options, const Submit& submit);
  /// Waits for one operation. Returns the error of its submission or of its completion.
  StatusOr<Completion> wait(const StatusOr<OpId>& op);

  /// Fetches a whole object to offset place * bytes_each of the memory. put() stores it from there.
  StatusOr<OpId> fetch(const ChunkKey& key, uint64_t place, uint64_t bytes_each);
  /// Fetches several objects in one operation, one after the other from offset place * bytes_each.
  StatusOr<OpId> fetch(std::span<const ChunkKey> keys, uint64_t place, uint64_t bytes_each);
  StatusOr<OpId> put(const ChunkKey& key, uint64_t place, uint64_t bytes_each,
                     Durability durability);
  /// Erases the objects. Ignores those that do not exist.
  Status erase_all(std::span<const ChunkKey> keys);
  /// Looks up the objects. kFailedPrecondition: the message names the first one that is not in
  /// `tier`.
  Status expect_in(std::span<const ChunkKey> keys, Tier tier);

 private:
  std::unique_ptr<Client> client_;
  NodeAccess node_;
  NamespaceId ns_{};
  RegionId region_{};
};

/// The keys of the objects `first` to first + count - 1. `run` comes from random_run(), so that no
/// other run has the same keys.
std::vector<ChunkKey> bench_keys(uint64_t run, uint64_t first, size_t count);
uint64_t random_run();
/// The numbers below `count` in an order that is random, but the same in every run.
std::vector<uint32_t> scattered_blocks(size_t count);
/// A model whose chunks have `bytes` bytes in `layers` layers, with K and V planes of bf16.
/// kInvalidArgument: `bytes` is not a whole number of tokens.
StatusOr<Fingerprint> chunk_fingerprint(uint64_t bytes, uint32_t layers);
}  // namespace terrace
