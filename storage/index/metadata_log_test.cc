// Goal: damage to one file of the index's log is reported, loses no row and brings no erased row
// back. The store refuses to open with damage that it cannot repair. Method: the real store over a
// simulated file system, whose files the tests change between two runs.
#include <gtest/gtest.h>
#include <rocksdb/db.h>

#include <functional>
#include <map>
#include <string>

#include "storage/index/metadata_db.h"
#include "tests/sim/metadata_world.h"

namespace terrace {
namespace {

constexpr const char* kRocksLog = ".log";
constexpr const char* kLogCopy = MetadataLogCopy::kFileName;
constexpr size_t kRocksLogBlockBytes = size_t{32} << 10;

/// An index whose log has puts and erases. Its last commit erases a row of an earlier run.
class StoppedIndex : public testing::MetadataWorld {
 public:
  enum class End : uint8_t { stop, power_cut };
  explicit StoppedIndex(End end, uint64_t puts = 6) : MetadataWorld(1) {
    EXPECT_TRUE(open().ok());
    EXPECT_TRUE(put(testing::row(0, 1), true).ok());
    store.reset();
    EXPECT_TRUE(open().ok());
    for (uint64_t n = 1; n <= puts; ++n) EXPECT_TRUE(put(testing::row(n, 1), n % 2 == 0).ok());
    EXPECT_TRUE(erase(testing::row(2, 1)).ok());
    EXPECT_TRUE(erase(testing::row(0, 1)).ok());
    expected_ = rows();
    if (end == End::stop) store.reset();
    power_cycle();
  }

  /// The newest file with `part` in its name.
  std::string path_of(const char* part) {
    std::string newest;
    for (const std::string& name : env.files().children("/db")) {
      if (name.find(part) != std::string::npos) newest = std::max(newest, name);
    }
    return "/db/" + newest;
  }
  std::string& bytes_of(const char* part) { return env.files().open(path_of(part))->file->data; }
  void flip(const char* part, size_t at) { bytes_of(part).at(at) ^= 1; }
  void truncate(const char* part, size_t bytes) {
    EXPECT_TRUE(env.files().truncate(*env.files().open(path_of(part)), bytes).ok());
  }
  void remove(const char* part) { EXPECT_TRUE(env.files().remove(path_of(part)).ok()); }

  void expect_all_rows() {
    ASSERT_EQ(open().to_string(), "OK");
    EXPECT_TRUE(rows() == expected_);
  }
  void expect_repair() {
    for (const uint64_t repairs : {1u, 0u}) {
      ASSERT_NO_FATAL_FAILURE(expect_all_rows());
      EXPECT_EQ(store->log_repairs(), repairs);
      power_cycle();
    }
  }
  void expect_refusal() {
    for (int start = 0; start < 2; ++start) {
      const Status opened = open();
      EXPECT_EQ(opened.code(), StatusCode::kDataLoss) << opened.to_string();
      EXPECT_NE(opened.message().find("fsck --rebuild"), std::string::npos);
    }
  }

