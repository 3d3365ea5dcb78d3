// The test bed of the benchmarks with whole chunks: a node, the chunks' geometry, and source and
// destination memory. Single-threaded.
#pragma once
#include <memory>
#include <vector>

#include "base/system/buffer.h"
#include "tools/evaluation/bench/bench.h"
#include "tools/evaluation/bench/node.h"
#include "tools/evaluation/bench/session.h"

namespace terrace {

/// The minimum share of the bytes that the device itself must have read or written.
inline constexpr double kDeviceShareMin = 0.99;
/// The most bytes of a node's data file that may be in the page cache. Identity blocks and tools
/// leave a few there; cached objects would be hundreds of MiB.
inline constexpr uint64_t kCachedBytesMax = kMiB;

/// Must outlive the sessions, which use its memory.
struct ChunkRig {
  uint64_t chunk_bytes = 0;
  uint64_t chunks = 0;  // number of chunks in the working set
  Fingerprint fingerprint;
  uint64_t run = 0;           // random; makes the keys of this run unique
  AlignedBuffer source;       // chunk i at i * chunk_bytes
  AlignedBuffer destination;  // of the same size
  std::unique_ptr<BenchNode> node;

  Nanos duration{0};  // duration of a round
};

/// Checks the options, allocates the memory, fills the source and starts a node with the tiers of
/// `node`. kInvalidArgument: the message names the option.
StatusOr<ChunkRig> make_chunk_rig(const ChunkBenchOptions& options, const Globals& globals,
                                  const BenchNodeOptions& node);
/// Opens a session with the namespace of this geometry, and registers `memory`.
StatusOr<std::unique_ptr<BenchSession>> open_session(const ChunkRig& rig,
                                                     const ChunkBenchOptions& options,
                                                     std::span<std::byte> memory, bool verify);
/// Puts all `keys`, the i-th one from offset i * chunk_bytes of the session's memory. Errors as
/// BenchSession::run().
Status store_all(const ChunkRig& rig, BenchSession* session, std::span<const ChunkKey> keys,
                 uint32_t depth, Durability durability);
/// Adds to the report how many bytes the session's client has verified. Call it after all chunks
/// were compared. kDataLoss: a unit failed its checksum.
Status say_verified(BenchSession* session, BenchReport* report);
/// The throughput of a run and its CPU time per GB; `cpu` is the CPU time that it used.
Figure figure_of(const LoopResult& result, Nanos cpu);
/// The size of a DRAM tier that stores `bytes` of objects without eviction.
uint64_t dram_for(uint64_t bytes);
/// Clears the destination, fetches `keys` into it (at most rig->chunks) and compares it with the
/// source. kDataLoss: a byte differs.
StatusOr<LoopResult> fetch_and_compare(ChunkRig* rig, BenchSession* session,
                                       std::span<const ChunkKey> keys);
}  // namespace terrace
