// The test bed of all benchmarks that move objects: a node, chunks with their memory, the rounds
// and the report. A benchmark starts its own node, unless --node names one. Blocking;
// single-threaded.
#pragma once
#include <string>
#include <vector>

#include "base/limits.h"
#include "base/system/buffer.h"
#include "tools/cli/connection.h"
#include "tools/evaluation/bench/bench.h"
#include "tools/evaluation/bench/session.h"
#include "tools/evaluation/scratch_node.h"

namespace terrace {

class FioFile;

/// The working set of a benchmark.
struct Chunks {
  uint64_t bytes = 0;  // of one
  Fingerprint fingerprint;
  uint64_t run = random_run();  // makes the keys and the content unique
  std::vector<ChunkKey> keys;
  AlignedBuffer source;       // chunk i at i * bytes
  AlignedBuffer destination;  // of the same size
};

/// A derived class has the sessions, so they end before the memory and the node.
class Bench {
 public:
  Bench(BenchOptions options, const Globals& globals);
  virtual ~Bench() = default;
  StatusOr<BenchReport> run();

 protected:
  virtual Status set_up() = 0;
  /// Runs --rounds times, and adds its figures to report_.rounds.
  virtual Status round() = 0;
  /// Fills in the report and its targets.
  virtual Status finish() = 0;

  bool own_node() const { return !access_.globals.node_given; }
  bool nvme() const { return options_.tier == Tier::nvme; }
  Durability durability() const { return nvme() ? Durability::nvme : Durability::memory; }
  /// kInvalidArgument with --node. `why`: for example "bench index kills its node".
  Status need_own_node(const std::string& why) const;
  /// Starts a node unless --node was given. Waits until the node has touched its memory and written
  /// every block of its data file, so that no measured write is the first one. `nvme_bytes` 0: no
  /// NVMe tier. Errors as LocalNode::start().
  Status start_node(uint64_t dram_bytes, uint64_t nvme_bytes = 0,
                    std::vector<std::string> flags = {});
  /// Starts the own node again with its data. Kills it first if it still runs.
  Status launch_node();
  /// Waits until the own node has touched all of its memory.
  Status wait_for_memory();
  /// Stops the own node, which removes the DRAM copies, and starts it with this DRAM tier.
  Status restart_node(uint64_t dram_bytes);
  StatusOr<proto::NodeStatusReply> node_counters() const { return node_status(access_.globals); }

  /// Makes the chunks of --chunk-mib, --layers and --working-set-mib, or the given ones, and fills
  /// the source. kInvalidArgument: the message names the option.
  Status make_chunks();
  Status make_chunks(uint64_t bytes, uint32_t layers, uint64_t count);
  /// Opens a session with the namespace of the chunks, and registers `memory`.
  Status connect(BenchSession* session, AlignedBuffer* memory, bool verify = true);
  /// Puts all chunks into the tier of --tier, `depth` at a time.
  Status store_chunks(uint32_t depth);
  /// Clears the destination, fetches `keys` into it (as many as it holds) and compares it with the
  /// source. kDataLoss: a byte differs.
  StatusOr<LoopResult> fetch_and_compare(BenchSession* session, std::span<const ChunkKey> keys);
  /// A loop of --depth operations for --seconds-per-round.
  LoopOptions timed_loop() const { return {.depth = options_.depth, .duration = duration_}; }

  /// Adds the figure of a ceiling or of another program to this round. If there is none, the report
  /// names it as not measured, with the reason.
  void add_comparison(const std::string& field, const StatusOr<Figure>& figure);
  /// Streams the source over raw sockets for a round.
  StatusOr<Figure> raw_sockets();
  /// Streams them while `other` runs, which must begin within a second and then take a round.
  /// `bytes_per_s_max` as in StreamOptions.
  StatusOr<Figure> raw_sockets_beside(const std::function<void()>& other,
                                      double bytes_per_s_max = 0);
  /// Adds the field "fio_and_raw_socket": the slower of both when they run at once. Both need the
  /// same cores, and a fetch from NVMe over TCP does the work of both.
  void compare_with_both(const FioFile& fio);
  /// Reports that field, and the ratio of the field "terrace" to it.
  void hold_to_both();
  /// Sets the target of the field "terrace" relative to the ceiling: `ratio_min`, or a ratio of its
  /// own for NVMe. There the field "fio" becomes the ceiling if it is lower, named `disk_name`.
  void hold_to_ceiling(const std::string& field, double ratio_min, const std::string& disk_name);
  /// Reports `total` as the figure "terrace", and the options of the chunks.
  void report_chunks(const LoopResult& total);
  /// Adds the bytes that the session has verified to the report. Call it after all chunks were
  /// compared. kDataLoss: a unit failed its checksum.
  Status report_verified(BenchSession* session);
  /// The bytes that the own node has read from its device, or written to it. 0 for another node.
  StatusOr<uint64_t> device_bytes(bool written);
  /// Sets the targets which show that the device itself has read or written the `moved` bytes since
  /// device_bytes() was `before`, not the page cache.
  Status prove_device(bool written, uint64_t before, uint64_t moved);

  const BenchOptions options_;
  const Nanos duration_;  // of a round
  const bool talk_;       // whether to show progress
  const SystemClock clock_{};
  NodeAccess access_;
  ScratchNode node_;
  Chunks chunks_;
  BenchReport report_;
};

/// The size of a DRAM tier that stores `bytes` of objects without eviction.
uint64_t dram_for(uint64_t bytes);
}  // namespace terrace
