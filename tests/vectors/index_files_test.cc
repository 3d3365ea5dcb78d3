// The files of the index store under kills, damage, a full disk and a second process.
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>

#include <csignal>
#include <thread>

#include "base/system/crc32c.h"
#include "tests/long_run.h"
#include "tests/vectors/store_rig.h"

namespace terrace::vectors {
namespace {

/// Step n adds id n, removes id n - 100, or appends the note n, in turns.
void take_step(StoreRig* rig, uint64_t step) {
  const uint64_t id = 100 + step / 3;
  if (step % 3 == 0) TERRACE_CHECK(rig->add(id).ok());
  if (step % 3 == 1) rig->remove({id - 100});
  if (step % 3 == 2) TERRACE_CHECK(rig->update(id, true, "n", std::to_string(id)).ok());
}

bool shows_steps(const StoreRig& rig, uint64_t steps) {
  Ids expected;
  for (uint64_t id = (steps + 1) / 3; id < 100 + (steps + 2) / 3; ++id) expected.insert(id);
  const auto found = rig.search(vector_of(0), 256);
  for (const auto& neighbor : found->neighbors()) {
    const int updates = neighbor.id() >= 100 && neighbor.id() < 100 + steps / 3 ? 1 : 0;
    if (neighbor.notes_size() != updates || neighbor.uses() != static_cast<uint32_t>(updates)) {
      return false;
    }
  }
  return rig.ids() == expected && rig.notes().sequence() == steps / 3;
}

TEST(IndexFiles, KillsDuringChangesAndSnapshotsLoseNothing) {
  StoreRig rig;
  rig.options.log_bytes_min = 0;
  rig.options.exact_bytes_max = 0;
  rig.options.binary_entries_min = 50;
  rig.open();
  ASSERT_TRUE(rig.add(0, 100).ok());
  void* shared = ::mmap(nullptr, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
  auto& done = *new (shared) std::atomic<uint64_t>(0);
  Prng prng(1);
  int inside_snapshots = 0;
  for (int kills = 0; kills < (testing::is_long_run() ? 500 : 12) || inside_snapshots < 3;
       ++kills) {
    ASSERT_LT(kills, 1000);
    rig.store.reset();
    const uint64_t enough = done + 100 + prng.below(300);
    const pid_t child = ::fork();
    if (child == 0) {
      rig.open();
      std::thread([&] {
        while (true) rig.store->settle();
      }).detach();
      for (;; ++done) take_step(&rig, done);
    }
    const auto in_snapshot = [&] { return rig.files().size() > 2; };
    while (done < enough || (kills % 2 == 0 && !in_snapshot())) {
      ASSERT_EQ(::waitpid(child, nullptr, WNOHANG), 0);
      std::this_thread::sleep_for(microseconds(50));
    }
    ::kill(child, SIGKILL);
    ::waitpid(child, nullptr, 0);
    inside_snapshots += in_snapshot() ? 1 : 0;
    rig.open();
    if (!shows_steps(rig, done)) ++done;  // made, but not yet acknowledged
    ASSERT_TRUE(shows_steps(rig, done)) << kills;
    ASSERT_EQ(rig.store->stats().damaged_files, 0U);
  }
  ::munmap(shared, 4096);
}

TEST(IndexFiles, NoDamagedByteBringsARemovedOrReplacedEntryBack) {
  StoreRig rig;
  rig.open();
  ASSERT_TRUE(rig.add(1, 3).ok());
  ASSERT_EQ(rig.remove({2}), 1U);
  auto again = rig.request<proto::IndexAddRequest>();
  add_to(&again, 3, vector_of(3))->set_data("new");
  ASSERT_TRUE(rig.add(again).ok());
  const std::string log = content_of(rig.path("log.1"));
  int survivors = 0;
  for (size_t at = 0; at < log.size(); at += testing::is_long_run() ? 1 : 7) {
    SCOPED_TRACE(at);
    rig.store.reset();
    for (const std::string& name : rig.files()) std::filesystem::remove(rig.path(name));
    std::string damaged = log;
    damaged[at] ^= 0x10;
    rig.write("log.1", damaged);
    rig.open();
    ASSERT_EQ(rig.store->stats().damaged_files, 1U);
    const auto found = rig.search(vector_of(0), 9);
    for (const auto& neighbor : found->neighbors()) {
      ASSERT_TRUE(neighbor.id() == 1 || (neighbor.id() == 3 && neighbor.data() == "new"));
      ++survivors;
    }
    ASSERT_TRUE(rig.add(9).ok());
    const Ids kept = rig.ids();
    if (at % 2 == 0) rig.store->settle();  // replaces the damaged file
    rig.open();
    ASSERT_EQ(rig.ids(), kept);
    ASSERT_TRUE(at % 2 != 0 || rig.store->stats().damaged_files == 0);
  }
  EXPECT_GT(survivors, 0);
}

/// Leaves snapshot.2 with the ids 0 to 9 in the scopes "r" and "s", and log.2 without id 5 in "s".
void make_snapshot_and_log(StoreRig* rig) {
  rig->open();
  for (const char* scope : {"r", "s"}) {
    rig->scope = scope;
    for (int i = 0; i < 30; ++i) ASSERT_TRUE(rig->add(0, 10).ok());
  }
  rig->options.log_bytes_min = 4096;
  rig->open();
  rig->store->settle();
  ASSERT_EQ(rig->remove({5}), 1U);
  rig->store.reset();
  ASSERT_EQ(rig->files(), (std::set<std::string>{"log.2", "snapshot.2"}));
}

TEST(IndexFiles, ADamagedSnapshotLosesOnlyAPart) {
  StoreRig rig;
  make_snapshot_and_log(&rig);
  const std::string snapshot = content_of(rig.path("snapshot.2"));
  rig.write("snapshot.2", snapshot.substr(0, snapshot.size() - 100));
  rig.open();
  EXPECT_EQ(rig.store->stats().damaged_files, 1U);
  EXPECT_GE(rig.stats().entries, 9U);
  EXPECT_FALSE(rig.ids().contains(5));
}

TEST(IndexFiles, ADamagedByteInAHeadOrHeaderLosesNothing) {
  StoreRig rig;
  make_snapshot_and_log(&rig);
  const std::string snapshot = content_of(rig.path("snapshot.2"));
  const std::string log = content_of(rig.path("log.2"));
  for (size_t at = 0; at < 16 + 24; ++at) {  // the log's first record removes id 5
    SCOPED_TRACE(at);
    rig.store.reset();
    for (const std::string& name : rig.files()) std::filesystem::remove(rig.path(name));
    for (auto [name, bytes] : {std::pair("snapshot.2", snapshot), std::pair("log.2", log)}) {
      bytes[at] ^= 0x5b;
      rig.write(name, bytes);
    }
    rig.open();
    ASSERT_EQ(rig.store->stats().damaged_files, 2U);
    ASSERT_EQ(rig.stats().entries, 19U);
    ASSERT_FALSE(rig.ids().contains(5));
  }
}

TEST(IndexFiles, TheDamagedHeadOfAnEmptyLogLosesNothing) {
  StoreRig rig;
  make_snapshot_and_log(&rig);
  rig.write("log.2", std::string(16, 'x'));
  rig.open();
  EXPECT_EQ(rig.store->stats().damaged_files, 1U);
  EXPECT_EQ(rig.stats().entries, 20U);
}

TEST(IndexFiles, AZeroedLogTakesTheEntriesThatItMayHaveRemoved) {
  StoreRig rig;
  make_snapshot_and_log(&rig);
  rig.write("log.2", std::string(content_of(rig.path("log.2")).size(), '\0'));
  rig.open();
  EXPECT_EQ(rig.store->stats().damaged_files, 1U);
  ASSERT_TRUE(rig.add(20).ok());
  EXPECT_EQ(rig.ids(), Ids{20});
}

TEST(IndexFiles, AMissingLogTakesTheEntriesThatItMayHaveRemoved) {
  StoreRig rig;
  make_snapshot_and_log(&rig);
  std::filesystem::remove(rig.path("log.2"));
  rig.open();
  EXPECT_EQ(rig.store->stats().damaged_files, 1U);
  ASSERT_TRUE(rig.add(20).ok());
  rig.open();
  EXPECT_EQ(rig.ids(), Ids{20});
}

TEST(IndexFiles, ZerosAfterTheLogAreNoDamage) {
  StoreRig rig;
  make_snapshot_and_log(&rig);
  rig.write("log.2", content_of(rig.path("log.2")) + std::string(100'000, '\0'));
  rig.open();
  EXPECT_EQ(rig.store->stats().damaged_files, 0U);
  EXPECT_EQ(rig.stats().entries, 19U);
}

TEST(IndexFiles, AFullDiskRefusesChangesWhollyAndRecovers) {
  StoreRig rig;
  rig.options.default_quota_bytes = 6000;  // the refused add would evict
  rig.open();
  ASSERT_TRUE(rig.add(0, 10).ok());
  const Ids before = rig.ids();
  rlimit usual{};
  ::getrlimit(RLIMIT_FSIZE, &usual);
  const rlimit tight = {std::filesystem::file_size(rig.path("log.1")) + 300, usual.rlim_max};
  const auto handler = std::signal(SIGXFSZ, SIG_IGN);
  ::setrlimit(RLIMIT_FSIZE, &tight);
  const Status refused = rig.add(10, 9);
  rig.store->settle();
  const Status health = rig.store->health();
  ::setrlimit(RLIMIT_FSIZE, &usual);
  std::signal(SIGXFSZ, handler);
  EXPECT_EQ(refused.code(), StatusCode::kResourceExhausted);
  EXPECT_FALSE(health.ok());
  EXPECT_EQ(rig.ids(), before);
  rig.store->settle();
  EXPECT_TRUE(rig.store->health().ok());
  ASSERT_EQ(rig.remove({0}), 1U);
  rig.open();
  EXPECT_EQ(rig.ids(), (Ids{1, 2, 3, 4, 5, 6, 7, 8, 9}));
  EXPECT_EQ(rig.store->stats().damaged_files, 0U);
}

TEST(IndexFiles, DiskUseFollowsTheLiveEntries) {
  StoreRig rig;
  rig.options.log_bytes_min = 10'000;
  rig.open();
  for (int round = 0; round < 300; ++round) ASSERT_TRUE(rig.add(0, 20).ok());
  rig.store->settle();
  uint64_t bytes = 0;
  for (const std::string& name : rig.files()) bytes += std::filesystem::file_size(rig.path(name));
  EXPECT_LE(bytes, rig.stats().bytes * 5 / 4 + 10'000);
  EXPECT_EQ(bytes, rig.store->stats().disk_bytes);
}

TEST(IndexFiles, RefusesASecondStoreAndANewerFormat) {
  StoreRig rig;
  rig.open();
  EXPECT_EQ(IndexStore::open(rig.options).status().code(), StatusCode::kFailedPrecondition);
  rig.store.reset();
  std::string head("TERRACEI\2\0\0\0", 12);
  const uint32_t crc = crc32c(head);
  rig.write("log.1", head.append(reinterpret_cast<const char*>(&crc), 4));
  EXPECT_EQ(IndexStore::open(rig.options).status().code(), StatusCode::kFailedPrecondition);
  EXPECT_EQ(content_of(rig.path("log.1")), head);
}
}  // namespace
}  // namespace terrace::vectors
