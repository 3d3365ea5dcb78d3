// Goal: a node publishes prompts in few files, and another node finds and loads them with few
// requests. Erases, purges and damage affect exactly their objects, whatever the manifests say.
// Method: stores over a real directory. The tests count files and reads, and compare every byte.
#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>
#include <thread>

#include "storage/shared/segments/manifest.h"
#include "tests/sim/shared_prompts.h"

namespace terrace {
namespace {
namespace fs = std::filesystem;
using testing::TestNode;
using testing::TestObject;
using testing::TestPrompt;
using testing::Waiting;

class SegmentsTest : public testing::SharedPromptsTest {
 protected:
  static SegmentIndex index_of(const fs::path& segment) {
    std::string head(kSectorBytes, '\0');
    std::ifstream(segment).read(head.data(), kSectorBytes);
    const SegmentName name = name_in_segment_head(head).value_or(SegmentName());
    const StatusOr<SegmentIndex> index = decode_segment_head(head, name);
    EXPECT_TRUE(index.ok()) << segment;
    return index.ok() ? *index : SegmentIndex();
  }

  uint64_t bytes_in_segments() const {
    uint64_t bytes = 0;
    std::error_code gone;  // a node has evicted it meanwhile
    for (const auto& each : fs::recursive_directory_iterator(path_ + "/segments")) {
      const uint64_t size = fs::file_size(each.path(), gone);
      bytes += gone ? 0 : size;
    }
    return bytes;
  }
};

TEST_F(SegmentsTest, a_paused_prompt_is_one_file_and_one_read) {
  TestNode& one = member();
  const TestPrompt prompt{.units = 16};
  ASSERT_TRUE(save(one, prompt, Durability::memory).ok());
  EXPECT_EQ(files_in("segments"), 0u) << "it may still grow";
  TestNode& other = member();
  ASSERT_TRUE(lists_whole(other, prompt));
  EXPECT_EQ(files_in("segments"), 1u);
  EXPECT_EQ(served(other, prompt), prompt.size());
  EXPECT_EQ(other.metrics().ranges_read.get(), 1u);
  const auto traits = other.store->describe(other.driver->ns, prompt.object(3).key);
  EXPECT_EQ(traits.value_or(ObjectTraits()).position,
            prompt.spec(*other.driver, 3, Durability::memory).position);
  close(other);
  EXPECT_EQ(files_in("segments"), 1u) << "it does not publish what it has loaded";
}

TEST_F(SegmentsTest, durable_puts_share_a_file_that_begins_with_the_prompts_beginning) {
  TestNode& one = member();
  const TestPrompt prompt{.units = 8};
  ASSERT_TRUE(save(one, prompt, Durability::shared).ok());
  ASSERT_EQ(files_in("segments"), 1u);
  EXPECT_EQ(files_in("manifests"), 1u) << "before the puts have ended";
  EXPECT_TRUE(std::ranges::is_sorted(index_of(file()).members, {},
                                     [](const SegmentMember& each) { return each.position.unit; }));
}

TEST_F(SegmentsTest, a_durable_put_gets_its_own_file_beside_a_running_publish) {
  config_.shared_timeout = seconds(60);
  TestNode& one = member();
  one.faults->hold_renames(true);
  ASSERT_TRUE(one.driver->put(TestObject(1), Durability::memory).ok());
  one.store->share_all();
  ASSERT_TRUE(soon([&] { return one.metrics().running.get() > 0; }));
  const std::jthread releaser([&] {
    std::this_thread::sleep_for(milliseconds(300));
    one.faults->hold_renames(false);
  });
  EXPECT_EQ(one.driver->put(TestObject(1), Durability::shared).code(), StatusCode::kAlreadyExists);
  int durable_files = 0;
  for (const auto& each : fs::recursive_directory_iterator(path_ + "/segments")) {
    if (each.is_regular_file() && index_of(each.path()).is_durable) ++durable_files;
  }
  EXPECT_EQ(durable_files, 1);
}

TEST_F(SegmentsTest, a_pause_publishes_what_precedes_a_part_that_the_tier_has) {
  TestNode& one = member();
  const TestPrompt prompt{.units = 4};
  for (size_t i = 0; i < prompt.size(); ++i) {
    const bool is_second_unit = i / TestPrompt::kShards == 1;
    const Durability durability = is_second_unit ? Durability::shared : Durability::memory;
    ASSERT_TRUE(one.driver->put(prompt.object(i), prompt.spec(*one.driver, i, durability)).ok());
  }
  EXPECT_TRUE(lists_whole(member(), prompt));
}

TEST_F(SegmentsTest, documents_follow_their_ingestion_and_other_objects_a_drain_or_a_stop) {
  TestNode& one = member();
  PutSpec document = one.driver->spec_of(TestObject(1), Durability::memory);
  document.retention.type = kDocumentType;
  ASSERT_TRUE(one.driver->put(TestObject(1), document).ok());
  ASSERT_TRUE(one.driver->put(TestObject(2), Durability::memory).ok());
  TestNode& other = member();
  ASSERT_TRUE(knows(other, TestObject(1)));
  EXPECT_EQ(one.metrics().publishes.get(), 1u);
  one.store->share_all();
  ASSERT_TRUE(knows(other, TestObject(2)));
  ASSERT_TRUE(one.driver->put(TestObject(3), Durability::memory).ok());
  ASSERT_TRUE(save(one, {}, Durability::memory).ok());
  close(one);
  listed_anew(other);
  for (uint64_t n = 1; n <= 3; ++n) EXPECT_TRUE(other.driver->get(TestObject(n)).ok()) << n;
  EXPECT_EQ(served(other, {}), TestPrompt().size());
}

TEST_F(SegmentsTest, a_checkpoint_comes_with_its_prefix_unless_it_is_replaced) {
  TestNode& one = member();
  const TestPrompt prompt;
  ASSERT_TRUE(save(one, prompt, Durability::memory).ok());
  for (const uint64_t n : {1u, 3u}) {
    PutSpec spec = one.driver->spec_of(TestObject(n), Durability::memory);
    spec.retention.type = kCheckpointType;
    spec.position = {UnitKind::checkpoint, n, (prompt.number << 20) + n};
    ASSERT_TRUE(one.driver->put(TestObject(n), spec).ok());
  }
  one.store->replaced(one.driver->ns, std::vector{TestObject(1).key});
  close(one);
  TestNode& other = member();
  ASSERT_TRUE(lists_whole(other, prompt));
  EXPECT_TRUE(other.driver->get(TestObject(3)).ok());
  EXPECT_EQ(other.driver->get(TestObject(1)).code(), StatusCode::kNotFound);
}

TEST_F(SegmentsTest, a_node_that_falls_behind_skips_whole_prompts) {
  config_.shared_timeout = seconds(60);
  TestNode& one = member();
  one.faults->hold_renames(true);
  std::vector<TestPrompt> prompts;
  const auto add_prompts = [&](uint64_t count) {
    while (count-- > 0) {
      prompts.push_back({prompts.size() + 1, 4, 100'000});
      ASSERT_TRUE(save(one, prompts.back(), Durability::memory).ok());
    }
  };
  add_prompts(8);
  ASSERT_TRUE(soon([&] { return one.metrics().running.get() > 0; }));
  add_prompts(40);  // twice the DRAM
  EXPECT_TRUE(soon([&] { return one.metrics().prompts_skipped.get() > 0; }));
  one.faults->hold_renames(false);
  close(one);
  TestNode& other = member();
  ASSERT_TRUE(lists_whole(other, prompts.back()));
  size_t partial = 0, whole = 0;
  for (const TestPrompt& prompt : prompts) {
    const size_t count = listed(other, prompt);
    whole += count == prompt.size() ? 1 : 0;
    partial += count > 0 && count < prompt.size() ? 1 : 0;
    for (size_t i = 0; i < count / TestPrompt::kShards * TestPrompt::kShards; ++i) {
      EXPECT_TRUE(other.store->find(other.driver->ns, prompt.object(i).key)) << "it is a prefix";
    }
  }
  EXPECT_GE(whole, 15u);
  EXPECT_LE(partial, 2u) << "the one that was being written, and the one that was being evicted";
}

TEST_F(SegmentsTest, loads_of_more_than_dram_wait_for_their_turn) {
  std::vector<TestPrompt> prompts;
  TestNode& one = member();
  for (uint64_t n = 1; n <= 32; ++n) {
    ASSERT_TRUE(save(one, prompts.emplace_back(TestPrompt{n, 8, 60'000}), Durability::shared).ok());
  }
  TestNode& other = member();
  ASSERT_TRUE(lists_whole(other, prompts.back()));
  struct Read {
    ChunkReader reader;
    Waiting opened;
  };
  std::list<Read> reads;
  for (const TestPrompt& prompt : prompts) {
    for (size_t i = 0; i < prompt.size(); ++i) {
      Read& read = reads.emplace_back();
      const ChunkKey key = prompt.object(i).key;
      ASSERT_TRUE(
          other.store->open_reader(other.driver->ns, key, 1, &read.reader, &read.opened).ok());
    }
  }
  EXPECT_TRUE(other.driver->wait(&reads.front().opened).ok());
  EXPECT_FALSE(reads.back().opened.over()) << "the first come before the last";
  EXPECT_GT(other.store->load_us(mask_of(Tier::shared)), 10'000u) << "lookups tell of the queue";
  for (Read& read : reads) {
    EXPECT_EQ(other.driver->wait(&read.opened).to_string(), "OK");
    read.reader.close();
  }
}

TEST_F(SegmentsTest, an_erase_takes_one_object_of_a_file_from_all_nodes) {
  config_.shared_list_period = seconds(100);
  config_.shared_sweep_period = seconds(100);
  TestNode& eraser = member();
  ASSERT_TRUE(soon([&] { return eraser.metrics().listings.get() > 0; }));
  const TestPrompt prompt;
  TestNode& one = member();
  ASSERT_TRUE(save(one, prompt, Durability::shared).ok());
  close(one);
  TestNode& late = member();
  ASSERT_TRUE(lists_whole(late, prompt));
  ASSERT_EQ(listed(eraser, prompt), 0u) << "it has read no manifest since";
  ASSERT_TRUE(eraser.driver->erase(prompt.object(2)).ok());
  EXPECT_EQ(eraser.driver->erase(prompt.object(2)).code(), StatusCode::kNotFound);
  EXPECT_EQ(late.driver->get(prompt.object(2)).code(), StatusCode::kNotFound);
  EXPECT_EQ(served(late, prompt), prompt.size() - 1);
  close(late);
  close(eraser);
  fs::remove_all(path_ + "/manifests");
  config_.shared_sweep_period = milliseconds(20);
  TestNode& fresh = member();
  ASSERT_TRUE(soon([&] { return fresh.metrics().files_added.get() == 1; }));
  EXPECT_EQ(listed(fresh, prompt), prompt.size() - 1) << "the sweep has read the marker";
  for (size_t i = 0; i < prompt.size(); ++i) (void)fresh.driver->erase(prompt.object(i));
  EXPECT_TRUE(soon([&] { return files_in("segments") + files_in("erased") == 0; }));
}

TEST_F(SegmentsTest, damage_costs_only_the_objects_that_it_hits) {
  TestNode& one = member();
  for (const bool is_cut : {false, true}) {
    const TestPrompt prompt{is_cut ? 2u : 1u};
    fs::remove_all(path_ + "/segments");
    ASSERT_TRUE(save(one, prompt, Durability::shared).ok());
    const uint64_t last_object = fs::file_size(file()) - prompt.object_bytes;
    if (is_cut) fs::resize_file(file(), last_object);
    if (!is_cut) std::fstream(file()).seekp(static_cast<std::streamoff>(last_object)) << "rot";
    TestNode& other = member();
    ASSERT_TRUE(lists_whole(other, prompt));
    EXPECT_EQ(served(other, prompt), prompt.size() - 1);
    EXPECT_TRUE(soon([&] { return other.metrics().quarantined.get() == 1; }));
    EXPECT_TRUE(soon([&] { return listed(one, prompt) == prompt.size() - 1; }));
  }
}

TEST_F(SegmentsTest, a_damaged_manifest_is_rebuilt_at_once) {
  TestNode& one = member();
  for (uint64_t n = 1; n <= 3; ++n) ASSERT_TRUE(save(one, {n}, Durability::shared).ok());
  close(one);
  uint64_t damaged = 0;
  for (const auto& each : fs::directory_iterator(path_ + "/manifests")) {
    if (++damaged == 1) fs::resize_file(each.path(), 30);
    if (damaged > 1) std::fstream(each.path()).seekp(40) << "rot";
  }
  TestNode& other = member();
  for (uint64_t n = 1; n <= 3; ++n) EXPECT_TRUE(lists_whole(other, {n})) << n;
  EXPECT_EQ(other.metrics().manifests_damaged.get(), damaged);
  close(other);
  EXPECT_TRUE(lists_whole(member(), {3}));
}

TEST_F(SegmentsTest, a_node_forgets_a_medium_that_was_emptied) {
  TestNode& one = member();
  ASSERT_TRUE(save(one, {}, Durability::shared).ok());
  for (const char* folder : {"/manifests", "/segments"}) fs::remove_all(path_ + folder);
  EXPECT_TRUE(soon([&] { return one.store->tier_use(Tier::shared).used == 0; }));
  EXPECT_EQ(listed(one, {}), 0u);
}

TEST_F(SegmentsTest, the_manifests_stay_few_under_several_writers) {
  const std::vector writers = {&member(), &member(), &member()};
  for (uint64_t n = 1; n <= 150; ++n) {
    ASSERT_TRUE(save(*writers[n % 3], {n, 1, 100}, Durability::shared).ok());
  }
  while (!nodes_.empty()) close(*nodes_.back());
  EXPECT_LE(files_in("manifests"), 2 * kManifestsMax);
  TestNode& fresh = member();
  ASSERT_TRUE(soon([&] { return fresh.metrics().listings.get() > 0; }));
  for (uint64_t n = 1; n <= 150; ++n) EXPECT_EQ(served(fresh, {n, 1, 100}), 2u) << n;
}

TEST_F(SegmentsTest, a_purge_opens_no_file_and_needs_no_manifest) {
  TestNode& one = member();
  const TestPrompt gone{.number = 1, .session = "gone"}, stays{.number = 2, .session = "stays"};
  const TestPrompt unnamed{.number = 3, .session = "gone"};
  ASSERT_TRUE(save(one, unnamed, Durability::shared).ok());
  fs::remove_all(path_ + "/manifests");
  for (const TestPrompt& prompt : {gone, stays}) {
    ASSERT_TRUE(save(one, prompt, Durability::shared).ok());
  }
  close(one);
  TestNode& other = member();
  ASSERT_TRUE(lists_whole(other, stays));
  const Purge purge{.tenant = "t", .number = 1, .session = "gone"};
  other.store->purger().learn(PurgeLog(purge));
  ASSERT_TRUE(soon([&] { return stage_of(other, purge) == PurgeStage::done; }));
  EXPECT_EQ(other.faults->segment_files_opened, 0);
  EXPECT_EQ(other.store->purger().progress(purge).value_or(PurgeProgress()).shared_objects, 16u);
  EXPECT_EQ(files_in("segments"), 1u);
  EXPECT_EQ(listed(other, gone), 0u);
  EXPECT_EQ(served(other, stays), stays.size());
  EXPECT_GT(other.faults->segment_files_opened, 0);
}

TEST_F(SegmentsTest, writers_hold_the_capacity_between_two_sweeps) {
  config_.shared_bytes_max = 16 * kMiB;
  config_.shared_list_period = seconds(100);
  const std::vector writers = {&member(), &member(), &member(), &member()};
  uint64_t most = 0;
  for (uint64_t n = 1; n <= 400; ++n) {
    TestNode& writer = *writers[n % 4];
    const TestPrompt prompt{n, 2, 28'000};
    ASSERT_TRUE(save(writer, prompt, Durability::memory).ok());
    writer.store->share_all();
    ASSERT_TRUE(lists_whole(writer, prompt)) << n;
    most = std::max(most, bytes_in_segments());
  }
  EXPECT_LE(most, config_.shared_bytes_max * 105 / 100);
  EXPECT_GE(bytes_in_segments(), config_.shared_bytes_max * 95 / 100);
  for (const TestNode* writer : writers) {
    EXPECT_EQ(writer->metrics().sweeps.get(), 0u);
    EXPECT_EQ(writer->metrics().files_written.get(), 100u) << "what was evicted does not return";
  }
}
}  // namespace
}  // namespace terrace
