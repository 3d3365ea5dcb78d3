// Goal: acknowledged rows come back, and every operation completes. Method: the real store over a
// simulated file system; injected ENOSPC and EIO; a full mailbox. For power cuts see
// tests/crash/metadata_crash_test.cc.
#include "storage/index/metadata_store.h"

#include <gtest/gtest.h>
#include <rocksdb/db.h>

#include <algorithm>
#include <deque>
#include <map>
#include <string>

#include "base/system/prng.h"
#include "storage/index/metadata_db.h"
#include "tests/sim/metadata_world.h"

namespace terrace {
namespace {

using testing::MetadataWorld;
using testing::row;
using testing::Waiting;

TEST(MetadataStore, rows_come_back) {
  MetadataWorld world(1);
  ASSERT_EQ(world.open().to_string(), "OK");
  for (uint64_t n = 1; n <= 100; ++n) ASSERT_TRUE(world.put(row(n, n), n % 2 == 0).ok());
  for (uint64_t n = 1; n <= 100; n += 5) ASSERT_TRUE(world.erase(row(n, n)).ok());
  ASSERT_TRUE(world.erase(row(2, 77)).ok()) << "another generation: nothing to do";
  ASSERT_TRUE(world.erase(row(1000, 1)).ok()) << "unknown: nothing to do";
  world.store.reset();  // a clean close loses nothing
  ASSERT_EQ(world.open().to_string(), "OK");
  const std::map<std::string, MetadataRow> rows = world.rows();
  EXPECT_EQ(rows.size(), 80u);
  for (uint64_t n = 1; n <= 100; ++n) {
    const MetadataRow want = row(n, n);
    const auto it = rows.find(row_key(want.ns, want.key));
    ASSERT_EQ(it == rows.end(), n % 5 == 1) << n;
    if (it != rows.end()) {
      EXPECT_EQ(it->second, want);
    }
  }
}

TEST(MetadataStore, erase_in_the_same_group_sees_the_put_before_it) {
  MetadataWorld world(2);
  ASSERT_EQ(world.open().to_string(), "OK");
  std::deque<Waiting> ops(4);
  ASSERT_TRUE(world.store->put(row(1, 1), false, &ops[0]).ok());
  ASSERT_TRUE(world.store->put(row(1, 2), false, &ops[1]).ok());
  ASSERT_TRUE(world.store->erase(row(1, 1).ns, row(1, 1).key, 1, &ops[2]).ok());
  ASSERT_TRUE(world.store->erase(row(2, 1).ns, row(2, 1).key, 1, &ops[3]).ok());
  for (Waiting& op : ops) EXPECT_TRUE(world.wait(&op).ok());
  EXPECT_EQ(world.rows().size(), 1u) << "generation 2 stays";
  EXPECT_TRUE(world.erase(row(1, 2)).ok());
  EXPECT_TRUE(world.rows().empty());
}

TEST(MetadataStore, namespaces_and_generations_are_durable_on_return) {
  MetadataWorld world(3);
  ASSERT_EQ(world.open().to_string(), "OK");
  const NamespaceRow ns{static_cast<NamespaceId>(5), "tenant", "name", std::string("\0\1", 2)};
  ASSERT_TRUE(world.store->put_namespace(ns).ok());
  EXPECT_EQ(*world.store->reserve_generations(1000), 0u);
  EXPECT_EQ(*world.store->reserve_generations(10), 1000u);
  world.power_cycle();
  ASSERT_EQ(world.open().to_string(), "OK");
  EXPECT_EQ(*world.store->namespaces(), std::vector<NamespaceRow>{ns});
  EXPECT_EQ(*world.store->reserve_generations(1), 1010u);
}

TEST(MetadataStore, one_sync_serves_a_group) {
  MetadataWorld world(4);
  ASSERT_EQ(world.open().to_string(), "OK");
  const uint64_t before = world.env.files().syncs();
  std::deque<Waiting> ops(2000);
  for (size_t i = 0; i < ops.size(); ++i) {
    ASSERT_TRUE(world.store->put(row(i, 1), true, &ops[i]).ok());
  }
  for (Waiting& op : ops) ASSERT_TRUE(world.wait(&op).ok());
  EXPECT_LT(world.env.files().syncs() - before, ops.size());
  const uint64_t after = world.env.files().syncs();
  ASSERT_TRUE(world.put(row(9999, 1), false).ok());
  EXPECT_EQ(world.env.files().syncs(), after) << "nobody asked";
}

TEST(MetadataStore, the_results_of_a_large_commit_take_several_turns) {
  MetadataWorld world(4);
  ASSERT_EQ(world.open().to_string(), "OK");
  std::deque<Waiting> ops(2000);
  for (size_t i = 0; i < ops.size(); ++i) {
    ASSERT_TRUE(world.store->put(row(i, 1), true, &ops[i]).ok());
  }
  world.store.reset();  // so all results wait for the loop
  size_t done = 0;
  size_t most_in_a_turn = 0;
  Timer each_turn([&] {
    const size_t before = done;
    while (done < ops.size() && ops[done].calls == 1) ++done;
    most_in_a_turn = std::max(most_in_a_turn, done - before);
    if (done == ops.size()) return world.loop->stop();
    world.loop->arm(&each_turn, world.loop->now());
  });
  world.loop->arm(&each_turn, world.loop->now());
  world.loop->run();
  EXPECT_LT(most_in_a_turn, ops.size() / 10);
}

TEST(MetadataStore, the_queue_is_bounded_and_a_full_mailbox_loses_no_answer) {
  MetadataWorld world(5, {.ring_entries = 64, .mailbox_tasks_max = 1});
  world.options.queue_max = 10;
  ASSERT_EQ(world.open().to_string(), "OK");
  int strangers = 0;
  ASSERT_TRUE(world.loop->post([&] { ++strangers; }).ok());  // fills the mailbox
  std::deque<Waiting> ops;
  Status refused;
  for (uint64_t n = 0; n < 100'000 && refused.ok(); ++n) {
    ops.emplace_back();
    refused = world.store->put(row(n, 1), false, &ops.back());
  }
  EXPECT_EQ(refused.code(), StatusCode::kResourceExhausted);
  ops.pop_back();
  for (Waiting& op : ops) EXPECT_TRUE(world.wait(&op).ok());
  EXPECT_EQ(strangers, 1);

  ASSERT_TRUE(world.loop->post([&] { ++strangers; }).ok());
  Waiting last;
  ASSERT_TRUE(world.store->put(row(1, 1), true, &last).ok());
  world.store.reset();  // commits everything although the mailbox is full
  EXPECT_EQ(last.calls, 0) << "not inside another call";
  world.turn();
  EXPECT_EQ(last.calls, 1);
  EXPECT_TRUE(last.status.ok());
}

TEST(MetadataStore, locked_by_another) {
  MetadataWorld world(6);
  ASSERT_EQ(world.open().to_string(), "OK");
  EXPECT_EQ(MetadataStore::open(world.options, world.loop.get()).status().code(),
            StatusCode::kUnavailable);
}

/// Writes a key and value directly, as a newer build or a bit flip could leave them.
void write_raw(MetadataWorld* world, const std::string& family, const std::string& key,
               const std::string& value) {
  rocksdb::Options options;
  options.env = world->env.env();
  std::unique_ptr<rocksdb::DB> db;
  ASSERT_TRUE(open_rocksdb(options, "/db", &db).ok());
  if (family == "new") {
    rocksdb::ColumnFamilyHandle* added = nullptr;
    ASSERT_TRUE(db->CreateColumnFamily({}, family, &added).ok());
    ASSERT_TRUE(db->DestroyColumnFamilyHandle(added).ok());
  } else {
    ASSERT_TRUE(db->Put({}, (family == "meta" ? "\xFF" : "") + key, value).ok());
  }
}

TEST(MetadataStore, newer_formats_are_refused) {
  MetadataWorld world(7);
  ASSERT_EQ(world.open().to_string(), "OK");
  world.store.reset();
  write_raw(&world, "meta", "format", std::string("\2\0\0\0", 4));
  EXPECT_EQ(world.open().code(), StatusCode::kFailedPrecondition);
  write_raw(&world, "meta", "format", "x");
  EXPECT_EQ(world.open().code(), StatusCode::kDataLoss);
  write_raw(&world, "meta", "format", std::string("\1\0\0\0", 4));
  EXPECT_TRUE(world.open().ok());
  world.store.reset();
  write_raw(&world, "new", "", "");
  EXPECT_EQ(world.open().code(), StatusCode::kFailedPrecondition);
}

TEST(MetadataStore, bad_rows_are_handed_over_and_can_be_erased) {
  MetadataWorld world(8);
  ASSERT_EQ(world.open().to_string(), "OK");
  ASSERT_TRUE(world.put(row(1, 1), true).ok());
  world.store.reset();
  const MetadataRow hurt = row(2, 1);
  write_raw(&world, "rows", row_key(hurt.ns, hurt.key), "not a row");
  ASSERT_EQ(world.open().to_string(), "OK");
  size_t bad = 0;
  EXPECT_EQ(world.rows(&bad).size(), 1u);
  EXPECT_EQ(bad, 1u);
  EXPECT_TRUE(world.erase(hurt).ok());
  bad = 0;
  EXPECT_EQ(world.rows(&bad).size(), 1u);
  EXPECT_EQ(bad, 0u);
}

TEST(MetadataStore, full_or_broken_disks_are_errors_and_pass) {
  for (const StatusCode code : {StatusCode::kResourceExhausted, StatusCode::kDataLoss}) {
    for (uint64_t skip = 0; skip < 6; ++skip) {
      SCOPED_TRACE(std::string(name_of(code)) + " after " + std::to_string(skip));
      MetadataWorld world(9 + skip);
      ASSERT_EQ(world.open().to_string(), "OK");
      ASSERT_TRUE(world.put(row(1, 1), true).ok());
      world.env.files().fail(skip, code, true);
      bool failed = false;
      for (uint64_t n = 2; n < 10; ++n) failed = !world.put(row(n, 1), true).ok() || failed;
      EXPECT_TRUE(failed);
      world.env.files().heal();
      ASSERT_TRUE(world.recovers());
      EXPECT_EQ(world.put(row(20, 1), true).to_string(), "OK");
      EXPECT_TRUE(world.erase(row(1, 1)).ok());
      world.power_cycle();
      ASSERT_EQ(world.open().to_string(), "OK");
      const std::map<std::string, MetadataRow> rows = world.rows();
      EXPECT_TRUE(rows.contains(row_key(row(20, 1).ns, row(20, 1).key)));
      EXPECT_FALSE(rows.contains(row_key(row(1, 1).ns, row(1, 1).key)));
    }
  }
}

TEST(MetadataStore, without_room_it_refuses_at_once_and_recovers_without_being_asked) {
  MetadataWorld world(10);
  world.options.retry_pause = seconds(1000);  // the store does not try again during the test
  ASSERT_EQ(world.open().to_string(), "OK");
  ASSERT_TRUE(world.put(row(1, 1), true).ok());
  EXPECT_TRUE(world.store->failure().ok());
  world.env.files().fail(0, StatusCode::kResourceExhausted, true);
  EXPECT_EQ(world.put(row(2, 1), true).code(), StatusCode::kResourceExhausted);
  EXPECT_EQ(world.store->failure().code(), StatusCode::kResourceExhausted);
  world.env.files().heal();  // which would let every further attempt succeed
  Waiting op;
  for (int i = 0; i < 1000; ++i) {
    EXPECT_EQ(world.store->put(row(3, 1), true, &op).code(), StatusCode::kResourceExhausted);
    EXPECT_EQ(world.store->erase(row(1, 1).ns, row(1, 1).key, 1, &op).code(),
              StatusCode::kResourceExhausted);
  }
  EXPECT_EQ(op.calls, 0);
  world.store.reset();

  world.options.retry_pause = milliseconds(5);
  ASSERT_EQ(world.open().to_string(), "OK");
  world.env.files().fail(0, StatusCode::kResourceExhausted, true);
  EXPECT_FALSE(world.put(row(4, 1), true).ok());
  world.env.files().heal();
  EXPECT_TRUE(world.recovers());
  EXPECT_TRUE(world.put(row(4, 1), true).ok());
  const std::map<std::string, MetadataRow> rows = world.rows();
  EXPECT_TRUE(rows.contains(row_key(row(1, 1).ns, row(1, 1).key)));
  EXPECT_TRUE(rows.contains(row_key(row(4, 1).ns, row(4, 1).key)));
}

TEST(MetadataStore, memory_stays_within_its_bound) {
  MetadataWorld world(11);
  ASSERT_EQ(world.open().to_string(), "OK");
  constexpr uint64_t kRows = 200'000;
  constexpr uint64_t kGroup = 10'000;
  for (uint64_t first = 0; first < kRows; first += kGroup) {
    std::deque<Waiting> ops(kGroup);
    for (uint64_t i = 0; i < kGroup; ++i) {
      ASSERT_TRUE(world.store->put(row(first + i, 1), false, &ops[i]).ok());
    }
    for (Waiting& op : ops) ASSERT_TRUE(world.wait(&op).ok());
  }
  Prng prng(1);
  for (int i = 0; i < 200; ++i) ASSERT_TRUE(world.erase(row(prng.below(kRows), 2)).ok());
  EXPECT_LE(world.store->memory_bytes(), uint64_t{32} << 20);
  EXPECT_EQ(world.rows().size(), kRows);
}
}  // namespace
}  // namespace terrace
