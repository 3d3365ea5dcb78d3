// The policies that the learned one is compared with. Each is in a file of its own.
#pragma once
#include <memory>
#include <span>
#include <string_view>

#include "tools/evaluation/sim/baselines/block_policy.h"

namespace terrace {

struct Baseline {
  const char* name;  // as on the command line
  std::unique_ptr<BlockPolicy> (*make)(uint64_t capacity);
};

/// All baselines, in the order of the manual.
std::span<const Baseline> baselines();
/// Null: there is none with this name.
const Baseline* find_baseline(std::string_view name);

/// What it costs to compute the block number `place` of a prompt, relative to the first one.
double block_cost(size_t place, uint32_t block_tokens);

std::unique_ptr<BlockPolicy> make_fifo(uint64_t capacity);
std::unique_ptr<BlockPolicy> make_lru(uint64_t capacity);
std::unique_ptr<BlockPolicy> make_leaf_lru(uint64_t capacity);
std::unique_ptr<BlockPolicy> make_lfu_ageing(uint64_t capacity);
std::unique_ptr<BlockPolicy> make_sieve(uint64_t capacity);
std::unique_ptr<BlockPolicy> make_s3_fifo(uint64_t capacity);
/// As S3-FIFO, but one use is enough to enter the main queue, instead of two.
std::unique_ptr<BlockPolicy> make_s3_fifo_1(uint64_t capacity);
std::unique_ptr<BlockPolicy> make_arc(uint64_t capacity);
std::unique_ptr<BlockPolicy> make_two_queue(uint64_t capacity);
std::unique_ptr<BlockPolicy> make_gdsf(uint64_t capacity);
std::unique_ptr<BlockPolicy> make_pgdsf(uint64_t capacity);
std::unique_ptr<BlockPolicy> make_w_tinylfu(uint64_t capacity);
std::unique_ptr<BlockPolicy> make_workload_aware(uint64_t capacity);
std::unique_ptr<BlockPolicy> make_cache_craft(uint64_t capacity);
std::unique_ptr<BlockPolicy> make_impress(uint64_t capacity);
std::unique_ptr<BlockPolicy> make_belady(uint64_t capacity);
}  // namespace terrace
