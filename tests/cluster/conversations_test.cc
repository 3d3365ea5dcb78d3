// Goal: a conversation depends on one node, copies arise where they are worth it, and a client
// finds and uses them. Method: real nodes, and an engine's calls. Every byte is compared.
#include <csignal>

#include "client/copies/copier.h"
#include "tests/cluster/small_nodes.h"
#include "tests/fleet/server_process.h"

namespace terrace::e2e {
namespace {

void copy_chat(ChatEngine* engine, const Chat& chat, NodeId from, NodeId to) {
  const auto copier = Copier::create(Submitter::of(&engine->client()), kMiB);
  ASSERT_TRUE(copier.ok());
  for (uint32_t rank = 0; rank < ChatEngine::kRanks; ++rank) {
    const CopyResult result =
        (*copier)->copy({engine->ns(), engine->keys_of(chat, rank), from, to});
    ASSERT_TRUE(result.status.ok()) << result.status.to_string();
  }
}

TEST(Conversations, TheFirstHolderOfTheSystemPromptTakesOnlyItsOwnConversationsWithIt) {
  SmallNodes nodes;
  nodes.add(3);
  const auto engine = chat_engine(nodes.config(), 3);
  const std::vector<Chat> chats = some_chats(40);
  const std::vector<NodeId> homes = store_chats(engine.get(), chats);
  EXPECT_EQ(std::set(homes.begin(), homes.end()).size(), 3u);
  EXPECT_GT(engine->client().statistics().bytes_copied, 0u);
  nodes.with_id(engine->client(), homes[0]).kill();
  for (size_t i = 0; i < chats.size(); ++i) {
    const Chat left = homes[i] == homes[0] ? Chat{} : chats[i];
    EXPECT_EQ(loaded_tokens(engine.get(), chats[i]), ChatEngine::tokens_of(left)) << i;
  }
  std::array<Completion, 1> unseen;
  EXPECT_EQ(engine->client().drain(unseen), 0u) << "the copies have no completions for the engine";
}

TEST(Conversations, AHotPrefixGetsAReplicaInAnotherFailureDomain) {
  const ScratchDirectory directory;
  const ControllerProcess controller(directory.path(), {});
  SmallNodes nodes;
  for (const std::string name : {"a1", "a2", "b1", "b2"}) {
    nodes.add(1, {"--join", controller.endpoint(), "--node-id", name, "--failure-domain",
                  name.substr(0, 1)});
  }
  ClientConfig config = nodes.config();
  config.endpoints.resize(1);
  const auto engine = chat_engine(config, 4);
  const Chat hot{0, 8}, cold{1, 8};
  (void)store_chats(engine.get(), {hot, cold});
  ASSERT_TRUE(holds_within(seconds(60), [&] {
    for (int i = 0; i < 4; ++i) (void)engine->look_up(hot);
    return holders_of(engine.get(), hot).size() > 1;
  }));
  const std::set<NodeId> holders = holders_of(engine.get(), hot);
  std::multiset<std::string> domains;
  for (const NodeInfo& node : engine->client().nodes()) {
    if (holders.contains(node.id)) domains.insert(node.failure_domain);
  }
  EXPECT_EQ(domains, (std::multiset<std::string>{"a", "b"}));
  EXPECT_EQ(holders_of(engine.get(), cold).size(), 1u);
}

class LostHolder : public ::testing::TestWithParam<std::tuple<int, DataPath>> {};

TEST_P(LostHolder, AFetchGoesOnAtACopyWithinItsDeadline) {
  SmallNodes nodes;
  nodes.add(2);
  ClientConfig config = nodes.config();
  config.data_path = std::get<1>(GetParam());
  config.default_deadline = seconds(3);
  const auto engine = chat_engine(config, 2);
  const Chat chat{0, 20};
  const NodeId home = store_chats(engine.get(), {chat})[0];
  const NodeId first = nodes.id(engine->client(), 0);
  copy_chat(engine.get(), chat, home, home == first ? nodes.id(engine->client(), 1) : first);
  // Another engine, which asks both nodes.
  const auto reader = chat_engine(config, 2);
  ServedChat served = reader->look_up(chat);
  nodes.with_id(reader->client(), served.place.holders[0]).signal(std::get<0>(GetParam()));
  reader->load(chat, &served);
  EXPECT_TRUE(served.status.ok()) << served.status.to_string();
  EXPECT_EQ(served.hit_tokens, ChatEngine::tokens_of(chat));
  EXPECT_EQ(served.wrong_bytes, 0u);
}
INSTANTIATE_TEST_SUITE_P(KilledOrFrozen, LostHolder,
                         ::testing::Combine(::testing::Values(SIGKILL, SIGSTOP),
                                            ::testing::Values(DataPath::tcp, DataPath::shm)));

TEST(Conversations, AnEngineStoresNewOnesOnItsOwnNodeAndLeavesAVisitorWithItsHolder) {
  SmallNodes nodes;
  nodes.add(2, {"--shm=false"});
  std::vector<Chat> visitors(20);  // enough to show that their system prompt is shared
  for (uint32_t i = 0; i < visitors.size(); ++i) visitors[i] = {100 + i, 12};
  const NodeId holder = store_chats(chat_engine(nodes.config(), 2).get(), visitors)[0];
  nodes.add(1);
  const auto engine = chat_engine(nodes.config(), 3);
  const NodeId own = nodes.id(engine->client(), 2);
  EXPECT_EQ(store_chats(engine.get(), some_chats(8)), std::vector<NodeId>(8, own));
  EXPECT_EQ(loaded_tokens(engine.get(), visitors[0]), ChatEngine::tokens_of(visitors[0]));
  const Chat next_turn{100, 16};
  EXPECT_EQ(store_chats(engine.get(), {next_turn})[0], holder);
  EXPECT_EQ(holders_of(engine.get(), visitors[0]), std::set{holder});
  nodes[0].kill();
  nodes[1].kill();
  for (const Chat& chat : some_chats(8)) {
    EXPECT_EQ(loaded_tokens(engine.get(), chat), ChatEngine::tokens_of(chat));
  }
}
}  // namespace
}  // namespace terrace::e2e
