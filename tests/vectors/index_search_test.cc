// The recall of each kind of search against a scan, and searches while indexes are built.
#include <malloc.h>

#include <bit>
#include <numeric>
#include <thread>

#include "tests/vectors/store_rig.h"

namespace terrace::vectors {
namespace {

void add_rows(StoreRig* rig, const Rows& rows, size_t first, size_t end) {
  for (size_t row = first; row < end;) {
    auto entries = rig->request<proto::IndexAddRequest>();
    for (; row < end && entries.entries_size() < 200; ++row) add_to(&entries, row, rows[row]);
    ASSERT_TRUE(rig->add(entries).ok());
  }
}

double recall_of(const StoreRig& rig, const VectorData& data) {
  const std::vector<float> truth = true_similarities(data);
  double found = 0;
  for (size_t query = 0; query < truth.size(); ++query) {
    const uint64_t row = rig.search(data.queries[query], 1)->neighbors(0).id();
    found += is_nearest(data, query, row, truth[query]) ? 1 : 0;
  }
  return found / static_cast<double>(truth.size());
}

TEST(IndexSearch, EveryVariantOfTheInnerLoopsAgreesWithPlainSums) {
  Prng prng(1);
  for (const VectorMath& math : vector_math_variants()) {
    for (const size_t size : {1U, 7U, 64U, 100U, 384U, 4096U}) {
      const std::vector<float> a = vector_of(1, size);
      const std::vector<float> b = vector_of(2, size);
      const double plain = std::inner_product(a.begin(), a.end(), b.begin(), 0.0);
      EXPECT_NEAR(math.dot(a.data(), b.data(), size), plain, 1e-4);
      const float* four[] = {a.data(), a.data(), a.data(), b.data()};
      float dots[4];
      math.dot4(a.data(), four, size, dots);
      EXPECT_NEAR(dots[3], plain, 1e-4);

      std::vector<float> rotated_a(rotated_size(size));
      std::vector<float> rotated_b(rotated_size(size));
      rotate(a, rotated_a);
      rotate(b, rotated_b);
      EXPECT_NEAR(dot(rotated_a.data(), rotated_b.data(), rotated_a.size()), plain, 1e-4);

      const size_t words = rotated_a.size() / 64;
      std::vector<uint64_t> planes(kQueryBits * words);
      std::vector<uint64_t> codes(2 * kCodeGroup * (words + 1));
      prng.fill(std::as_writable_bytes(std::span(planes)));
      prng.fill(std::as_writable_bytes(std::span(codes)));
      const CodeScan scan = {planes.data(), words, static_cast<float>(words * 448), 2, 0};
      std::vector<ScoredCode> expected;
      for (uint32_t code = 0; code < 2 * kCodeGroup; ++code) {
        const CodeFactors factors = {static_cast<float>(code), -0.5F};
        codes[place_of_word(code, words, words + 1)] = std::bit_cast<uint64_t>(factors);
        int sum = 0;
        for (size_t i = 0; i < planes.size(); ++i) {
          const uint64_t word = codes[place_of_word(code, i % words, words + 1)];
          sum += std::popcount(planes[i] ^ word) << i / words;
        }
        const float score = factors.offset - (scan.start - static_cast<float>(2 * sum)) / 2;
        if (score >= 0 && code < 13) expected.emplace_back(score, code);
      }
      std::vector<ScoredCode> found;
      math.scan(scan, codes.data(), 13, &found);
      EXPECT_EQ(found, expected);
      EXPECT_FALSE(found.empty());
    }
  }
}

TEST(IndexSearch, BinaryCodesFindTheNearestInEveryShapeAlsoAfterARestart) {
  for (const Shape shape :
       {Shape::embeddings, Shape::clusters, Shape::offset, Shape::latent, Shape::uniform}) {
    SCOPED_TRACE(static_cast<int>(shape));
    const VectorData data = make_vectors(shape, 3000, 100, 100);
    StoreRig rig;
    rig.options.exact_bytes_max = rig.options.binary_entries_min = 0;
    rig.open();
    add_rows(&rig, data.stored, 0, 2000);
    rig.store->settle();
    add_rows(&rig, data.stored, 2000, 3000);
    rig.store->settle();
    const double recall = recall_of(rig, data);
    EXPECT_GE(recall, 0.95);
    rig.options.exact_bytes_max = 2000 * 400;
    rig.options.binary_entries_min = 4000;  // would not build one anew
    rig.open();
    EXPECT_EQ(rig.store->stats().binary_scopes, 1U);
    EXPECT_EQ(rig.store->stats().unindexed_entries, 0U);
    EXPECT_GE(recall_of(rig, data), 0.95);
  }
}

TEST(IndexSearch, AScopeChangesItsKindBothWaysWhileSearchesGoOn) {
  const VectorData all = make_vectors(Shape::embeddings, 2000, 64, 100);
  StoreRig rig;
  rig.options.exact_bytes_max = 200 * 256;
  rig.options.binary_entries_min = 1200;
  rig.options.log_bytes_min = 0;
  rig.open();
  add_rows(&rig, all.stored, 0, 50);
  std::atomic<uint64_t> removed_from{all.stored.size()};
  const std::jthread searcher([&](std::stop_token stop) {
    for (size_t i = 0; !stop.stop_requested(); ++i) {
      const uint64_t end = removed_from;
      const auto found = rig.search(all.stored[i % 50], 10);
      ASSERT_EQ(found->neighbors_size(), 10);
      ASSERT_EQ(found->neighbors(0).id(), i % 50);
      for (const auto& neighbor : found->neighbors()) ASSERT_LT(neighbor.id(), end);
      std::this_thread::yield();
    }
  });
  size_t size = 50;
  const auto resize = [&](size_t to, uint64_t graphs, uint64_t binaries) {
    add_rows(&rig, all.stored, size, to);
    for (; size > to; removed_from = --size) rig.remove({size - 1});
    size = to;
    rig.store->settle();
    const IndexStoreStats stats = rig.store->stats();
    EXPECT_EQ(std::tuple(stats.graph_scopes, stats.binary_scopes, stats.unindexed_entries),
              std::tuple(graphs, binaries, 0U));
    VectorData part = all;
    part.stored.values.resize(to * 64);
    EXPECT_GE(recall_of(rig, part), graphs + binaries == 0 ? 1 : 0.95) << to;
  };
  resize(200, 0, 0);
  resize(1000, 1, 0);
  resize(2000, 0, 1);
  resize(700, 0, 1);
  resize(500, 1, 0);
  resize(150, 1, 0);
  resize(60, 0, 0);
}

TEST(IndexSearch, EqualVectorsAreAllFound) {
  for (const uint64_t binary_entries_min : {0U, 1000U}) {
    StoreRig rig;
    rig.options.exact_bytes_max = 0;
    rig.options.binary_entries_min = binary_entries_min;
    rig.open();
    auto entries = rig.request<proto::IndexAddRequest>();
    for (uint64_t id = 0; id < 250; ++id) add_to(&entries, id, vector_of(1));
    ASSERT_TRUE(rig.add(entries).ok());
    rig.store->settle();
    EXPECT_EQ(rig.store->stats().unindexed_entries, 0U);
    EXPECT_EQ(rig.ids().size(), 250U);
    ASSERT_TRUE(rig.add(999).ok());
    rig.store->settle();
    EXPECT_EQ(rig.search(vector_of(999), 1)->neighbors(0).id(), 999U);
  }
}

size_t heap_bytes() {
#if __GLIBC_PREREQ(2, 33)
  return ::mallinfo2().uordblks;
#else
  return static_cast<unsigned>(::mallinfo().uordblks);
#endif
}

TEST(IndexSearch, TinyScopesTakeNoMoreMemoryThanTheirQuotaSaysAndOneFile) {
  StoreRig rig;
  rig.open();
  const size_t before = heap_bytes();  // stays 0 under a sanitizer
  for (uint64_t i = 0; i < (before == 0 ? 1000 : 100'000); ++i) {
    rig.scope = std::to_string(i);
    ASSERT_TRUE(rig.add(i).ok());
  }
  EXPECT_LE(heap_bytes() - before, rig.stats().bytes);
  EXPECT_EQ(rig.files().size(), 1U);
  const IndexTenantStats stats = rig.stats();
  rig.open();
  EXPECT_EQ(rig.stats().scopes, stats.entries);
}
}  // namespace
}  // namespace terrace::vectors
