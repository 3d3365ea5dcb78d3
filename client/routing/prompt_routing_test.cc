// Goal: the blocks of a prompt stay on one node, any client finds them, and a node that dies or
// freezes costs only the prompts that it has. Method: the real client and transport against three
// scripted nodes, with a namespace of prompts.
#include <gtest/gtest.h>

#include <numeric>
#include <set>

#include "client/testing/nodes_fixture.h"

namespace terrace {
namespace {

class PromptRoutingTest : public NodesFixture {
 protected:
  static constexpr uint64_t kBytes = 1000;
  void SetUp() override {
    config_.node_patience = seconds(5);  // unless a test is about it
    NodesFixture::SetUp();
    open_prompts();
  }
  void open_prompts() {
    Fingerprint model;
    model.model_id = "prompts";
    model.geometry.tokens_per_chunk = 16;
    ns_ = *client_->open_namespace("of prompts", model);
  }
  /// A client that remembers nothing.
  void open_another() {
    client_.reset();
    open();
    open_prompts();
  }
  static std::vector<uint64_t> blocks(uint64_t first, size_t count) {
    std::vector<uint64_t> numbers(count);
    std::iota(numbers.begin(), numbers.end(), first);
    return numbers;
  }
  void store_on(uint32_t node, const std::vector<uint64_t>& numbers) {
    for (const uint64_t number : numbers)
      nodes_[node]->add(key_of(number), content(number, kBytes));
  }
  StatusOr<OpId> put(const std::vector<uint64_t>& numbers, const PutOptions& options = {}) {
    const SectionSpec section{SectionKind::raw, Codec::identity, 0, kBytes};
    const Fragment fragment{0, region_, 0, kBytes};
    std::vector<PutItem> items(numbers.size());
    for (size_t i = 0; i < items.size(); ++i)
      items[i] = {key_of(numbers[i]), {&section, 1}, {&fragment, 1}};
    return client_->put(ns_, items, options);
  }
  Completion look_up(const std::vector<uint64_t>& numbers) {
    return finish(client_->lookup(ns_, keys_of(numbers), {}));
  }
  std::set<uint32_t> holders(const std::vector<uint64_t>& numbers) {
    std::set<uint32_t> nodes;
    for (uint32_t n = 0; n < kNodes; ++n) {
      for (const uint64_t number : numbers) {
        if (!nodes_[n]->get(key_of(number)).empty()) nodes.insert(n);
      }
    }
    return nodes;
  }
  static size_t hits(const Completion& done) {
    return static_cast<size_t>(
        std::count_if(done.keys.begin(), done.keys.end(),
                      [](const KeyInfo& info) { return info.code == StatusCode::kOk; }));
  }
  void expect_fetched(const Completion& done, const std::vector<uint64_t>& numbers) {
    ASSERT_TRUE(done.status.ok()) << done.status.to_string();
    for (size_t i = 0; i < numbers.size(); ++i) {
      EXPECT_TRUE(memory_is(i * kBytes, content(numbers[i], kBytes))) << i;
    }
  }
};

TEST_F(PromptRoutingTest, conversations_spread_and_each_stays_on_its_node) {
  std::set<uint32_t> used;
  for (uint64_t first = 0; first < 1200; first += 100) {
    ASSERT_TRUE(finish(put(blocks(first, 5))).status.ok());
  }
  open_another();
  for (uint64_t first = 0; first < 1200; first += 100) {
    EXPECT_EQ(hits(look_up(blocks(first, 9))), 5u);
    ASSERT_TRUE(finish(put(blocks(first + 5, 4))).status.ok());
    const std::set<uint32_t> its = holders(blocks(first, 9));
    EXPECT_EQ(its.size(), 1u) << first;
    used.insert(its.begin(), its.end());
  }
  EXPECT_EQ(used.size(), kNodes);
}

TEST_F(PromptRoutingTest, a_place_leads_other_clients_to_the_prompt_and_to_its_home) {
  store_on(2, blocks(0, 600));
  store_on(2, blocks(1000, 590));
  const std::vector<ChunkKey> rank0 = keys_of(blocks(0, 700)), rank1 = keys_of(blocks(1000, 700));
  const PromptPart parts[] = {{ns_, rank0}, {ns_, {}}, {ns_, rank1}};
  PromptOptions leased;
  leased.lease = seconds(5);
  const Completion found = finish(client_->lookup_prompt(parts, leased));
  ASSERT_EQ(found.keys.size(), 1400u);
  EXPECT_EQ(hits(found), 1190u);
  EXPECT_EQ(found.keys[700 + 589].code, StatusCode::kOk);
  EXPECT_EQ(found.keys[700 + 590].code, StatusCode::kNotFound);
  EXPECT_EQ(found.place.home, client_->nodes()[2].id);
  EXPECT_NE(found.lease, kNoLease);
  open_another();
  for (const uint32_t n : {0u, 1u}) nodes_[n]->set(Fault::frozen);  // no search can end now
  FetchOptions read;
  read.place = found.place;
  expect_fetched(finish(fetch(blocks(1000, 20), kBytes, read)), blocks(1000, 20));
  PutOptions write;
  write.place = found.place;
  ASSERT_TRUE(finish(put(blocks(1590, 20), write)).status.ok());
  EXPECT_EQ(holders(blocks(1590, 20)), std::set{2u});
}

TEST_F(PromptRoutingTest, a_prompt_that_an_older_client_spread_over_all_nodes_is_found) {
  for (const uint64_t number : blocks(0, 40)) store(number, kBytes);
  for (const uint64_t number : blocks(100, 2)) store(number, kBytes);
  const std::vector<uint64_t> lead = numbers_on(0, 2), other = numbers_on(1, 2);
  const std::vector<ChunkKey> rank0 = keys_of(lead), rank1 = keys_of(other);
  const PromptPart parts[] = {{ns_, rank0}, {ns_, rank1}};
  EXPECT_EQ(hits(finish(client_->lookup_prompt(parts, {}))), 4u);
  expect_fetched(finish(fetch(blocks(0, 40), kBytes)), blocks(0, 40));
}

TEST_F(PromptRoutingTest, a_put_whose_home_is_dead_goes_to_one_other_node_from_all_clients) {
  store_on(1, blocks(0, 3));
  PutOptions options;
  options.place = look_up(blocks(0, 6)).place;
  options.sources_ready = false;
  nodes_[1]->set(Fault::never_reads);
  const auto op = put(blocks(3, 3), options);
  for (uint32_t i = 0; i < 3; ++i) ASSERT_TRUE(client_->source_ready(*op, i, 0, 1).ok());
  EXPECT_EQ(hits(look_up(blocks(0, 3))), 3u) << "the node has got the put by now";
  kill(1);
  const Completion done = finish(op);
  ASSERT_TRUE(done.status.ok()) << done.status.to_string();
  EXPECT_EQ(client_->statistics().failovers, 1u);
  open_another();
  options.sources_ready = true;
  ASSERT_TRUE(finish(put(blocks(103, 3), options)).status.ok());
  EXPECT_EQ(holders(blocks(3, 3)).size(), 1u);
  EXPECT_EQ(holders(blocks(103, 3)), holders(blocks(3, 3)));
  const Completion found = look_up(blocks(0, 6));
  EXPECT_TRUE(found.status.ok()) << "a dead node's blocks are misses";
  EXPECT_EQ(hits(found), 3u);
}

TEST_F(PromptRoutingTest, a_fetch_goes_on_at_another_copy) {
  uint64_t first = 0;
  for (const Fault fault : {Fault::wrong_crc, Fault::frozen, Fault::dies_midway}) {
    const std::vector<uint64_t> prompt = blocks(first += 100, 8);
    ASSERT_TRUE(until(0, true));
    store_on(0, prompt);
    ASSERT_EQ(hits(look_up(prompt)), 8u);
    store_on(2, prompt);
    nodes_[0]->set(fault);
    const uint64_t before = client_->statistics().failovers;
    FetchOptions options;
    options.deadline = seconds(20);
    const auto op = fetch(prompt, kBytes, options);
    EXPECT_TRUE(client_->wait_layer(*op, 0, seconds(20)).ok());
    expect_fetched(finish(op), prompt);
    EXPECT_EQ(client_->statistics().failovers, before + 1);
    nodes_[0]->set(Fault::none);
  }
}

TEST_F(PromptRoutingTest, timed_a_frozen_node_delays_one_lookup_and_is_then_skipped) {
  store_on(0, blocks(0, 4));
  config_.node_patience = milliseconds(300);
  open_another();
  nodes_[1]->set(Fault::frozen);
  for (int i = 0; i < 5; ++i) {
    const Completion found = look_up(blocks(0, 6));
    EXPECT_TRUE(found.status.ok()) << found.status.to_string();
    EXPECT_EQ(hits(found), 4u);
    EXPECT_LT(found.elapsed, seconds(5)) << "far from the deadline";
  }
  EXPECT_EQ(client_->statistics().nodes_late, 1u);
  unlist(1);
  ASSERT_TRUE(until(1, false));
  for (uint64_t first = 100; first < 1000; first += 100) {
    ASSERT_TRUE(finish(put(blocks(first, 2))).status.ok());
    EXPECT_FALSE(holders(blocks(first, 2)).contains(1));
  }
}

TEST_F(PromptRoutingTest, timed_a_lookup_waits_for_other_nodes_no_longer_than_computing_takes) {
  store_on(0, blocks(0, 4));
  config_.node_patience = seconds(2);
  open_another();
  nodes_[1]->set(Fault::frozen);
  client_->report_compute(100, milliseconds(1));
  const Completion found = look_up(blocks(0, 6));
  EXPECT_EQ(hits(found), 4u);
  EXPECT_LT(found.elapsed, config_.node_patience / 2);
  EXPECT_EQ(client_->statistics().nodes_late, 1u);

  store_on(1, blocks(100, 4));
  nodes_[1]->set(Fault::none);
  open_another();
  nodes_[1]->set(Fault::frozen);
  client_->report_compute(100, seconds(10));
  const auto op = client_->lookup(ns_, keys_of(blocks(100, 6)), {});
  std::this_thread::sleep_for(config_.node_patience / 2);
  nodes_[1]->set(Fault::none);
  EXPECT_EQ(hits(finish(op)), 4u);
}

TEST_F(PromptRoutingTest, a_fetch_without_a_lookup_waits_for_a_slow_holder) {
  store_on(1, blocks(0, 4));
  config_.node_patience = milliseconds(20);
  open_another();
  nodes_[1]->set(Fault::frozen);
  const auto op = fetch(blocks(0, 4), kBytes);
  while (client_->statistics().nodes_late == 0) std::this_thread::yield();
  nodes_[1]->set(Fault::none);
  expect_fetched(finish(op), blocks(0, 4));
}

TEST_F(PromptRoutingTest, erase_reaches_every_copy_and_tells_of_a_node_that_may_keep_one) {
  for (uint32_t n = 0; n < kNodes; ++n) store_on(n, blocks(0, 4));
  EXPECT_TRUE(finish(client_->erase(ns_, keys_of(blocks(0, 2)), {})).status.ok());
  EXPECT_TRUE(holders(blocks(0, 2)).empty());
  kill(2);
  const Completion done = finish(client_->erase(ns_, keys_of(blocks(2, 2)), {}));
  EXPECT_EQ(done.status.code(), StatusCode::kUnavailable);
  EXPECT_NE(done.status.message().find("c:3"), std::string::npos) << done.status.to_string();
  EXPECT_EQ(holders(blocks(2, 2)), std::set{2u});
}

TEST_F(PromptRoutingTest, an_operation_with_a_node_uses_no_other) {
  store_on(0, blocks(0, 2));
  FetchOptions options;
  options.node = client_->nodes()[1].id;
  EXPECT_EQ(finish(fetch(blocks(0, 2), kBytes, options)).status.code(), StatusCode::kNotFound);
  options.node = NodeId{7};
  EXPECT_EQ(fetch(blocks(0, 2), kBytes, options).status().code(), StatusCode::kUnavailable);
}
}  // namespace
}  // namespace terrace