 private:
  std::map<std::string, MetadataRow> expected_;
};

class MetadataLogTest : public ::testing::TestWithParam<StoppedIndex::End> {};
INSTANTIATE_TEST_SUITE_P(Ends, MetadataLogTest,
                         ::testing::Values(StoppedIndex::End::stop, StoppedIndex::End::power_cut));

TEST_P(MetadataLogTest, a_log_that_is_changed_or_truncated_anywhere_is_repaired) {
  constexpr size_t kStride = 5;  // below the size of a record's header
  const size_t bytes = StoppedIndex(GetParam()).bytes_of(kRocksLog).size();
  ASSERT_GT(bytes, 0u);
  for (size_t at = 0; at < bytes && !HasFailure(); at += kStride) {
    SCOPED_TRACE(at);
    StoppedIndex changed(GetParam());
    changed.flip(kRocksLog, at);
    changed.expect_repair();
    StoppedIndex truncated(GetParam());
    truncated.truncate(kRocksLog, at);
    truncated.expect_repair();
  }
}

TEST_P(MetadataLogTest, either_file_may_be_deleted_or_damaged) {
  for (const char* file : {kRocksLog, kLogCopy}) {
    StoppedIndex deleted(GetParam());
    deleted.remove(file);
    deleted.expect_repair();
    for (const size_t at : {0u, 300u}) {
      StoppedIndex changed(GetParam());
      changed.flip(file, at);
      changed.expect_repair();
    }
  }
}

TEST_P(MetadataLogTest, a_gap_in_the_log_is_repaired) {
  StoppedIndex zeroed(GetParam(), 600);
  zeroed.bytes_of(kRocksLog).replace(0, kRocksLogBlockBytes, kRocksLogBlockBytes, '\0');
  zeroed.expect_repair();

  // RocksDB skips zeros up to the next block without an error, and replays the records there.
  constexpr size_t kHeaderBytes = 7;
  constexpr size_t kLengthAt = 4;
  StoppedIndex skipped(GetParam());
  std::string& log = skipped.bytes_of(kRocksLog);
  size_t end = 0;
  for (int record = 0; record < 3; ++record) {
    end += kHeaderBytes + static_cast<uint8_t>(log[end + kLengthAt]);
  }
  log.replace(0, end, kRocksLogBlockBytes, '\0');
  skipped.expect_repair();
}

TEST_P(MetadataLogTest, a_power_cut_during_the_repair_loses_nothing) {
  for (const bool lacks_copy : {false, true}) {
    bool interrupted = true;
    for (uint64_t steps = 0; interrupted; ++steps) {
      SCOPED_TRACE(steps);
      StoppedIndex index(GetParam());
      if (lacks_copy) {
        index.remove(kLogCopy);
      } else {
        index.flip(kRocksLog, 300);
      }
      index.disk.cut_after(steps);
      (void)index.open();
      interrupted = !index.disk.powered();
      index.power_cycle();
      index.expect_all_rows();
    }
  }
}

TEST_P(MetadataLogTest, the_loss_of_a_commit_in_both_files_is_refused) {
  StoppedIndex changed(GetParam());
  StoppedIndex deleted(GetParam());
  for (const char* file : {kRocksLog, kLogCopy}) {
    changed.flip(file, 300);
    deleted.remove(file);
  }
  changed.expect_refusal();
  deleted.expect_refusal();
}

TEST_P(MetadataLogTest, a_damaged_manifest_never_gives_an_older_state) {
  constexpr size_t kStride = 7;
  const size_t bytes = StoppedIndex(GetParam()).bytes_of("MANIFEST").size();
  for (size_t at = 0; at < bytes && !HasFailure(); at += kStride) {
    for (const auto damage : {&StoppedIndex::flip, &StoppedIndex::truncate}) {
      SCOPED_TRACE(at);
      StoppedIndex index(GetParam());
      std::invoke(damage, index, "MANIFEST", at);
      const bool opens = index.open().ok();
      index.store.reset();
      opens ? index.expect_all_rows() : index.expect_refusal();
    }
  }
}

TEST(MetadataLog, the_log_of_a_release_without_a_copy_may_be_torn_but_not_damaged) {
  for (const bool damaged : {false, true}) {
    StoppedIndex index(StoppedIndex::End::stop);
    index.remove(kLogCopy);
    rocksdb::Options options;
    options.env = index.env.env();
    options.create_if_missing = true;
    ASSERT_TRUE(rocksdb::DestroyDB("/db", options).ok());
    std::unique_ptr<rocksdb::DB> db;
    ASSERT_TRUE(open_rocksdb(options, "/db", &db).ok());
    for (uint64_t n = 0; n < 10; ++n) {
      const MetadataRow row = testing::row(n, 1);
      ASSERT_TRUE(db->Put({}, row_key(row.ns, row.key), encode_row(row)).ok());
    }
    db.reset();
    if (damaged) {
      index.flip(kRocksLog, 300);
      index.expect_refusal();
    } else {
      index.truncate(kRocksLog, index.bytes_of(kRocksLog).size() - 1);
      ASSERT_EQ(index.open().to_string(), "OK");
      EXPECT_EQ(index.rows().size(), 9u);
      EXPECT_EQ(index.store->log_repairs(), 0u);
    }
  }
}

TEST(MetadataLog, the_copy_is_bounded_and_a_power_cut_while_it_is_replaced_is_no_damage) {
  constexpr uint64_t kCopyBytesMax = 512;
  for (uint64_t steps = 0; steps < 200; ++steps) {
    SCOPED_TRACE(steps);
    testing::MetadataWorld world(steps);
    world.options.write_buffer_bytes = kCopyBytesMax;
    world.disk.cut_after(steps);
    uint64_t acknowledged = 0;
    if (world.open().ok()) {
      while (world.put(testing::row(acknowledged, 1), true).ok()) ++acknowledged;
    }
    world.power_cycle();
    if (const auto copy = world.env.files().open(std::string("/db/") + kLogCopy); copy.ok()) {
      EXPECT_LT(world.env.files().size(*copy), 2 * kCopyBytesMax);
    }
    ASSERT_EQ(world.open().to_string(), "OK");
    EXPECT_GE(world.rows().size(), acknowledged);
    EXPECT_EQ(world.store->log_repairs(), 0u);
  }
}

TEST(MetadataLog, the_copy_has_the_bytes_of_the_format) {
  testing::MetadataWorld world(1);
  MetadataLogCopy copy(world.env.env(), "/db");
  ASSERT_TRUE(copy.reset(7).ok());
  ASSERT_TRUE(copy.append(8, "ab", false).ok());
  using std::string_literals::operator""s;
  EXPECT_EQ(world.env.files().open("/db/WAL-COPY")->file->data,
            "TWC1\7\0\0\0\0\0\0\0\1\0\0\0\0\xf9\xc3\x80\x5e"
            "TWC1\10\0\0\0\0\0\0\0\0\2\0\0\0ab\xd1\xad\xdb\x4a"s);
}
}  // namespace
}  // namespace terrace
