// Goal: a purge ends although the trash is large or a call fails once, and never ends while
// selected bytes remain. Method: real files behind calls that fail on request. Hard links show the
// bytes of the removed files.
#include "storage/shared/passes/shared_purge.h"

#include <gtest/gtest.h>

#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <iterator>

#include "storage/shared/medium/shared_directory.h"
#include "storage/shared/medium/shared_owners.h"
#include "tests/sim/faulty_files.h"
#include "tests/sim/shared_copies.h"

namespace terrace {
namespace {

/// A shared directory with a selected copy in each of objects/, trash/ and tmp/, and a selected
/// segment file in each of segments/, quarantine/, trash/ and tmp/.
class PurgedDirectory {
 public:
  PurgedDirectory() {
    std::string pattern = std::filesystem::temp_directory_path() / "terrace-purge-XXXXXX";
    root = ::mkdtemp(pattern.data());
    medium_ = SharedDirectory::make(root, std::make_unique<testing::FaultyFiles>(faults), &clock_);
    EXPECT_TRUE(OwnerRecord(ns, {"t", "model"}).write(medium_.get(), Nanos(0)).ok());
    publish(0);
    EXPECT_TRUE(trash_copy(medium_.get(), publish(3)).ok());
    EXPECT_TRUE(medium_->move(shared_path(publish(6)), "tmp/dead.1").ok());
    publish_segment();
    EXPECT_TRUE(quarantine_segment(medium_.get(), publish_segment()).ok());
    EXPECT_TRUE(medium_->move(segment_path(publish_segment()), "tmp/dead.2").ok());
    const SegmentIndex erased{.name = publish_segment(), .members = {}};
    EXPECT_TRUE(erase_members(medium_.get(), erased, {0}, EmptyFile::removed).ok());
    faults->write_max = kSectorBytes;  // so that an overwrite can fail behind the header
    const Purge purge{
        .tenant = "t", .number = next_purge_number(0, unix_seconds()), .overwrite = true};
    pass_ = std::make_unique<SharedPurge>(medium_, std::vector{purge}, SharedPurge::Owners());
  }
  ~PurgedDirectory() { std::filesystem::remove_all(root); }

  Status purge() { return pass_->step(clock_, Nanos::max()); }
  Status purge_one_step() { return pass_->step(clock_, Nanos(0)); }
  bool over() const { return pass_->over(); }
  bool overwritten() const {
    return std::ranges::all_of(links_, [](const std::filesystem::path& link) {
      std::string bytes(std::filesystem::file_size(link), 'x');
      std::ifstream(link).read(bytes.data(), std::ssize(bytes));
      return bytes.find_first_not_of('\0') == std::string::npos &&
             std::filesystem::hard_link_count(link) == 1;
    });
  }

  const NamespaceDigest ns = testing::copy_name(0, 1).ns;
  const std::shared_ptr<testing::FileFaults> faults = std::make_shared<testing::FileFaults>();
  std::filesystem::path root;

 private:
  SharedName publish(uint64_t n) {
    const SharedName copy = testing::publish_copy(medium_.get(), n, {kSectorBytes});
    links_.push_back(root / std::to_string(n));
    std::filesystem::create_hard_link(root / shared_path(copy), links_.back());
    return copy;
  }
  SegmentName publish_segment() {
    const SegmentName name = testing::publish_segment(medium_.get(), {ns}, 0, 1, 100)->name;
    links_.push_back(root / ("segment" + std::to_string(links_.size())));
    std::filesystem::create_hard_link(root / segment_path(name), links_.back());
    return name;
  }
  SystemClock clock_;
  std::shared_ptr<SharedMedium> medium_;
  std::unique_ptr<SharedPurge> pass_;
  std::vector<std::filesystem::path> links_;
};

TEST(SharedPurgePass, a_large_trash_loses_only_the_selected_files) {
  constexpr int kFiles = 70'000;
  constexpr int kSelectedEvery = 1000;
  PurgedDirectory directory;
  const std::filesystem::path trash = directory.root / kSharedTrash;
  const std::string selected = directory.ns.hex();
  const std::string other = testing::copy_name(1, 1).ns.hex();
  for (int n = 0; n < kFiles; ++n) {
    const std::string& ns = n % kSelectedEvery == 0 ? selected : other;
    ASSERT_TRUE(std::ofstream(trash / (ns + "." + std::to_string(n))).good());
  }
  EXPECT_EQ(directory.purge().to_string(), "OK");
  EXPECT_TRUE(directory.overwritten());
  EXPECT_EQ(std::distance(std::filesystem::directory_iterator(trash), {}),
            kFiles - kFiles / kSelectedEvery);
}

TEST(SharedPurgePass, one_stale_handle_in_any_call_does_not_fail_it) {
  for (uint64_t call = 0;; ++call) {
    PurgedDirectory directory;
    directory.faults->fail(call, ESTALE, false);
    ASSERT_EQ(directory.purge().to_string(), "OK") << call;
    ASSERT_TRUE(directory.overwritten()) << call;
    if (directory.faults->calls <= call) break;
  }
}

TEST(SharedPurgePass, a_lasting_error_fails_it_and_it_continues_afterwards) {
  for (uint64_t call = 0;; ++call) {
    PurgedDirectory directory;
    directory.faults->fail(call, ESTALE, true);
    const Status purged = directory.purge();
    if (directory.faults->calls <= call) break;
    ASSERT_EQ(purged.code(), StatusCode::kUnavailable) << call;
    ASSERT_FALSE(directory.over()) << call;
    directory.faults->reset();
    ASSERT_EQ(directory.purge().to_string(), "OK") << call;
    ASSERT_TRUE(directory.overwritten()) << call;
  }
}

TEST(SharedPurgePass, it_skips_no_file_while_the_directory_is_away) {
  for (int steps = 0;; ++steps) {
    PurgedDirectory directory;
    for (int step = 0; step < steps; ++step) ASSERT_TRUE(directory.purge_one_step().ok());
    if (directory.over()) break;
    const std::filesystem::path away = directory.root.string() + "-away";
    std::filesystem::rename(directory.root, away);
    (void)directory.purge();
    std::filesystem::rename(away, directory.root);
    ASSERT_EQ(directory.purge().to_string(), "OK") << steps;
    ASSERT_TRUE(directory.overwritten()) << steps;
  }
}
}  // namespace
}  // namespace terrace
