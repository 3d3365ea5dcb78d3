// One path of `terrace bench host` on one node: its set-up, and a round of it. Blocking;
// single-threaded.
#pragma once
#include "tools/evaluation/bench/bench.h"
#include "tools/evaluation/bench/host/engine_rank.h"
#include "tools/evaluation/bench/host/thread_costs.h"
#include "tools/evaluation/scratch_node.h"

namespace terrace {

inline constexpr uint32_t kHostRanks = 8;

class HostPath {
 public:
  /// `save_to_dram`: as `save`, but the node has no NVMe tier.
  enum class Kind : uint8_t { views, tcp, nvme, save, save_to_dram, lookup };

  /// `baseline`: the node is the program of --baseline. Before 0.3.0, ranks stored single blocks.
  Status set_up(Kind kind, const BenchOptions& options, bool baseline);
  /// The costs of one GB, or of one lookup. kFailedPrecondition: the bytes took another path.
  StatusOr<RoleCosts> round();
  bool has_runs() const { return shape_.run_blocks > 1; }
  uint64_t bytes_compared() const { return shape_.prompt_bytes(); }

 private:
  bool saves() const { return kind_ == Kind::save || kind_ == Kind::save_to_dram; }
  Status start_node(const BenchOptions& options, bool baseline);
  Status store_prompts();
  Status load();
  /// Returns how many GB or lookups it was.
  StatusOr<double> work();
  /// Waits until the node has written nothing for a while.
  Status wait_for_write_back();

  Kind kind_ = Kind::views;
  bool by_views_ = false;
  RankShape shape_;
  ScratchNode node_;
  EngineRank rank_;
  std::vector<EngineRank::Prompt> prompts_;
};
}  // namespace terrace
