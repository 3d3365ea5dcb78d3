// Small real nodes, and what the tests of a cluster ask one of them.
#pragma once
#include <algorithm>
#include <deque>
#include <set>

#include "client/copies/node_calls.h"
#include "tests/e2e/harness.h"
#include "tools/evaluation/demo/chat_engine.h"

namespace terrace::e2e {

class SmallNodes {
 public:
  /// Adds `count` nodes with these flags.
  void add(size_t count, std::vector<std::string> flags = {}) {
    flags.insert(flags.begin(), {"--dram-bytes", "16MiB", "--io-threads", "1"});
    for (size_t i = 0; i < count; ++i) nodes_.emplace_back(flags);
  }
  size_t size() const { return nodes_.size(); }
  NodeProcess& operator[](size_t index) { return nodes_[index]; }

  /// Names all nodes. A loaded machine does not make its client miss a node's answer.
  ClientConfig config() const {
    ClientConfig config;
    config.endpoints.clear();
    for (const NodeProcess& node : nodes_) config.endpoints.push_back(node.endpoint());
    config.node_patience = seconds(5);
    return config;
  }

  /// kAnyNode: the client does not know the node.
  NodeId id(const Client& client, size_t index) const {
    for (const NodeInfo& node : client.nodes()) {
      if (node.endpoint == nodes_[index].endpoint()) return node.id;
    }
    return kAnyNode;
  }
  NodeProcess& with_id(const Client& client, NodeId wanted) {
    size_t index = 0;
    while (index < size() && id(client, index) != wanted) ++index;
    return nodes_.at(index);
  }

 private:
  std::deque<NodeProcess> nodes_;
};

inline bool has_sessions(const Client& client, size_t count) {
  return holds_within(seconds(30), [&] {
    const std::vector<NodeInfo> nodes = client.nodes();
    const auto up = std::count_if(nodes.begin(), nodes.end(), [](auto& node) { return node.up; });
    return static_cast<size_t>(up) >= count;
  });
}

/// Waits until it has sessions with `sessions` nodes.
inline std::unique_ptr<ChatEngine> chat_engine(const ClientConfig& config, size_t sessions) {
  StatusOr<std::unique_ptr<ChatEngine>> engine = ChatEngine::open(config);
  EXPECT_TRUE(engine.ok()) << engine.status().to_string();
  EXPECT_TRUE(has_sessions((*engine)->client(), sessions));
  return *std::move(engine);
}

/// How many of the conversation's blocks the node has, those of all ranks together.
inline size_t blocks_on(ChatEngine* engine, NodeId node, const Chat& chat) {
  size_t blocks = 0;
  for (uint32_t rank = 0; rank < ChatEngine::kRanks; ++rank) {
    const auto found = NodeCalls(Submitter::of(&engine->client()))
                           .lookup(node, engine->ns(), engine->keys_of(chat, rank));
    if (!found.ok()) continue;
    blocks += static_cast<size_t>(std::count_if(found->begin(), found->end(), held_by_node));
  }
  return blocks;
}

/// The nodes that have all blocks of the conversation.
inline std::set<NodeId> holders_of(ChatEngine* engine, const Chat& chat) {
  const size_t all = size_t{ChatEngine::kRanks} * (ChatEngine::kSystemBlocks + chat.blocks);
  std::set<NodeId> holders;
  for (const NodeInfo& node : engine->client().nodes()) {
    if (node.up && blocks_on(engine, node.id, chat) == all) holders.insert(node.id);
  }
  return holders;
}

/// Serves one request of each conversation, and waits until its home has all of it. Returns the
/// homes.
inline std::vector<NodeId> store_chats(ChatEngine* engine, const std::vector<Chat>& chats) {
  std::vector<NodeId> homes;
  for (const Chat& chat : chats) {
    const ServedChat served = engine->serve(chat);
    EXPECT_TRUE(served.status.ok()) << served.status.to_string();
    homes.push_back(served.place.home);
  }
  const auto is_whole = [&](size_t i) {
    return blocks_on(engine, homes[i], chats[i]) * ChatEngine::kBlockTokens ==
           ChatEngine::kRanks * ChatEngine::tokens_of(chats[i]);
  };
  size_t whole = 0;
  EXPECT_TRUE(holds_within(seconds(20),
                           [&] {
                             while (whole < chats.size() && is_whole(whole)) ++whole;
                             return whole == chats.size();
                           }))
      << "the home of conversation " << whole << " lacks blocks";
  return homes;
}

/// Conversations of several lengths.
inline std::vector<Chat> some_chats(uint32_t count) {
  std::vector<Chat> chats(count);
  for (uint32_t id = 0; id < count; ++id) chats[id] = {id, 10 + id % 11};
  return chats;
}

/// Loads the conversation and compares its bytes. Returns the tokens of the hit.
inline uint64_t loaded_tokens(ChatEngine* engine, const Chat& chat) {
  ServedChat served = engine->look_up(chat);
  engine->load(chat, &served);
  EXPECT_EQ(served.wrong_bytes, 0u);
  return served.hit_tokens;
}
}  // namespace terrace::e2e
