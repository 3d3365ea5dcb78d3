// Goal: runs cost at most 2 % of the hits, and shards that evict separately would cost more. That
// is why a host has one node. Method: public traces through the node's learned policy. The tests
// print the figures of tools/bench/measurements.md. Without TERRACE_TRACES they are skipped.
#include <gtest/gtest.h>

#include <algorithm>
#include <cstdlib>

#include "base/system/prng.h"
#include "storage/index/index.h"
#include "storage/policy/eviction_policy.h"
#include "storage/policy/policy_kind.h"
#include "tools/evaluation/sim/cache_trace.h"
#include "tools/trace/trace_reader.h"

namespace terrace::layout_hits {
namespace {

/// One rank's cache. Object 2b is block b alone, and object 2b + 1 the run that ends with it.
class Cache {
 public:
  Cache(const CacheTrace& trace, uint64_t capacity, uint32_t run_blocks, uint64_t rank)
      : capacity_(capacity), run_(run_blocks), rank_(rank), has_(2 * trace.unique_blocks()) {}

  size_t prefix(std::span<const uint32_t> blocks) const {
    size_t hit = 0;
    for (; hit < blocks.size(); ++hit) {
      const size_t last = hit - hit % run_ + run_ - 1;
      if (!has_[single(blocks[hit])] && (last >= blocks.size() || !has_[run(blocks[last])])) break;
    }
    return hit;
  }

  /// The node learns from the request, and the engine saves what lies behind its `hit` blocks.
  template <class Request>
  void serve(const Request& request, size_t hit) {
    const std::span<const uint32_t> blocks = request.blocks;
    const size_t runs = blocks.size() / run_;
    std::vector<uint32_t> objects;
    for (size_t i = 1; i <= runs; ++i) objects.push_back(run(blocks[i * run_ - 1]));
    for (const uint32_t block : blocks.subspan(runs * run_)) objects.push_back(single(block));
    std::vector<uint64_t> names(objects.size());
    std::ranges::transform(objects, names.begin(), [this](uint32_t id) { return name(id); });
    const uint32_t each = runs > 0 ? run_ : 1;
    const size_t lead = runs > 0 ? runs : names.size();
    policy_->requested({request.time_s, request.category, request.turn, request.session,
                        request.input_tokens, request.output_tokens, request.block_tokens * each,
                        std::span(names).first(lead), true, static_cast<uint32_t>(hit / each),
                        lead < names.size()});
    if (lead < names.size()) learn_tail(request.time_s, names, lead);
    const Nanos now(static_cast<int64_t>(request.time_s * 1e9));
    for (size_t i = 0; i < objects.size(); ++i) {
      use(objects[i], now);
      policy_->follows(objects[i], i > 0 ? objects[i - 1] : kNoEntry);
    }
    while (size_ > capacity_) evict((size_ - capacity_ + run_ - 1) / run_, now);
  }

 private:
  static uint32_t single(uint32_t block) { return 2 * block; }
  static uint32_t run(uint32_t last) { return 2 * last + 1; }
  uint32_t blocks_of(uint32_t id) const { return id % 2 == 1 ? run_ : 1; }
  uint64_t name(uint32_t id) const { return Prng(id + (rank_ << 32)).next(); }

  void learn_tail(double time_s, std::span<const uint64_t> names, size_t lead) {
    const std::vector<uint32_t> places(names.size() - lead, static_cast<uint32_t>(lead - 1));
    PromptUse tail;
    tail.time_s = time_s;
    tail.names = names.subspan(lead);
    tail.places = places;
    tail.whole = true;
    policy_->requested(tail);
  }
  void use(uint32_t id, Nanos now) {
    if (has_[id]) return policy_->used(id, now);
    policy_->known(id, {.name = name(id), .bytes = blocks_of(id) << 20}, now);
    policy_->entered(Tier::dram, 0, id);
    has_[id] = true;
    size_ += blocks_of(id);
  }
  void evict(size_t objects, Nanos now) {
    for (const uint32_t id : first_victims(*policy_, Tier::dram, 0, now, objects)) {
      policy_->left(Tier::dram, id);
      policy_->forgotten(id);
      has_[id] = false;
      size_ -= blocks_of(id);
    }
  }

  const uint64_t capacity_;  // blocks
  const uint32_t run_;
  const uint64_t rank_;
  std::unique_ptr<EvictionPolicy> policy_ = make_policy(PolicyKind::learned);
  std::vector<bool> has_;
  uint64_t size_ = 0;
};

/// A block hits if all shards have it. `percent`: the capacity, of the trace's unique blocks.
double hits(const CacheTrace& trace, uint64_t percent, uint32_t run_blocks, uint32_t shards) {
  std::vector<Cache> caches;
  caches.reserve(shards);
  for (uint32_t rank = 0; rank < shards; ++rank)
    caches.emplace_back(trace, trace.unique_blocks() * percent / 100, run_blocks, rank);
  uint64_t total = 0;
  for (const auto& request : trace.requests()) {
    size_t hit = SIZE_MAX;
    for (const Cache& cache : caches) hit = std::min(hit, cache.prefix(request.blocks));
    for (Cache& cache : caches) cache.serve(request, hit);
    total += hit;
  }
  return static_cast<double>(total);
}

class LayoutHitsTest : public ::testing::Test {
 protected:
  void SetUp() override {
    if (directory_ == nullptr || *directory_ == '\0') GTEST_SKIP() << "TERRACE_TRACES is not set";
  }
  /// The largest loss of hits over several capacities, in percent.
  double worst_loss(const std::string& file, uint32_t run_blocks, uint32_t shards) const {
    StatusOr<TraceReader> reader = TraceReader::open(directory_ + ("/" + file));
    std::vector<TraceRequest> requests;
    for (TraceRequest request; *reader->next(&request);) requests.push_back(request);
    const CacheTrace trace(requests, reader->block_tokens());
    double worst = 0;
    for (const uint64_t percent : {1u, 2u, 5u, 20u, 100u}) {
      const double lost =
          100 - 100 * hits(trace, percent, run_blocks, shards) / hits(trace, percent, 1, 1);
      std::cout << file << ", capacity " << percent << " %: " << lost << " % of the hits lost\n";
      worst = std::max(worst, lost);
    }
    return worst;
  }

 private:
  const char* const directory_ = std::getenv("TERRACE_TRACES");
};

TEST_F(LayoutHitsTest, runs_of_256_tokens_cost_at_most_two_percent) {
  EXPECT_LE(worst_loss("agentic_v6_64.kvt.zst", 4, 1), 2);  // the others have longer blocks
}

TEST_F(LayoutHitsTest, four_shards_would_cost_more) {
  EXPECT_GT(worst_loss("mooncake_conversation.kvt.zst", 1, 4), 2);
  EXPECT_GT(worst_loss("agentic_v6_512_dense.kvt.zst", 1, 4), 2);
}
}  // namespace
}  // namespace terrace::layout_hits
