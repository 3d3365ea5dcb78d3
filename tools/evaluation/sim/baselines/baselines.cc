#include "tools/evaluation/sim/baselines/baselines.h"

namespace terrace {
namespace {

constexpr Baseline kBaselines[] = {
    {"fifo", make_fifo},
    {"lru", make_lru},
    {"leaf-lru", make_leaf_lru},
    {"lfu-ageing", make_lfu_ageing},
    {"sieve", make_sieve},
    {"s3-fifo", make_s3_fifo},
    {"s3-fifo-1", make_s3_fifo_1},
    {"arc", make_arc},
    {"2q", make_two_queue},
    {"gdsf", make_gdsf},
    {"pgdsf", make_pgdsf},
    {"w-tinylfu", make_w_tinylfu},
    {"workload-aware", make_workload_aware},
    {"cache-craft", make_cache_craft},
    {"impress", make_impress},
    {"belady", make_belady},
};
constexpr double kPositionScaleTokens = 32'768;  // here a token costs twice as much
}  // namespace

std::span<const Baseline> baselines() {
  return kBaselines;
}

const Baseline* find_baseline(std::string_view name) {
  for (const Baseline& baseline : kBaselines) {
    if (name == baseline.name) return &baseline;
  }
  return nullptr;
}

double block_cost(size_t place, uint32_t block_tokens) {
  return 1 + static_cast<double>(place) * block_tokens / kPositionScaleTokens;
}
}  // namespace terrace
