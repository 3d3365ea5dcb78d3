// Goal: a store values each document by its own uses, evicts a knowledge tree from its leaves, and
// keeps shuffled documents at least as well as LRU. Method: a store on a small arena gets the calls
// that a node makes for the connector: a prompt and a load for each document, a prompt for the
// request's path in the tree, and puts with parents.
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <map>

#include "tests/sim/document_trace.h"
#include "tests/sim/dram_store_fixture.h"
#include "tools/evaluation/sim/baselines/baselines.h"

namespace terrace {
namespace {

/// Documents in the order of a request. It names its last one, computed behind the others.
using DocumentPath = std::vector<uint32_t>;

class DocumentsTest : public testing::DramStoreTest {
 protected:
  static constexpr uint32_t kChunks = 4;  // of a document
  static constexpr uint32_t kDocumentType = 1, kPathType = 2;
  static constexpr uint32_t kConnectorType = 2;  // "document", for both

  void begin(PolicyKind policy) {
    TearDown();
    config_.policy = policy;
    open(2 * kMiB);
    asked_ = found_ = 0;
  }
  /// The numbers of the chunks of the path's last document.
  std::vector<uint32_t> chunks_of(const DocumentPath& path) {
    const auto number = static_cast<uint32_t>(numbers_.size());
    const uint32_t first = numbers_.try_emplace(path, number).first->second * kChunks;
    std::vector<uint32_t> chunks;
    for (uint32_t chunk = first; chunk < first + kChunks; ++chunk) chunks.push_back(chunk);
    while (objects_.size() < first + kChunks) {
      objects_.emplace_back(objects_.size(), std::vector<uint64_t>{100});
    }
    return chunks;
  }
  std::vector<uint32_t> chunks_along(const DocumentPath& path) {
    std::vector<uint32_t> all;
    for (auto end = path.begin(); end != path.end();) {
      for (const uint32_t chunk : chunks_of({path.begin(), ++end})) all.push_back(chunk);
    }
    return all;
  }
  bool has(uint32_t chunk) { return store_->find(driver_->ns, objects_[chunk].key).has_value(); }
  /// How many of the first chunks the store has.
  uint32_t prefix_of(const std::vector<uint32_t>& chunks) {
    uint32_t count = 0;
    while (count < chunks.size() && has(chunks[count])) ++count;
    return count;
  }
  double now_s() const { return std::chrono::duration<double>(clock_.now()).count(); }

