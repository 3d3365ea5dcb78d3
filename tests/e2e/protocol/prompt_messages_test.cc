// Goal: a node answers searches for prompts, keeps hints, and describes objects without using them.
// Method: the SDK stores objects on a real node, and a raw client sends the messages.
#include <gtest/gtest.h>
#include <signal.h>

#include <fstream>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/limits.h"
#include "base/system/crc32c.h"
#include "proto/cluster.pb.h"
#include "tests/e2e/harness.h"
#include "tests/e2e/raw_client.h"

namespace terrace::e2e {
namespace {

class PromptMessagesTest : public ::testing::Test {
 protected:
  void start(std::vector<std::string> flags = {}) {
    flags.insert(flags.end(), {"--dram-bytes", "16MiB", "--nvme-bytes", "64MiB", "--data-directory",
                               scratch_.path()});
    node_.emplace(flags);
    client_.emplace(node_->endpoint(), 4 * kMiB);
    raw_.emplace(node_->endpoint(), node_->data_port());
  }
  void stop() {
    client_.reset();
    raw_.reset();
    node_->signal(SIGTERM);
    ASSERT_EQ(node_->wait(), 0);
  }
  /// Each letter names one block.
  std::string keys(const std::string& letters) {
    std::vector<ChunkKey> all;
    for (const char letter : letters) all.push_back(client_->key({letter}));
    return pack_keys(all);
  }
  void store(const std::string& letters) {
    for (const char c : letters) ASSERT_EQ(put_surely(&*client_, {c}, 4096), StatusCode::kOk);
  }
  proto::LookupReply ask(proto::LookupRequest lookup) {
    lookup.set_namespace_id(raw_->ns());
    lookup.set_uncounted(true);
    raw_->send(MessageKind::lookup_request, 1, lookup);
    proto::LookupReply reply;
    EXPECT_TRUE(raw_->receive(MessageKind::lookup_reply, &reply));
    return reply;
  }
  proto::PromptFacts search(const std::string& letters, bool request = true,
                            const std::string& next = "") {
    proto::LookupRequest lookup;
    lookup.set_keys(keys(letters));
    lookup.set_prompt(true);
    lookup.set_request(request);
    lookup.set_next(keys(next));
    return ask(lookup).prompt();
  }
  void hint(uint32_t ns, const std::string& packed, uint64_t holder) {
    proto::AddHints hints;
    hints.set_namespace_id(ns);
    hints.set_keys(packed);
    hints.set_holder(holder);
    raw_->send(MessageKind::add_hints, 0, hints);
  }
  proto::DescribeReply describe(const std::string& packed) {
    proto::DescribeRequest request;
    request.set_namespace_id(raw_->ns());
    request.set_keys(packed);
    raw_->send(MessageKind::describe_request, 2, request);
    proto::DescribeReply reply;
    EXPECT_TRUE(raw_->receive(MessageKind::describe_reply, &reply));
    return reply;
  }
  StatusCode put(PutItem item, uint32_t sections, Durability durability, bool copy = false) {
    const std::vector<SectionSpec> table(sections, {SectionKind::raw, Codec::identity, 0, 8});
    const Fragment whole{0, client_->region(), 0, uint64_t{sections} * 8};
    item.sections = table;
    item.fragments = {&whole, 1};
    PutOptions options;
    options.durability = durability;
    options.copy = copy;
    const StatusOr<OpId> op = client_->sdk().put(client_->ns(), {&item, 1}, options);
    return op.ok() ? client_->sdk().wait(*op, seconds(20))->key_codes.at(0) : op.status().code();
  }

