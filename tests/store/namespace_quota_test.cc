// Goal: a namespace at namespace_bytes_max evicts its own least valuable objects for a new one, and
// no other namespace's. What is pinned, in use or being written stays. If the new object does not
// fit beside that, it is refused and nothing is evicted. Method: stores with a small limit; the
// test compares which objects are left, over restarts and loads from a shared tier too.
#include <gtest/gtest.h>

#include <list>
#include <string>
#include <vector>

#include "tests/sim/dram_store_fixture.h"
#include "tests/sim/shared_nodes.h"
#include "tests/sim/store_world.h"

namespace terrace {
namespace {
using testing::DramStoreTest;
using testing::StoreDriver;
using testing::StoreWorld;
using testing::TestNode;
using testing::TestObject;
using testing::Waiting;

constexpr NamespaceId kOther{2};

TestObject mib(uint64_t n) {
  return TestObject(n, {kMiB - 4096});  // 1 MiB with its header
}

uint64_t quota_removals(const ChunkStore& store) {
  uint64_t count = 0;
  for (const auto& tier : store.metrics().removals) {
    count += tier[static_cast<size_t>(RemovalReason::quota)].get();
  }
  return count;
}

class NamespaceQuotaTest : public DramStoreTest {
 protected:
  void open_with_quota(uint64_t objects) {
    config_.policy = PolicyKind::lru;
    config_.namespace_bytes_max = objects * kMiB;
    open(64 * kMiB);
  }
  /// The numbers of the present objects below `end`.
  std::vector<uint64_t> present(uint64_t end, NamespaceId ns = NamespaceId{1}) const {
    std::vector<uint64_t> out;
    for (uint64_t n = 0; n < end; ++n) {
      if (store_->find(ns, mib(n).key)) out.push_back(n);
    }
    return out;
  }
  void put(uint64_t begin, uint64_t end) {
    for (uint64_t n = begin; n < end; ++n) {
      const Status done = driver_->put(mib(n), Durability::memory);
      ASSERT_TRUE(done.ok()) << n << ": " << done.to_string();
      ASSERT_LE(store_->usage(driver_->ns).bytes, config_.namespace_bytes_max);
    }
  }
};

TEST_F(NamespaceQuotaTest, new_objects_take_the_place_of_the_oldest_of_their_namespace) {
  open_with_quota(8);
  for (const NamespaceId ns : {driver_->ns, kOther}) store_->assign_domain(ns, DomainId{1});
  driver_->ns = kOther;
  put(0, 8);
  driver_->ns = NamespaceId{1};
  put(0, 20);
  EXPECT_EQ(present(20), (std::vector<uint64_t>{12, 13, 14, 15, 16, 17, 18, 19}));
  EXPECT_EQ(present(8, kOther).size(), 8u) << "another namespace lost objects";
  EXPECT_EQ(quota_removals(*store_), 12u);
  const ChunkKey used = mib(12).key;
  store_->touch(driver_->ns, {&used, 1});
  put(20, 21);
  EXPECT_EQ(present(21).front(), 12u) << "the used object left";
}

TEST_F(NamespaceQuotaTest, counts_whole_sectors) {
  config_.namespace_bytes_max = 3 * 4096;  // a header takes one
  open(8 * kMiB);
  EXPECT_FALSE(driver_->put(TestObject(1, {4096, 4096, 1}), Durability::memory).ok());
  EXPECT_EQ(store_->metrics().puts_refused_quota.get(), 1u);
  EXPECT_TRUE(driver_->put(TestObject(2, {600}), Durability::memory).ok());
  EXPECT_TRUE(driver_->put(TestObject(3, {600}), Durability::memory).ok());
  EXPECT_EQ(store_->usage(driver_->ns).objects, 1u);
}

TEST_F(NamespaceQuotaTest, an_object_that_does_not_fit_beside_pinned_ones_evicts_nothing) {
  open_with_quota(8);
  PutSpec spec = driver_->spec_of(TestObject(100, {5 * kMiB}), Durability::memory);
  spec.retention.pin = true;
  spec.pinned_bytes_max = kGiB;
  ASSERT_TRUE(driver_->put(TestObject(100, {5 * kMiB}), spec).ok());
  put(0, 2);
  const Status refused = driver_->put(TestObject(101, {3 * kMiB}), Durability::memory);
  EXPECT_EQ(refused.code(), StatusCode::kResourceExhausted);
  for (const char* const word : {"namespace_bytes_max=8388608",
                                 "5246976 bytes of the namespace are"
                                 " pinned",
                                 "unpin"}) {
    EXPECT_NE(refused.message().find(word), std::string::npos) << refused.message();
  }
  EXPECT_EQ(present(2).size(), 2u);
  EXPECT_EQ(quota_removals(*store_), 0u);
  EXPECT_EQ(store_->metrics().puts_refused_quota.get(), 1u);
  put(2, 10);
  EXPECT_TRUE(store_->find(driver_->ns, TestObject(100).key)) << "the pinned object left";
  const Status large = driver_->put(TestObject(102, {8 * kMiB}), Durability::memory);
  EXPECT_NE(large.message().find("raise it"), std::string::npos) << large.message();
}

TEST_F(NamespaceQuotaTest, leased_objects_stay) {
  open_with_quota(4);
  put(0, 4);
  std::vector<Pin> leased;
  for (uint64_t n = 0; n < 3; ++n) leased.push_back(*store_->pin(driver_->ns, mib(n).key));
  put(4, 6);
  EXPECT_EQ(present(6), (std::vector<uint64_t>{0, 1, 2, 5}));
  EXPECT_FALSE(driver_->put(TestObject(100, {kMiB}), Durability::memory).ok()) << "2 MiB";
  EXPECT_EQ(present(6), (std::vector<uint64_t>{0, 1, 2, 5}));
  leased.clear();
  EXPECT_TRUE(driver_->put(TestObject(100, {kMiB}), Durability::memory).ok());
}

TEST_F(NamespaceQuotaTest, running_puts_count_once) {
  open_with_quota(4);
  put(0, 4);
  std::list<ChunkWriter> writers;
  std::list<Waiting> opened;
  const auto begin = [&](uint64_t n) {
    return store_->open_writer(driver_->spec_of(mib(n), Durability::memory),
                               &writers.emplace_back(), &opened.emplace_back());
  };
  for (uint64_t n = 10; n < 14; ++n) ASSERT_TRUE(begin(n).ok()) << n;
  EXPECT_EQ(store_->usage(driver_->ns).objects, 0u);
  EXPECT_EQ(begin(14).code(), StatusCode::kResourceExhausted) << "all of the quota is reserved";
  ASSERT_TRUE(driver_->wait(&opened.front()).ok());
  writers.pop_back();  // the refused one
  writers.pop_back();  // gives its bytes back
  ASSERT_TRUE(begin(15).ok());
  // A put that was just committed counts as an object, and no more as a running put.
  ASSERT_TRUE(driver_->fill(&writers.front(), mib(10)).ok());
  Waiting committed;
  ASSERT_TRUE(store_->commit(&writers.front(), &committed).ok());
  ASSERT_TRUE(begin(16).ok());
  EXPECT_EQ(quota_removals(*store_), 5u) << "one for each put beyond the free bytes";
  ASSERT_TRUE(driver_->wait(&committed).ok());
  ASSERT_TRUE(driver_->until([&] { return opened.back().over(); }));
}

TEST(NamespaceQuotaRestartTest, a_lowered_limit_takes_effect_with_the_next_objects) {
  StoreWorld world(1);
  world.config.policy = PolicyKind::lru;
  world.config.dram_bytes = 16 * kMiB;
  ASSERT_TRUE(world.start().ok());
  for (uint64_t n = 0; n < 30; ++n) {
    ASSERT_TRUE(world.driver->put(mib(n), Durability::nvme).ok()) << n;
  }
  world.stop();
  world.config.namespace_bytes_max = 10 * kMiB;
  ASSERT_TRUE(world.start().ok());
  EXPECT_EQ(world.store->usage(world.driver->ns).objects, 30u) << "a start evicts nothing";
  ASSERT_TRUE(world.driver->put(mib(30), Durability::nvme).ok());
  EXPECT_EQ(world.store->usage(world.driver->ns).objects, 10u);
  world.stop();
  ASSERT_TRUE(world.start().ok());
  EXPECT_EQ(world.store->usage(world.driver->ns).objects, 10u) << "rows of evicted objects";
  EXPECT_TRUE(world.driver->get(mib(30)).ok());
}

class SharedQuotaTest : public testing::SharedNodesTest {};

TEST_F(SharedQuotaTest, loads_count_and_evicted_objects_are_in_the_shared_tier) {
  TestNode& writer = node();
  for (uint64_t n = 0; n < 6; ++n) {
    ASSERT_TRUE(writer.driver->put(mib(n), Durability::shared).ok());
  }
  config_.namespace_bytes_max = 4 * kMiB;
  TestNode& reader = node();
  for (uint64_t n = 0; n < 6; ++n) {
    ASSERT_TRUE(knows(reader, mib(n)));
    ASSERT_EQ(reader.driver->get(mib(n)).to_string(), ok_status().to_string()) << n;
    ASSERT_LE(reader.store->usage(reader.driver->ns).bytes, 4 * kMiB);
  }
  EXPECT_EQ(quota_removals(*reader.store), 2u);
  // Objects that are only here go to the shared tier before the quota evicts them.
  for (uint64_t n = 10; n < 14; ++n) {
    ASSERT_TRUE(reader.driver->put(mib(n), Durability::memory).ok());
  }
  EXPECT_TRUE(knows(writer, mib(10)));
}

TEST_F(NamespaceQuotaTest, a_tenant_evicts_the_oldest_objects_of_all_its_namespaces) {
  config_.tenant_bytes_max = 8 * kMiB;
  open_with_quota(64);
  const NamespaceId first = driver_->ns;
  for (const NamespaceId ns : {first, kOther}) store_->assign_domain(ns, DomainId{1});
  put(0, 6);
  driver_->ns = kOther;
  put(0, 5);
  EXPECT_EQ(present(6, first), (std::vector<uint64_t>{3, 4, 5}));
  EXPECT_EQ(present(6, kOther).size(), 5U);
  EXPECT_EQ(store_->usage(DomainId{1}).bytes, config_.tenant_bytes_max);
  const Status refused = driver_->put(TestObject(99, {8 * kMiB}), Durability::memory);
  EXPECT_NE(refused.message().find("tenant_bytes_max=8388608"), std::string::npos);
}

TEST_F(NamespaceQuotaTest, a_quota_of_the_node_displaces_only_its_own_tenant) {
  open_with_quota(8);
  store_->assign_domain(driver_->ns, DomainId{1});
  put(0, 11);
  const Displacements lost = store_->take_displacements();
  ASSERT_EQ(lost.size(), 1U);
  EXPECT_EQ(lost.at(DomainId{1}).for_node_quota, 3 * kMiB);
  EXPECT_EQ(lost.at(DomainId{1}).for_space, 0U);
  EXPECT_TRUE(store_->take_displacements().empty());
}

TEST_F(NamespaceQuotaTest, a_limit_of_the_cluster_cuts_once_and_displaces_nothing) {
  open_with_quota(64);
  store_->assign_domain(driver_->ns, DomainId{1});
  put(0, 8);
  store_->limit_tenants(
      {{DomainId{1}, {.quota = 16 * kMiB, .bytes_max = 6 * kMiB, .kept_bytes = 3 * kMiB}}});
  for (int turns = 0; turns < 10; ++turns) loop_->turn(Nanos(0));
  EXPECT_EQ(present(8), (std::vector<uint64_t>{5, 6, 7}));
  put(8, 12);
  EXPECT_EQ(present(12), (std::vector<uint64_t>{6, 7, 8, 9, 10, 11}));
  EXPECT_EQ(store_->usage(DomainId{1}).added_bytes, 12 * kMiB);
  EXPECT_TRUE(store_->take_displacements().empty());
}

TEST_F(NamespaceQuotaTest, one_object_within_the_quota_of_the_cluster_fits_without_a_grant) {
  open_with_quota(64);
  store_->assign_domain(driver_->ns, DomainId{1});
  store_->limit_tenants({{DomainId{1}, {.quota = 2 * kMiB, .bytes_max = 0, .kept_bytes = 0}}});
  put(0, 3);
  EXPECT_EQ(present(3), (std::vector<uint64_t>{2}));
  const Status refused = driver_->put(TestObject(99, {2 * kMiB}), Durability::memory);
  EXPECT_NE(refused.message().find("bytes_max=2097152"), std::string::npos) << refused.message();
}
}  // namespace
}  // namespace terrace
