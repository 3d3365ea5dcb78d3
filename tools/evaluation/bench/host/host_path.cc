#include "tools/evaluation/bench/host/host_path.h"

#include "base/limits.h"
#include "tools/cli/connection.h"

namespace terrace {
namespace {
constexpr RankShape kRankOf70B{.layers = 80, .head_dim = 128, .blocks = 512};  // 320 MiB
/// The cost of a lookup does not depend on the size of the blocks.
constexpr RankShape kLongPrompt{.layers = 1, .head_dim = 2, .blocks = 8192};
constexpr uint32_t kRunBlocks = 16;
/// Releases, and learning from a prompt, come after the call has returned.
constexpr milliseconds kAfterTransfer{20}, kAfterLookup{300};
}  // namespace

Status HostPath::set_up(Kind kind, const BenchOptions& options, bool baseline) {
  kind_ = kind;
  TERRACE_RETURN_IF_ERROR(start_node(options, baseline));
  TERRACE_ASSIGN_OR_RETURN(const auto status, node_status_at({}, node_.process().endpoint()));
  const bool has_runs =
      !status.version().starts_with("0.1.") && !status.version().starts_with("0.2.");
  by_views_ = kind == Kind::views || (kind == Kind::nvme && has_runs);
  shape_ = kind == Kind::lookup ? kLongPrompt : kRankOf70B;
  shape_.run_blocks = has_runs ? kRunBlocks : 1;
  ClientConfig config;
  config.endpoints = {node_.process().endpoint()};
  config.data_path = kind == Kind::tcp ? DataPath::tcp : DataPath::shm;
  config.io_threads = options.io_threads;
  TERRACE_RETURN_IF_ERROR(rank_.open(config, shape_, by_views_));
  return store_prompts();
}

Status HostPath::start_node(const BenchOptions& options, bool baseline) {
  TERRACE_RETURN_IF_ERROR(node_.make_directory("bench", options.directory));
  LocalNodeOptions& node = node_.options();
  if (baseline) node.program = options.baseline;
  node.dram_bytes = 1024 * kMiB;
  // The quota of views does not bind on a large node.
  node.flags = {"--io-threads",     std::to_string(options.io_threads),
                "--slab-bytes",     "256MiB",
                "--view-bytes-max", "700MiB",
                "--scrub-period-s", "0"};
  if (kind_ == Kind::nvme || kind_ == Kind::save) {
    node.nvme_bytes = (kind_ == Kind::nvme ? 2048 : 1280) * kMiB;
  }
  if (kind_ == Kind::nvme || saves()) {
    // Every block is written to NVMe, and the oldest prompt stays there.
    node.flags.insert(node.flags.end(), {"--policy", "lru", "--promote-hits", "0"});
  }
  TERRACE_RETURN_IF_ERROR(node_.start());
  if (node.nvme_bytes > 0)
    TERRACE_RETURN_IF_ERROR(wait_written(node_.files().data_paths().front(), seconds(300)));
  for (;; pause_for(milliseconds(50))) {
    TERRACE_ASSIGN_OR_RETURN(const auto status, node_status_at({}, node_.process().endpoint()));
    if (counter_of(status, "slabs_populating") == 0) return ok_status();
  }
}

Status HostPath::store_prompts() {
  const bool has_nvme = node_.options().nvme_bytes > 0;
  const bool overflows = has_nvme || saves();
  const uint32_t count = kind_ == Kind::lookup ? kHostRanks : overflows ? 5 : 1;
  for (uint32_t i = 0; i < count; ++i) {
    prompts_.push_back(rank_.new_prompt());
    TERRACE_RETURN_IF_ERROR(
        rank_.save(prompts_.back(), has_nvme ? Durability::nvme : Durability::memory, true));
  }
  // The first loads let the client pin the node's slabs.
  for (const EngineRank::Prompt& prompt : std::span(prompts_).last(std::min(count, 3u)))
    TERRACE_RETURN_IF_ERROR(rank_.load(prompt).status());
  return rank_.compare(saves() ? prompts_.back() : prompts_.front());
}

Status HostPath::load() {
  const uint64_t before = rank_.client().statistics().bytes_from_views;
  TERRACE_ASSIGN_OR_RETURN(const auto tier_bytes, rank_.load(prompts_.front()));
  const uint64_t viewed = rank_.client().statistics().bytes_from_views - before;
  const Tier tier = kind_ == Kind::nvme ? Tier::nvme : Tier::dram;
  const uint64_t of_tier = tier_bytes[static_cast<size_t>(tier)], all = shape_.prompt_bytes();
  if (of_tier == all && (!by_views_ || viewed > all / 2)) return ok_status();
  return error(StatusCode::kFailedPrecondition,
               "of " + human_bytes(all) + ", " + human_bytes(of_tier) + " came from " +
                   name_of(tier) + " and " + human_bytes(viewed) + " through views");
}

Status HostPath::wait_for_write_back() {
  for (uint64_t before = UINT64_MAX;; pause_for(milliseconds(200))) {
    TERRACE_ASSIGN_OR_RETURN(const uint64_t now, io_of(node_.process().pid(), "write_bytes"));
    if (std::exchange(before, now) == now) return ok_status();
  }
}

StatusOr<double> HostPath::work() {
  if (kind_ == Kind::lookup) {
    TERRACE_RETURN_IF_ERROR(rank_.look_up(prompts_));
    return 1.0;
  }
  const int prompts = kind_ == Kind::views ? 32 : 2;
  for (int i = 0; i < prompts; ++i) {
    TERRACE_RETURN_IF_ERROR(saves() ? rank_.save(rank_.new_prompt(), Durability::memory, false)
                                    : load());
  }
  if (kind_ == Kind::save) TERRACE_RETURN_IF_ERROR(wait_for_write_back());
  return prompts * static_cast<double>(shape_.prompt_bytes()) / 1e9;
}

StatusOr<RoleCosts> HostPath::round() {
  const ThreadCosts threads(node_.process().pid());
  TERRACE_ASSIGN_OR_RETURN(const double units, work());
  pause_for(kind_ == Kind::lookup ? kAfterLookup : kAfterTransfer);
  RoleCosts costs = threads.read();
  for (ThreadCost& cost : costs) cost = {cost.seconds / units, cost.instructions / units};
  return costs;
}
}  // namespace terrace