  ScratchDirectory scratch_;
  std::optional<NodeProcess> node_;
  std::optional<TestClient> client_;
  std::optional<RawClient> raw_;
};

TEST_F(PromptMessagesTest, requests_add_forks_after_the_last_held_block_and_puts_add_fill) {
  start();
  store("a");
  const float fill = search("z").fill();
  store("b");
  EXPECT_GT(search("z").fill(), fill);
  EXPECT_LT(search("z").fill(), 0.01f);
  EXPECT_EQ(search("abx", false).forks(), 0u);
  EXPECT_EQ(search("abx").forks(), 1u);
  EXPECT_EQ(search("abxy").forks(), 1u);
  EXPECT_EQ(search("zby").forks(), 2u);
  EXPECT_EQ(search("ab").forks(), 2u);
  EXPECT_EQ(search("ab", true, "z").forks(), 3u);
  EXPECT_EQ(search("ax", false).forks(), 0u);
  EXPECT_EQ(search("ab").copies(), 1u);
  proto::LookupRequest lookup;
  lookup.set_keys(keys("ab"));
  EXPECT_FALSE(ask(lookup).has_prompt());
  lookup.set_prompt(true);
  lookup.set_next("short");
  EXPECT_EQ(status_code_of(ask(lookup).outcome().code()), StatusCode::kInvalidArgument);
}

TEST_F(PromptMessagesTest, hints_survive_a_clean_restart_and_a_damaged_file_is_ignored) {
  start();
  hint(raw_->ns(), keys("c"), 7);
  hint(raw_->ns(), keys("a"), 0);
  hint(raw_->ns() + 1, keys("b"), 8);
  for (int run = 0; run < 2; ++run) {
    const proto::PromptFacts facts = search("abc");
    ASSERT_EQ(facts.hint_positions_size(), 1);
    EXPECT_EQ(facts.hint_positions(0), 2u);
    EXPECT_EQ(facts.hint_holders(0), 7u);
    stop();
    if (run == 1) std::ofstream(scratch_.path() + "/HINTS", std::ios::app) << 'x';
    start();
  }
  EXPECT_EQ(search("abc").hint_positions_size(), 0);
  hint(raw_->ns(), "no key", 7);
  EXPECT_TRUE(raw_->messages().closed_by_peer());
}

TEST_F(PromptMessagesTest, the_stored_view_says_how_many_copies_a_hot_prefix_is_worth) {
  start();
  stop();
  // The stopped node's port stands for a controller that does not run.
  const std::string join = node_->endpoint();
  proto::ClusterView view;
  view.set_epoch(5);
  for (const double rate : {0.01, 0.02, 100.0}) view.add_copy_rates(rate);
  ByteWriter content, file;
  content.text(join);
  content.raw(view.SerializeAsString());
  const std::string bytes = content.take();
  file.u32(1);
  file.u32(crc32c("CLUSTER" + bytes));
  file.raw(bytes);
  std::ofstream(scratch_.path() + "/CLUSTER") << file.take();
  start({"--join", join});
  store("d");
  for (int i = 0; i < 30; ++i) EXPECT_EQ(search("d", false).hot(), 0u);
  for (int turn = 0; turn < 5; ++turn) EXPECT_EQ(search("dx").hot(), 0u);
  store("ef");
  for (int i = 0; i < 30; ++i) search("dex");
  const proto::PromptFacts facts = search("def");
  EXPECT_EQ(facts.hot(), 2u);
  EXPECT_EQ(facts.copies(), 3u);
}

TEST_F(PromptMessagesTest, describe_reads_an_object_on_nvme_and_leaves_it_there) {
  start();
  PutItem item;
  item.key = client_->key("a");
  item.raw_key = "a";
  item.recompute_us = 1234;
  item.importance = 0.5;
  item.retention = {RetentionPriority::high, seconds(1000), false, "system", 3, "s"};
  store("z");
  ASSERT_EQ(put(item, 3, Durability::nvme), StatusCode::kOk);
  stop();
  start({"--promote-hits", "1", "--policy", "lru"});
  const proto::DescribeReply reply = describe(keys("xa"));
  ASSERT_EQ(reply.objects_size(), 2);
  EXPECT_EQ(status_code_of(reply.objects(0).code()), StatusCode::kNotFound);
  const proto::DescribeReply::Object& object = reply.objects(1);
  EXPECT_EQ(object.code(), 0);
  EXPECT_EQ(object.sections().size(), 3 * kWireSectionBytes);
  EXPECT_EQ(object.raw_key(), "a");
  EXPECT_EQ(object.recompute_us(), 1234u);
  EXPECT_EQ(object.importance(), 0.5f);
  EXPECT_EQ(object.durability(), static_cast<uint32_t>(Durability::nvme));
  EXPECT_EQ(object.retention().priority(), 2u);
  EXPECT_EQ(object.retention().type(), "system");
  EXPECT_EQ(object.retention().turn(), 3u);
  EXPECT_EQ(object.retention().session(), "s");
  EXPECT_GT(object.retention().ttl_s(), 900u);
  EXPECT_LE(object.retention().ttl_s(), 1000u);
  // By LRU a use would give the object a higher value than one that was stored before the use.
  store("b");
  EXPECT_EQ(describe(keys("a")).objects(0).code(), 0);
  const proto::DescribeReply both = describe(keys("ba"));
  EXPECT_GT(both.objects(0).value(), both.objects(1).value());
  proto::LookupRequest lookup;
  lookup.set_keys(keys("a"));
  EXPECT_EQ(unpack_infos(ask(lookup).infos(), 1)->at(0).tiers, mask_of(Tier::nvme));
  EXPECT_EQ(describe("").objects_size(), 0);
  EXPECT_EQ(status_code_of(describe("no key").outcome().code()), StatusCode::kInvalidArgument);
}

TEST_F(PromptMessagesTest, descriptions_show_parents_and_copies_as_far_as_the_reply_has_room) {
  start();
  store("z");
  PutItem item;
  item.key = client_->key("a");
  item.parent = client_->key("z");
  ASSERT_EQ(put(item, kSectionsMax, Durability::memory, true), StatusCode::kOk);
  const proto::DescribeReply::Object copy = describe(keys("a")).objects(0);
  EXPECT_EQ(copy.parent(), keys("z"));
  ASSERT_EQ(put(item, kSectionsMax, Durability::memory), StatusCode::kAlreadyExists);
  EXPECT_GT(describe(keys("a")).objects(0).value(), 2 * copy.value());
  const proto::DescribeReply reply = describe(keys(std::string(kKeysPerRequestMax, 'a')));
  ASSERT_EQ(reply.objects_size(), static_cast<int>(kKeysPerRequestMax));
  EXPECT_EQ(reply.objects(0).code(), 0);
  EXPECT_EQ(status_code_of(reply.objects().rbegin()->code()), StatusCode::kResourceExhausted);
}

TEST_F(PromptMessagesTest, a_node_that_stops_answers_lookups_until_its_last_operation_ends) {
  start();
  store("a");
  raw_->send(MessageKind::put_request, 9, put_of(*raw_, client_->key("b"), 4096));
  proto::PutAdmission admission;
  ASSERT_TRUE(raw_->receive(MessageKind::put_admission, &admission));
  ASSERT_EQ(admission.outcome().code(), 0);
  node_->signal(SIGTERM);
  ASSERT_TRUE(holds_within(seconds(10), [this] { return describe("").outcome().code() != 0; }));
  proto::LookupRequest lookup;
  lookup.set_keys(keys("a"));
  EXPECT_EQ(unpack_infos(ask(lookup).infos(), 1)->at(0).code, StatusCode::kOk);
}

TEST_F(PromptMessagesTest, an_announced_fetch_is_served_but_not_requested_again) {
  start();
  store("a");
  const auto fetch = [this](const std::string& name, bool announced) {
    proto::FetchRequest request = fetch_of(*raw_, client_->key(name), 4096);
    request.set_announced(announced);
    raw_->send(MessageKind::fetch_request, 3, request);
    proto::FetchReply reply;
    EXPECT_TRUE(raw_->receive(MessageKind::fetch_reply, &reply));
    // The node counts a fetch after its reply.
    EXPECT_TRUE(holds_within(std::chrono::seconds(30), [this] {
      return node_->metric("terrace_server_operations_in_flight") == 0;
    }));
  };
  for (const char* const name : {"a", "x"}) fetch(name, true);
  EXPECT_EQ(node_->metric("terrace_server_served_objects_total"), 1);
  EXPECT_EQ(node_->metric("terrace_server_requested_objects_total"), 0);
  for (const char* const name : {"a", "x"}) fetch(name, false);
  EXPECT_EQ(node_->metric("terrace_server_served_objects_total"), 2);
  EXPECT_EQ(node_->metric("terrace_server_requested_objects_total"), 2);
}

TEST_F(PromptMessagesTest, a_used_prompt_has_no_reply_and_a_limited_number_of_parts) {
  start();
  proto::PromptUsed prompt;
  proto::PromptUsed::Part part;
  part.set_namespace_id(raw_->ns());
  part.set_names("12345678");
  for (int i = 0; i < 1024; ++i) *prompt.add_parts() = part;
  raw_->send(MessageKind::prompt_used, 0, prompt);
  EXPECT_EQ(search("a").copies(), 1u);
  *prompt.add_parts() = part;
  raw_->send(MessageKind::prompt_used, 0, prompt);
  EXPECT_TRUE(raw_->messages().closed_by_peer());
}
}  // namespace
}  // namespace terrace::e2e
