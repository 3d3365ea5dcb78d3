// Goal: a store with the learned policy keeps what the simulator keeps, so simulated hit rates hold
// for a node. Method: the requests of a trace go to a store in DRAM, as an engine sends them: a
// lookup, a fetch of what is there, and puts of the rest. The simulator runs the same requests with
// a cache that has as many blocks as the store had. TERRACE_TRACES names the directory of the real
// trace; without it the trace is generated.
#include <gtest/gtest.h>

#include <algorithm>
#include <cstdlib>

#include "tests/sim/dram_store_fixture.h"
#include "tools/evaluation/sim/cache_sim.h"
#include "tools/trace/trace_generator.h"
#include "tools/trace/trace_reader.h"

namespace terrace {
namespace {
using testing::TestObject;

constexpr size_t kRequests = 4000;
constexpr size_t kBlocksMax = 64;  // of a request; the rest is cut off
constexpr uint32_t kBlockTokens = 512;

std::vector<TraceRequest> replayed_trace() {
  std::vector<TraceRequest> requests;
  const char* const directory = std::getenv("TERRACE_TRACES");
  if (directory == nullptr || *directory == '\0') {
    TraceShape shape;
    shape.requests = kRequests;
    requests = generate_trace(shape, 3);
  } else {
    StatusOr<TraceReader> reader =
        TraceReader::open(std::string(directory) + "/mooncake_conversation.kvt.zst");
    EXPECT_TRUE(reader.ok()) << reader.status().to_string();
    TraceRequest request;
    while (reader.ok() && requests.size() < kRequests) {
      const StatusOr<bool> more = reader->next(&request);
      EXPECT_TRUE(more.ok()) << more.status().to_string();
      if (!more.ok() || !*more) break;
      requests.push_back(request);
    }
  }
  for (TraceRequest& request : requests) {
    request.block_ids.resize(std::min(request.block_ids.size(), kBlocksMax));
    request.input_tokens = std::min(request.input_tokens, kBlocksMax * kBlockTokens);
  }
  return requests;
}

class PolicyReplayTest : public testing::DramStoreTest {
 protected:
  /// Returns the prefix hits.
  uint64_t replay(const std::vector<TraceRequest>& requests) {
    uint64_t hits = 0;
    for (const TraceRequest& request : requests) {
      if (clock_.now() < request.time) clock_.advance(request.time - clock_.now());
      hits += serve(request);
      most_ = std::max(most_, store_->tier_use(Tier::dram).objects);
    }
    return hits;
  }
  uint64_t most_ = 0;  // objects that the store had

 private:
  uint64_t serve(const TraceRequest& request) {
    std::vector<TestObject> blocks;
    std::vector<ChunkKey> keys;
    std::vector<uint64_t> names;
    for (const uint64_t id : request.block_ids) {
      blocks.emplace_back(id, std::vector<uint64_t>{100});
      keys.push_back(blocks.back().key);
      names.push_back(block_name(driver_->ns, keys.back()));
    }
    size_t hits = 0;
    while (hits < keys.size() && store_->find(driver_->ns, keys[hits])) ++hits;
    PromptUse prompt;
    prompt.time_s = std::chrono::duration<double>(clock_.now()).count();
    prompt.category = request.category;
    prompt.turn = request.turn;
    prompt.session = request.session;
    prompt.input_tokens = request.input_tokens;
    prompt.output_tokens = request.output_tokens;
    prompt.block_tokens = kBlockTokens;
    prompt.names = names;
    store_->requested(prompt, hits);
    store_->touch(driver_->ns, std::span(keys).first(hits));
    for (size_t i = hits; i < blocks.size(); ++i) {
      if (store_->find(driver_->ns, keys[i])) continue;
      EXPECT_TRUE(driver_->put(blocks[i], Durability::memory).ok()) << i;
    }
    return hits;
  }
};

TEST_F(PolicyReplayTest, a_store_hits_what_the_simulator_hits) {
  const std::vector<TraceRequest> requests = replayed_trace();
  config_.policy = PolicyKind::learned;
  open(8 * kMiB);
  const uint64_t hits = replay(requests);
  const CacheTrace trace(requests, kBlockTokens);
  const auto references = static_cast<double>(trace.references());
  const auto simulated = [&](const std::string& policy) {
    const CacheSimCounts counts = run_cache_sim(trace, {policy, most_}, SavingModel());
    return 100 * static_cast<double>(counts.prefix_hits) / references;
  };
  const double stored = 100 * static_cast<double>(hits) / references;
  RecordProperty("objects", std::to_string(most_));
  RecordProperty("store_hits", std::to_string(stored));
  RecordProperty("learned_hits", std::to_string(simulated("learned-node")));
  RecordProperty("lru_hits", std::to_string(simulated("lru")));
  EXPECT_LT(most_, trace.unique_blocks() / 2) << "nothing was evicted";
  // The store makes room before each put, and the simulator after each request.
  EXPECT_NEAR(stored, simulated("learned-node"), 1);
}
}  // namespace
}  // namespace terrace
