// Goal: a node learns from and counts each request once, whatever its ranks and length, and in
// whatever order its lookup, its message and its puts arrive. Method: a real store and observer, on
// a clock that the test moves, so that puts overtake the observer's queue.
#include "server/node/learning/prompt_used.h"

#include <gtest/gtest.h>

#include "proto/data.pb.h"
#include "tests/sim/dram_store_fixture.h"

namespace terrace {
namespace {

/// The objects `first`, `first + 1`, ... of a namespace.
struct UsedPart {
  uint32_t ns = 1;
  uint64_t first = 0;
  uint64_t objects = 0;
  testing::TestObject object(uint64_t i) const { return testing::TestObject(first + i, {100}); }
};

class PromptUsedTest : public testing::DramStoreTest {
 protected:
  static constexpr uint32_t kTokens = 16;  // of a block in namespace 1; four times that in 2

  void SetUp() override { open_with(4 * kMiB); }
  void open_with(uint64_t dram_bytes) {
    config_.policy = PolicyKind::learned;
    open(dram_bytes);
    for (const uint32_t ns : {1U, 2U}) store_->assign_domain(NamespaceId{ns}, DomainId{1});
    ASSERT_TRUE(driver_->put(testing::TestObject(1U << 30, {100}), Durability::memory).ok());
    observer_.emplace(loop_.get(), store_.get());
    uint64_t lost = 0;
    observer_->log().read(&recorded_, 1, &lost, clock_.now());
  }
  void TearDown() override {
    observer_.reset();
    DramStoreTest::TearDown();
  }

  static proto::PromptUsed message_of(const std::vector<UsedPart>& parts, uint32_t usable = 0) {
    proto::PromptUsed message;
    for (const UsedPart& part : parts) {
      proto::PromptUsed::Part* const its = message.add_parts();
      its->set_namespace_id(part.ns);
      for (uint64_t i = 0; i < part.objects; ++i) {
        its->mutable_names()->append(
            reinterpret_cast<const char*>(part.object(i).key.digest.data()), 8);
      }
    }
    message.set_usable(usable);
    message.set_here(usable);
    return message;
  }
  Status send(const proto::PromptUsed& message) {
    const auto tokens_of = [](uint32_t ns) -> std::optional<uint32_t> {
      if (ns > 2) return std::nullopt;
      return ns == 1 ? kTokens : 4 * kTokens;
    };
    return prompt_used(message, tokens_of, &scheduler_, &*observer_);
  }
  /// Takes nanoseconds, so the observer does not work meanwhile.
  void put(const UsedPart& part) {
    testing::StoreDriver quick(store_.get(), [this] {
      clock_.advance(Nanos(10));
      loop_->turn(Nanos(0));
      return true;
    });
    quick.ns = NamespaceId{part.ns};
    clock_.advance(Nanos(10));
    for (uint64_t i = 0; i < part.objects; ++i) {
      ASSERT_TRUE(quick.put(part.object(i), Durability::memory).ok());
      observer_->stored(quick.ns, part.object(i).key, {});
    }
  }
  void pass(Nanos time) {
    clock_.advance(time);
    loop_->turn(Nanos(0));
  }
  std::vector<LoggedRequest> recorded() {
    pass(milliseconds(200));
    uint64_t lost = 0;
    return observer_->log().read(&recorded_, 1 << 20, &lost, clock_.now());
  }
  /// The leading objects of the part that the store has. It must have no others.
  uint64_t kept(const UsedPart& part) {
    uint64_t count = 0;
    for (uint64_t i = 0; i < part.objects; ++i) {
      if (!store_->find(NamespaceId{part.ns}, part.object(i).key)) continue;
      EXPECT_EQ(count++, i) << "behind a gap";
    }
    return count;
  }
  void expect_no_hits_in_any_cache(uint64_t prompts) {
    pass(milliseconds(200));
    pass(seconds(10));
    EXPECT_EQ(observer_->metrics().prompts.get(), prompts);
    EXPECT_EQ(store_->metrics().sampled_blocks.get(), 4 * prompts);
    EXPECT_EQ(store_->metrics().sampled_lru_hits.get(), 0U);
    EXPECT_EQ(store_->metrics().lru_order.get(), 0U);
    EXPECT_LE(observer_->metrics().windows[0].unlimited.get(), 2U) << "an estimate";
  }
  const CacheCounters& counted() {
    return accounts_.open("tenant", "engine", clock_.now())->counters;
  }

