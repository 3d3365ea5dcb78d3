// Goal: a pass evicts the oldest copies until the directory is below its capacity. It does not
// remove copies that are young, were used again, or have another generation. It deletes the
// leftovers of dead publishers. A sweeper that has lost its lease removes nothing more. A medium
// that is full gets room, whatever its capacity. Method: real files, whose times the tests set
// back. The grace is so long that no pause of the machine makes a young file old.
#include "storage/shared/passes/shared_sweep_pass.h"

#include <gtest/gtest.h>

#include <cstdlib>
#include <filesystem>
#include <thread>

#include "base/limits.h"
#include "base/system/prng.h"
#include "storage/shared/medium/shared_directory.h"
#include "storage/shared/medium/shared_object.h"
#include "storage/shared/medium/shared_owners.h"
#include "storage/shared/segments/manifest_files.h"
#include "tests/sim/faulty_files.h"
#include "tests/sim/shared_copies.h"

namespace terrace {
namespace {

constexpr uint64_t kSweptBytes = 100'000;
constexpr Nanos kGrace = seconds(600);
constexpr Nanos kTick = milliseconds(10);  // file systems count time in ticks

class SharedSweepTest : public ::testing::Test {
 protected:
  void SetUp() override {
    std::string pattern = std::filesystem::temp_directory_path() / "terrace-sweep-XXXXXX";
    path_ = ::mkdtemp(pattern.data());
    medium_ = medium();
    options_.grace = kGrace;
    options_.lease = seconds(30);
    options_.bytes_max = 10 * kSweptBytes;
  }
  void TearDown() override { std::filesystem::remove_all(path_); }
  std::shared_ptr<SharedMedium> medium() {
    return SharedDirectory::make(path_, std::make_unique<FileCalls>(), &clock_);
  }
  void pass_time(Nanos time) {
    const Nanos until = clock_.now() + time;
    while (clock_.now() < until) std::this_thread::yield();
  }
  void age_files(Nanos time) const {
    for (const auto& each : std::filesystem::recursive_directory_iterator(path_)) {
      std::filesystem::last_write_time(each.path(), each.last_write_time() - time);
    }
  }
  SharedName name(uint64_t n) const {
    SharedName out;
    Prng(n + 1).fill(out.key.digest);
    Prng(n % 2 + 100).fill(out.ns.digest);  // two namespaces
    out.generation = SharedGeneration::of(1'700'000'000, kSweptBytes);
    return out;
  }
  void publish(uint64_t n) {
    std::string bytes(kSweptBytes, 'x');
    const iovec piece{bytes.data(), bytes.size()};
    ASSERT_TRUE(medium_->publish(shared_path(name(n)), {&piece, 1}).ok());
  }
  bool there(uint64_t n) { return medium_->open(shared_path(name(n))).ok(); }
  SweepResult run() {
    const auto lease = claim(medium_, kSweeperLease);
    SweepResult result = run(*lease);
    release_lease(medium_.get(), *lease);
    return result;
  }
  SweepResult run(const std::optional<SharedLease>& lease) {
    SharedSweep sweep(medium_, options_, lease, &clock_);
    for (int steps = 0; !sweep.over() && steps < 10'000; ++steps) {
      const Status step = sweep.step();
      EXPECT_TRUE(step.ok()) << step.to_string();
    }
    return sweep.result();
  }
  StatusOr<SharedLease> claim(const std::shared_ptr<SharedMedium>& medium, const char* name) {
    return claim_lease(medium.get(), name, options_.lease, clock_, &seen_);
  }
  size_t files_in(const std::string& folder) { return medium_->list(folder, 1000)->size(); }

  SystemClock clock_;
  LeaseSight seen_;
  std::string path_;
  std::shared_ptr<SharedMedium> medium_;
  SweepOptions options_;
};

TEST_F(SharedSweepTest, the_oldest_go_and_what_was_used_stays) {
  for (uint64_t n = 0; n < 20; ++n) {
    publish(n);
    age_files(kTick);
  }
  age_files(kGrace);
  ASSERT_TRUE(medium_->touch(shared_path(name(0))).ok());  // used
  age_files(kGrace + kTick);
  // Used too recently to be evicted.
  ASSERT_TRUE(medium_->touch(shared_path(name(1))).ok());
  const SweepResult result = run();
  EXPECT_EQ(result.objects, 20u);
  EXPECT_EQ(result.bytes, 20 * kSweptBytes);
  EXPECT_EQ(result.swept_objects, 11u);  // below 97 % of ten
  for (uint64_t n = 0; n < 20; ++n) EXPECT_EQ(there(n), n < 2 || n >= 13) << n;
  EXPECT_EQ(files_in("trash"), 0u) << "the trash would take space beyond the capacity";
  ASSERT_TRUE(trash_copy(medium_.get(), name(1)).ok());
  ASSERT_TRUE(medium_->touch(shared_aside_path(kSharedTrash, name(1))).ok());
  EXPECT_EQ(run().trash_emptied, 0u);
  age_files(kGrace + kTick);
  const SweepResult later = run();
  EXPECT_EQ(later.trash_emptied, 1u);
  EXPECT_EQ(later.swept_objects, 0u);
  EXPECT_EQ(files_in("trash"), 0u);
}

TEST_F(SharedSweepTest, one_stale_handle_does_not_end_the_pass_but_an_outage_does) {
  constexpr uint64_t kCopies = 6;
  for (uint64_t n = 0; n < kCopies; ++n) publish(n);
  const auto faults = std::make_shared<testing::FileFaults>();
  medium_ = SharedDirectory::make(path_, std::make_unique<testing::FaultyFiles>(faults), &clock_);
  for (uint64_t call = 0;; ++call) {
    faults->fail(call, ESTALE, false);
    const SweepResult result = run(std::nullopt);
    EXPECT_LE(result.errors, 1u) << call;
    EXPECT_GE(result.objects + result.errors, kCopies) << call;
    if (faults->calls <= call) break;
  }
  faults->fail(5, ESTALE, true);
  SharedSweep sweep(medium_, options_, std::nullopt, &clock_);
  Status status;
  while (status.ok() && !sweep.over()) status = sweep.step();
  EXPECT_EQ(status.code(), StatusCode::kUnavailable);
}

TEST_F(SharedSweepTest, what_is_young_stays_whatever_the_capacity) {
  for (uint64_t n = 0; n < 20; ++n) publish(n);
  EXPECT_EQ(run().swept_objects, 0u);
}

TEST_F(SharedSweepTest, only_the_generation_that_was_judged_goes) {
  options_.bytes_max = kSweptBytes;
  publish(0);
  publish(2);
  age_files(kGrace + kTick);
  SharedName again = name(0);
  again.generation = SharedGeneration::of(1'700'000'009, kSweptBytes);
  std::string bytes(kSweptBytes, 'y');
  const iovec piece{bytes.data(), bytes.size()};
  ASSERT_TRUE(medium_->publish(shared_path(again), {&piece, 1}).ok());
  EXPECT_EQ(run().swept_objects, 2u);
  EXPECT_FALSE(there(0));
  EXPECT_FALSE(there(2));
  EXPECT_TRUE(medium_->open(shared_path(again)).ok());
}

TEST_F(SharedSweepTest, a_sweeper_that_lost_its_lease_stops) {
  options_.bytes_max = 1;
  options_.lease = seconds(1);
  for (uint64_t n = 0; n < 200; ++n) publish(n);
  age_files(kGrace + kTick);
  const auto lease = claim(medium_, kSweeperLease);
  SharedSweep sweep(medium_, options_, *lease, &clock_);
  while (sweep.result().swept_objects == 0) ASSERT_TRUE(sweep.step().ok());
  const uint64_t before = sweep.result().swept_objects;
  ASSERT_LT(before, 200u);
  const auto other = medium();
  EXPECT_FALSE(claim(other, kSweeperLease).ok());
  pass_time(options_.lease + milliseconds(50));  // the sweeper is frozen
  ASSERT_TRUE(claim(other, kSweeperLease).ok());
  EXPECT_EQ(sweep.step().code(), StatusCode::kAborted);
  EXPECT_EQ(sweep.step().code(), StatusCode::kAborted);
  EXPECT_EQ(sweep.result().swept_objects, before);
  uint64_t left = 0;
  for (uint64_t n = 0; n < 200; ++n) left += there(n) ? 1 : 0;
  EXPECT_EQ(left, 200 - before);
}

TEST_F(SharedSweepTest, a_full_medium_gets_room_at_once) {
  options_.bytes_max = kGiB;
  for (uint64_t n = 0; n < 40; ++n) {
    publish(n);
    age_files(kTick);
  }
  EXPECT_EQ(run().swept_objects, 0u);
  options_.full = true;
  EXPECT_EQ(run(std::nullopt).swept_objects, 0u) << "all are young";
  age_files(kGrace);
  EXPECT_EQ(run(std::nullopt).swept_objects, 2u) << "5 % of 40";
  EXPECT_EQ(files_in("trash"), 0u) << "the space is needed now";
  EXPECT_FALSE(there(0));
  EXPECT_FALSE(there(1));
  // Three copies in the trash are more than 5 %.
  for (uint64_t n = 2; n < 5; ++n) ASSERT_TRUE(trash_copy(medium_.get(), name(n)).ok());
  const SweepResult result = run(std::nullopt);
  EXPECT_EQ(result.trash_emptied, 3u);
  EXPECT_EQ(result.swept_objects, 0u);
  const size_t folders = files_in("objects/" + name(0).ns.hex());
  EXPECT_LE(folders, 19u) << "empty folders take files, too";
}

TEST_F(SharedSweepTest, segment_files_need_no_grace_and_share_the_capacity_with_object_files) {
  for (uint64_t n = 0; n < 5; ++n) publish(n);
  for (uint64_t n = 0; n < 10; ++n) {
    ASSERT_NE(testing::publish_segment(medium_.get(), {name(0).ns}, 2 * n, 2, 45'000), nullptr);
  }
  const SweepResult result = run();
  EXPECT_EQ(result.files_added, 10u) << "no manifest has them";
  EXPECT_EQ(result.objects, 25u);
  EXPECT_EQ(files_in(segment_folder(name(0).ns)), 4u);
  for (uint64_t n = 0; n < 5; ++n) EXPECT_TRUE(there(n));
}

TEST_F(SharedSweepTest, a_maximum_age_removes_only_its_tenants_files) {
  options_.bytes_max = kGiB;
  for (uint64_t n = 0; n < 2; ++n) {
    const NamespaceOwner owner{n == 0 ? "brief" : "other", "model"};
    ASSERT_TRUE(OwnerRecord(name(n).ns, owner).write(medium_.get(), Nanos(0)).ok());
    ASSERT_NE(testing::publish_segment(medium_.get(), {name(n).ns}, 0, 3, 100), nullptr);
    publish(n);
  }
  options_.max_ages = {{"brief", seconds(1)}};
  pass_time(seconds(1));
  EXPECT_EQ(run().swept_objects, 4u);
  for (uint64_t n = 0; n < 2; ++n) {
    EXPECT_EQ(files_in(segment_folder(name(n).ns)), n);
    EXPECT_EQ(there(n), n == 1);
  }
}

TEST_F(SharedSweepTest, a_removed_file_that_returns_is_set_aside) {
  const NamespaceDigest ns = name(0).ns;
  const auto index = testing::publish_segment(medium_.get(), {ns}, 0, 3, 100);
  ASSERT_TRUE(write_manifest(medium_.get(), {{index->name.id, {.is_removed = true}}}).ok());
  EXPECT_EQ(run().files_quarantined, 1u);
  EXPECT_EQ(files_in(segment_folder(ns)), 0u);
  EXPECT_EQ(files_in(kSharedQuarantine), 1u);
}

TEST_F(SharedSweepTest, a_retired_model_leaves_nothing) {
  namespace fs = std::filesystem;
  const NamespaceDigest ns = name(0).ns;
  ASSERT_TRUE(OwnerRecord(ns, {"t", "model"}).write(medium_.get(), Nanos(0)).ok());
  const auto index = testing::publish_segment(medium_.get(), {ns}, 0, 3, 100);
  ASSERT_TRUE(erase_members(medium_.get(), *index, {1}, EmptyFile::removed).ok());
  publish(0);
  const std::string record = path_ + "/" + owner_record_path("t", ns);
  fs::last_write_time(record, fs::last_write_time(record) - std::chrono::hours(25));
  run();
  EXPECT_TRUE(fs::exists(record)) << "the namespace has files";
  EXPECT_EQ(files_in(erased_folder(index->name.id)), 1u);
  options_.bytes_max = 1;
  age_files(kGrace + kTick);
  for (int pass = 0; pass < 4; ++pass) run();  // the files, two levels of folders, the record
  for (const char* folder : {kSharedSegments, kSharedObjects, kSharedErased, kSharedOwners}) {
    EXPECT_EQ(files_in(folder), 0u) << folder;
  }
}

TEST_F(SharedSweepTest, leftovers_of_the_dead_go) {
  ASSERT_TRUE(medium_->create("tmp/dead.1", "half").ok());
  ASSERT_TRUE(medium_->create("quarantine/q", "evidence").ok());
  age_files(kGrace + kTick);
  ASSERT_TRUE(medium_->create("tmp/alive.1", "half").ok());
  ASSERT_TRUE(claim(medium_, "generate-x").ok());
  run();
  EXPECT_EQ(medium_->open("tmp/dead.1").status().code(), StatusCode::kNotFound);
  EXPECT_TRUE(medium_->open("tmp/alive.1").ok());
  EXPECT_TRUE(medium_->open("quarantine/q").ok());
}
}  // namespace
}  // namespace terrace
