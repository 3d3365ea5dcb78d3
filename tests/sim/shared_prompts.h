// Prompts for the nodes of shared_nodes.h: chains of units, with one object for each shard.
#pragma once
#include <list>
#include <string>
#include <vector>

#include "storage/maintenance/purger.h"
#include "tests/sim/shared_nodes.h"

namespace terrace::testing {

struct TestPrompt {
  static constexpr uint64_t kShards = 2;
  uint64_t number = 1;
  uint64_t units = 4;
  uint64_t object_bytes = 10'000;
  std::string session{};

  size_t size() const { return units * kShards; }
  /// Unit after unit.
  TestObject object(size_t index) const { return TestObject(number << 20 | index, {object_bytes}); }
  PutSpec spec(const StoreDriver& driver, size_t index, Durability durability) const {
    PutSpec out = driver.spec_of(object(index), durability);
    const uint64_t unit = (number << 20) + index / kShards;
    out.position = {UnitKind::run, unit, index < kShards ? 0 : unit - 1};
    out.retention.session = session;
    return out;
  }
};

class SharedPromptsTest : public SharedNodesTest {
 protected:
  /// A node whose first namespace belongs to the tenant "t".
  TestNode& member() {
    TestNode& made = node();
    made.store->purger().guard().hears_all_purges();
    made.store->purger().guard().set_owner(NamespaceId{1}, {"t", "model"});
    return made;
  }
  void close(TestNode& node) {
    EXPECT_TRUE(node.driver->close().ok());
    std::erase_if(nodes_, [&node](const auto& each) { return each.get() == &node; });
  }
  /// Commits all objects in one turn, the last one first. Returns the first error.
  static Status save(TestNode& node, const TestPrompt& prompt, Durability durability) {
    std::vector<ChunkWriter> writers(prompt.size());
    std::vector<Waiting> committed(prompt.size());
    for (size_t i = 0; i < prompt.size(); ++i) {
      Waiting opened;
      const PutSpec spec = prompt.spec(*node.driver, i, durability);
      TERRACE_RETURN_IF_ERROR(node.store->open_writer(spec, &writers[i], &opened));
      TERRACE_RETURN_IF_ERROR(node.driver->wait(&opened));
      TERRACE_RETURN_IF_ERROR(node.driver->fill(&writers[i], prompt.object(i)));
    }
    for (size_t i = prompt.size(); i-- > 0;) {
      EXPECT_TRUE(node.store->commit(&writers[i], &committed[i]).ok());
    }
    Status first_error;
    for (Waiting& each : committed) first_error.update(node.driver->wait(&each));
    return first_error;
  }
  /// How many of the objects the node reports in the shared tier.
  static size_t listed(TestNode& node, const TestPrompt& prompt) {
    size_t count = 0;
    for (size_t i = 0; i < prompt.size(); ++i) {
      const auto info = node.store->find(node.driver->ns, prompt.object(i).key);
      count += info && (info->tiers & mask_of(Tier::shared)) != 0 ? 1 : 0;
    }
    return count;
  }
  /// How many of the objects the node serves. A wrong byte fails the test.
  static size_t served(TestNode& node, const TestPrompt& prompt) {
    size_t count = 0;
    for (size_t i = 0; i < prompt.size(); ++i) {
      const Status read = node.driver->get(prompt.object(i));
      EXPECT_NE(read.code(), StatusCode::kInternal) << read.to_string();
      count += read.ok() ? 1 : 0;
    }
    return count;
  }
  /// False after 20 s.
  bool soon(const std::function<bool()>& holds) {
    const Nanos until = clock_.now() + seconds(20);
    while (!holds() && clock_.now() < until) loop_->turn(milliseconds(1));
    return holds();
  }
  bool lists_whole(TestNode& node, const TestPrompt& prompt) {
    return soon([&] { return listed(node, prompt) == prompt.size(); });
  }
  static PurgeStage stage_of(TestNode& node, const Purge& purge) {
    return node.store->purger().progress(purge).value_or(PurgeProgress()).stage;
  }
};
}  // namespace terrace::testing