  AccountTable accounts_;
  std::optional<PromptObserver> observer_;
  ClientAccount scheduler_{&accounts_, &clock_, "tenant", "engine"};
  uint64_t recorded_ = RequestLog::kFromNow;
};

TEST_F(PromptUsedTest, puts_that_overtake_their_lookups_are_no_hits_of_other_caches) {
  for (uint64_t request = 0; request < 64; ++request) {
    std::vector<ChunkKey> keys;
    for (uint64_t i = 0; i < 4; ++i) keys.push_back(UsedPart{1, 4 * request, 4}.object(i).key);
    observer_->asked({NamespaceId{1}, kTokens}, keys, {});
  }
  put({1, 0, 256});
  ASSERT_EQ(observer_->metrics().prompts.get(), 0U);
  expect_no_hits_in_any_cache(64);
}

TEST_F(PromptUsedTest, puts_that_overtake_their_message_are_no_hits_of_other_caches) {
  put({1, 0, 256});
  for (uint64_t request = 0; request < 64; ++request) {
    ASSERT_TRUE(send(message_of({{1, 4 * request, 4}})).ok());
  }
  expect_no_hits_in_any_cache(64);
}

TEST_F(PromptUsedTest, a_task_runs_after_the_earlier_requests_and_in_its_order) {
  std::vector<uint64_t> learned;  // when each task ran
  const auto note = [&] { learned.push_back(observer_->metrics().prompts.get()); };
  EXPECT_FALSE(observer_->is_behind());
  for (uint64_t request = 0; request < 6; ++request) {
    ASSERT_TRUE(send(message_of({{1, 8 * request, 4}, {1, 8 * request + 4, 4}})).ok());
    if (request == 1 || request == 3) observer_->after_learning(note);
  }
  EXPECT_TRUE(observer_->is_behind());
  EXPECT_TRUE(learned.empty());
  pass(Nanos(0));
  EXPECT_EQ(learned, (std::vector<uint64_t>{2, 4}));
  EXPECT_FALSE(observer_->is_behind());
}

TEST_F(PromptUsedTest, all_ranks_and_groups_of_a_long_prompt_are_one_request) {
  proto::PromptUsed message =
      message_of({{1, 0, 1000}, {1, 1000, 1000}, {9, 2000, 10}, {2, 3000, 250}}, 600);
  message.set_here(100);
  message.set_prompt_tokens(1000 * kTokens + 5);
  message.mutable_tags()->set_type("tool");
  message.mutable_tags()->set_turn(3);
  message.mutable_tags()->set_session("a session");
  ASSERT_TRUE(send(message).ok());
  const std::vector<LoggedRequest> requests = recorded();
  ASSERT_EQ(requests.size(), 1U);
  ASSERT_EQ(requests[0].names.size(), 1000U);
  EXPECT_EQ(requests[0].names[7], block_name(NamespaceId{1}, UsedPart().object(7).key));
  const PromptUse& use = requests[0].prompt.use;
  EXPECT_EQ(use.block_tokens, kTokens);
  EXPECT_EQ(use.input_tokens, 1000 * kTokens + 5);
  EXPECT_EQ(use.category, 5U);
  EXPECT_EQ(use.turn, 3);
  EXPECT_GE(use.session, 0);
  EXPECT_EQ(requests[0].prompt.found.usable, 600U);
  EXPECT_EQ(observer_->metrics().prompts.get(), 1U);
  EXPECT_EQ(observer_->metrics().blocks.get(), 2250U) << "namespace 9 is not open";
  EXPECT_EQ(counted().found_tokens.get(), 600 * kTokens);
  EXPECT_EQ(counted().missed_tokens.get(), 400 * kTokens);
}

TEST_F(PromptUsedTest, a_prompt_that_its_client_has_cut_counts_with_its_whole_length) {
  proto::PromptUsed message = message_of({{1, 0, 1000}}, 1500);
  for (int rank = 1; rank < 120; ++rank) *message.add_parts() = message.parts(0);
  message.set_prompt_tokens(uint64_t{2000} * kTokens);
  ASSERT_TRUE(send(message).ok());
  EXPECT_EQ(recorded().size(), 1U);
  EXPECT_EQ(observer_->metrics().blocks.get(), 120'000U);
  EXPECT_EQ(counted().found_tokens.get(), 1500 * kTokens);
  EXPECT_EQ(counted().missed_tokens.get(), 500 * kTokens);
}

TEST_F(PromptUsedTest, the_fetches_of_its_workers_are_not_counted_again) {
  const std::vector<UsedPart> ranks = {{1, 0, 10}, {1, 100, 10}};
  ASSERT_TRUE(send(message_of(ranks, 6)).ok());
  const AskedNamespace ns{NamespaceId{1}, kTokens};
  ClientAccount worker(&accounts_, &clock_, "tenant", "engine");
  for (const UsedPart& rank : {ranks[0], ranks[1], ranks[0]}) {  // ranks may share their keys
    for (uint64_t i = 0; i < 6; ++i) worker.served(ns, rank.object(i).key, {Tier::dram, 100, 0});
  }
  EXPECT_EQ(counted().found_tokens.get(), 6 * kTokens);
  EXPECT_EQ(counted().missed_tokens.get(), 4 * kTokens);
  EXPECT_EQ(counted().served_tokens.get(), 18 * kTokens);
  worker.served(ns, ranks[0].object(50).key, {Tier::dram, 100, 0});  // of no prompt
  EXPECT_EQ(counted().found_tokens.get(), 7 * kTokens);
}

TEST_F(PromptUsedTest, the_length_of_an_answer_reaches_the_next_turn_also_after_an_eviction) {
  const std::vector<UsedPart> ranks = {{1, 0, 40}, {1, 100, 40}};
  observer_->answered(NamespaceId{1}, ranks[1].object(9).key, 321);
  ASSERT_TRUE(send(message_of(ranks)).ok());
  const std::vector<LoggedRequest> requests = recorded();
  ASSERT_EQ(requests.size(), 1U);
  EXPECT_EQ(requests[0].prompt.use.output_tokens, 321U);
}

TEST_F(PromptUsedTest, a_full_store_keeps_the_same_prefix_of_all_parts) {
  std::vector<std::vector<UsedPart>> prompts;
  uint64_t cut = 0;
  for (uint64_t first = 0; first < 3000; first += 200) {
    prompts.push_back({{1, first, 40}, {1, first + 50, 40}, {2, first + 100, 10}});
    const bool puts_first = first < 600;  // while the store has room
    if (!puts_first) {
      ASSERT_TRUE(send(message_of(prompts.back())).ok());
      pass(milliseconds(1));
    }
    for (const UsedPart& part : prompts.back()) put(part);
    if (puts_first) {
      ASSERT_TRUE(send(message_of(prompts.back())).ok());
    }
    pass(milliseconds(1));
    pass(seconds(1));
    for (const std::vector<UsedPart>& parts : prompts) {
      SCOPED_TRACE(parts[0].first);
      const auto blocks = static_cast<double>(kept(parts[0]));
      EXPECT_NEAR(static_cast<double>(kept(parts[1])), blocks, 1);
      cut += blocks > 0 && blocks < 40 ? 1 : 0;
      if (&parts == &prompts.back()) continue;  // nothing was evicted since its last put
      EXPECT_NEAR(static_cast<double>(4 * kept(parts[2])), blocks, 4);
    }
  }
  EXPECT_GT(cut, 0U);
}

TEST_F(PromptUsedTest, the_qualities_add_up_to_the_usable_blocks_whatever_the_client_states) {
  const auto qualities = [this](uint32_t exact, uint32_t hot, uint64_t saved) {
    proto::PromptUsed message = message_of({{1, 0, 20}}, 10);
    message.set_exact_blocks(exact);
    message.set_hot_blocks(hot);
    message.set_bytes_saved(saved);
    EXPECT_TRUE(send(message).ok());
    return std::vector{counted().plain_blocks.get(), counted().exact_blocks.get(),
                       counted().hot_blocks.get(), counted().saved_bytes.get()};
  };
  using Totals = std::vector<uint64_t>;
  EXPECT_EQ(qualities(2, 7, 5000), (Totals{1, 2, 7, 5000}));
  EXPECT_EQ(qualities(0, 0, 5000), (Totals{11, 2, 7, 5000}));
  EXPECT_EQ(qualities(4, ~0U, 0), (Totals{11, 6, 13, 5000}));
  EXPECT_EQ(qualities(~0U, ~0U, ~uint64_t{0}), (Totals{11, 16, 13, 5000 + 10 * kObjectBytesMax}));
  EXPECT_EQ(counted().found_objects.get(), 40U);
}

TEST_F(PromptUsedTest, each_cold_part_follows_its_hot_part_and_its_block_counts_once) {
  constexpr uint64_t kBlocks = 300;  // more than a slice
  TearDown();
  open_with(16 * kMiB);
  proto::PromptUsed message = message_of({{1, 0, 0}, {1, 0, 0}, {1, 0, 0}, {1, 0, 0}}, kBlocks);
  std::vector<testing::TestObject> objects;  // hot and cold in turn, of two ranks
  for (uint64_t i = 0; i < 4 * kBlocks; ++i) {
    objects.emplace_back(i, std::vector<uint64_t>{100});
    if (i % 2 == 1) objects[i].key = cold_key(objects[i - 1].key);
    ASSERT_TRUE(driver_->put(objects[i], Durability::memory).ok());
    auto* const part = message.mutable_parts(static_cast<int>(i / (2 * kBlocks) * 2 + i % 2));
    part->mutable_names()->append(reinterpret_cast<const char*>(objects[i].key.digest.data()), 8);
    part->set_cold(i % 2 == 1);
  }
  ASSERT_TRUE(send(message).ok());
  EXPECT_EQ(recorded().size(), 1U);
  const auto traits = [&](uint64_t i) { return *store_->describe(driver_->ns, objects[i].key); };
  for (uint64_t i = 0; i < objects.size(); i += 2) {
    ASSERT_EQ(traits(i + 1).parent, objects[i].key) << i;
    ASSERT_NEAR(traits(i + 1).value / traits(i).value, 1, 1e-6) << i;
    if (i % (2 * kBlocks) == 0) continue;
    ASSERT_EQ(traits(i).parent, objects[i - 2].key) << i;
  }
  EXPECT_EQ(counted().found_tokens.get(), kBlocks * kTokens);
  EXPECT_EQ(store_->metrics().sampled_blocks.get(), kBlocks);
}

TEST_F(PromptUsedTest, refuses_a_broken_message_and_ignores_an_empty_one) {
  proto::PromptUsed message = message_of({{1, 0, 2}});
  message.mutable_parts(0)->mutable_names()->pop_back();
  EXPECT_EQ(send(message).code(), StatusCode::kInvalidArgument);
  EXPECT_EQ(send(message_of({{1, 0, 2}}, ~0U)).code(), StatusCode::kInvalidArgument);
  EXPECT_TRUE(send({}).ok());
  EXPECT_TRUE(send(message_of({{1, 0, 0}, {1, 0, 2}})).ok());
  EXPECT_TRUE(send(message_of({{9, 0, 2}, {1, 0, 2}})).ok());
  EXPECT_TRUE(recorded().empty());
  EXPECT_EQ(counted().missed_objects.get(), 0U);
}
}  // namespace
}  // namespace terrace