  void look_up(const std::vector<uint32_t>& chunks, uint32_t type) {
    std::vector<uint64_t> names;
    names.reserve(chunks.size());
    for (const uint32_t chunk : chunks)
      names.push_back(block_name(driver_->ns, objects_[chunk].key));
    PromptUse prompt;
    prompt.time_s = now_s();
    prompt.category = type;
    prompt.block_tokens = 32;
    prompt.input_tokens = 32 * chunks.size();
    prompt.names = names;
    prompt.whole = true;
    prompt.usable = prefix_of(chunks);
    store_->requested(prompt, prompt.usable);
  }
  /// Loads the stored chunks of one document, and saves the others.
  void use(const std::vector<uint32_t>& chunks, std::optional<uint32_t> parent = {}) {
    std::vector<ChunkKey> stored;
    for (uint32_t i = 0; i < prefix_of(chunks); ++i) stored.push_back(objects_[chunks[i]].key);
    store_->touch(driver_->ns, stored);
    for (const uint32_t chunk : chunks) {
      PutSpec spec = driver_->spec_of(objects_[chunk], Durability::memory);
      if (parent) spec.parent = objects_[*parent].key;
      if (!has(chunk)) {
        EXPECT_TRUE(driver_->put(objects_[chunk], spec).ok());
      }
      parent = chunk;
    }
  }
  /// A request that reuses each document on its own.
  void ask(const DocumentPath& request) {
    clock_.advance(seconds(1));
    for (const uint32_t document : request) {
      look_up(chunks_of({document}), kDocumentType);
      asked_ += kChunks;
      found_ += prefix_of(chunks_of({document}));
    }
    look_up(chunks_along(request), kPathType);
    clock_.advance(milliseconds(20));
    for (const uint32_t document : request) use(chunks_of({document}));
  }
  /// The same, with the connector's order and tags. The path's first document is that document
  /// alone, so the store hears of it twice.
  void ask_as_connector(const DocumentPath& request) {
    look_up(chunks_along(request), kConnectorType);
    for (const uint32_t document : request) {
      clock_.advance(microseconds(20));
      look_up(chunks_of({document}), kConnectorType);
      asked_ += kChunks;
      found_ += prefix_of(chunks_of({document}));
    }
    clock_.advance(milliseconds(20));
    for (const uint32_t document : request) use(chunks_of({document}));
  }
  /// The hits of a policy of the simulator, in percent. It has as many chunks as the store.
  double percent_of(const std::string& policy, const std::vector<DocumentPath>& requests) {
    const auto cache = find_baseline(policy)->make(store_->tier_use(Tier::dram).objects);
    uint64_t found = 0;
    for (const DocumentPath& request : requests) {
      for (const uint32_t document : request) {
        const std::vector<uint32_t> chunks = chunks_of({document});
        for (const uint32_t chunk : chunks) found += cache->has(chunk) ? 1 : 0;
        cache->serve({.block_tokens = 32, .blocks = chunks, .next_request = {}});
      }
    }
    return 100.0 * static_cast<double>(found) / static_cast<double>(asked_);
  }
  /// A request that computes or loads each document behind the ones before it.
  void ask_exactly(const DocumentPath& request) {
    clock_.advance(seconds(1));
    for (const uint32_t document : request) look_up(chunks_of({document}), kDocumentType);
    look_up(chunks_along(request), kPathType);
    clock_.advance(milliseconds(20));
    std::optional<uint32_t> parent;
    for (auto end = request.begin(); end != request.end();) {
      const std::vector<uint32_t> chunks = chunks_of({request.begin(), ++end});
      use(chunks, parent);
      parent = chunks.back();
    }
  }
  /// Requests of `each` different documents, of which number n has a share that falls as 1 / n.
  static std::vector<DocumentPath> zipf_requests(size_t count, uint32_t documents, size_t each) {
    Prng prng(7);
    std::vector<DocumentPath> requests(count);
    for (DocumentPath& request : requests) {
      while (request.size() < each) {
        const double share = static_cast<double>(prng.below(1 << 20)) / (1 << 20);
        const auto document = static_cast<uint32_t>(std::pow(documents, share));
        if (std::count(request.begin(), request.end(), document) > 0) continue;
        const auto place = static_cast<ptrdiff_t>(prng.below(request.size() + 1));
        request.insert(request.begin() + place, document);
      }
    }
    return requests;
  }
  uint64_t evictions() { return store_->metrics().evictions[kDram].get(); }
  double hit_percent() const {
    return 100.0 * static_cast<double>(found_) / static_cast<double>(asked_);
  }

  std::map<DocumentPath, uint32_t> numbers_;
  std::vector<testing::TestObject> objects_;  // by chunk
  uint64_t asked_ = 0, found_ = 0;            // chunks of documents
};

TEST_F(DocumentsTest, a_popular_document_stays_while_its_neighbours_leave) {
  begin(PolicyKind::learned);
  uint32_t neighbour = 1;
  // The learned order earns its place with requests that LRU misses.
  for (uint32_t i = 0; store_->metrics().learned_order.get() == 0; ++i, neighbour += 3) {
    ASSERT_LT(i, 2000U);
    ask({i % 40 < 4 ? 0 : neighbour, neighbour + 1, neighbour + 2});
  }
  found_ = 0;
  for (uint32_t i = 0; i < 200; ++i, neighbour += 3) {
    DocumentPath request = {neighbour, neighbour + 1, neighbour + 2};
    request.insert(request.begin() + i % 4, 0);
    ask(request);
    for (const uint32_t document : request) {
      const auto first = store_->describe(driver_->ns, objects_[chunks_of({document})[0]].key);
      ASSERT_FALSE(first && first->parent) << document << " follows another document";
    }
  }
  // LRU would lose it now: these requests alone fill the arena twice.
  const uint64_t before = evictions();
  for (uint32_t i = 0; i < 40; ++i, neighbour += 3) ask({neighbour, neighbour + 1, neighbour + 2});
  EXPECT_GT(evictions() - before, store_->tier_use(Tier::dram).objects);
  EXPECT_EQ(found_, 200 * kChunks);
  EXPECT_EQ(prefix_of(chunks_of({0})), kChunks);
}

TEST_F(DocumentsTest, a_knowledge_tree_leaves_from_its_leaves) {
  for (const PolicyKind policy : {PolicyKind::learned, PolicyKind::value}) {
    begin(policy);
    std::map<uint32_t, uint32_t> parents;  // of stored chunks whose parents are stored
    size_t behind_others = 0;
    for (const DocumentPath& request : zipf_requests(200, 30, 3)) {
      ask_exactly(request);
      std::erase_if(parents, [this](const auto& link) { return !has(link.first); });
      for (const auto& [child, parent] : parents) {
        ASSERT_TRUE(has(parent)) << name_of(policy) << ": " << child << " has outlived " << parent;
        behind_others += child % kChunks == 0 ? 1 : 0;
      }
      // A chunk is a leaf until its child is stored. So it may have left for that child's space.
      const std::vector<uint32_t> chunks = chunks_along(request);
      for (size_t i = 1; i < chunks.size(); ++i) {
        if (has(chunks[i]) && has(chunks[i - 1])) parents[chunks[i]] = chunks[i - 1];
      }
    }
    EXPECT_GT(evictions(), 1000u);
    EXPECT_GT(behind_others, 2000u) << "too few documents lay behind others";
    // Chunks that have no way to the root must not pile up.
    uint64_t usable = 0;
    for (const auto& [path, number] : std::map(numbers_)) {
      const std::vector<uint32_t> chunks = chunks_along(path);
      usable += std::max<size_t>(prefix_of(chunks) + kChunks, chunks.size()) - chunks.size();
    }
    EXPECT_GT(usable, store_->tier_use(Tier::dram).objects * 9 / 10) << name_of(policy);
  }
}

TEST_F(DocumentsTest, shuffled_documents_hit_more_often_than_with_lru) {
  const std::vector<DocumentPath> requests = zipf_requests(1000, 1000, 4);
  std::map<std::string, double> percent;
  for (const PolicyKind policy : {PolicyKind::lru, PolicyKind::learned}) {
    begin(policy);
    for (const DocumentPath& request : requests) ask(request);
    percent[name_of(policy)] = hit_percent();
  }
  EXPECT_EQ(store_->metrics().lru_order_begins.get(), 0u);
  percent["pgdsf"] = percent_of("pgdsf", requests);  // RAGCache's policy
  for (const auto& [policy, hits] : percent) RecordProperty(policy, std::to_string(hits));
  EXPECT_GT(percent["learned"], percent["lru"] + 3);
  EXPECT_GT(percent["learned"], percent["pgdsf"] - 2);
}

TEST_F(DocumentsTest, documents_hit_within_a_point_of_the_best_of_lru_arc_and_s3_fifo) {
  using testing::Drift;
  for (const testing::DocumentShape& shape : std::vector<testing::DocumentShape>{
           {.requests = 1500, .zipf = 1.1, .once_percent = 20, .requests_per_second = 0.004},
           {.requests = 1500, .drift = Drift::slow, .follow_up_percent = 30},
           {.requests = 1500, .drift = Drift::abrupt, .requests_per_second = 0.01},
           {.requests = 1500, .zipf = 0.7, .follow_up_percent = 30, .requests_per_second = 0.01}}) {
    begin(PolicyKind::learned);
    const Nanos start = clock_.now();
    const testing::DocumentTrace trace(shape, 1);
    std::vector<DocumentPath> requests;
    for (const TraceRequest& request : trace.requests()) {
      clock_.advance(std::max(Nanos(0), start + request.time - clock_.now()));
      DocumentPath& path = requests.emplace_back();
      for (const uint64_t block : request.block_ids) path.push_back(static_cast<uint32_t>(block));
      ask_as_connector(path);
    }
    for (const char* const policy : {"lru", "arc", "s3-fifo"}) {
      EXPECT_GT(hit_percent(), percent_of(policy, requests) - 1) << policy << " " << shape.zipf;
    }
  }
}
}  // namespace
}  // namespace terrace
