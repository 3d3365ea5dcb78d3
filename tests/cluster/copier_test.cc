// Goal: a copy is the same object on another node, whatever its size and kind, and a copier ends
// when it is told to. Method: two real nodes. The tests compare bytes and descriptions.
#include "client/copies/copier.h"

#include <csignal>
#include <fstream>
#include <thread>

#include "client/copies/background_copier.h"
#include "tests/cluster/small_nodes.h"

namespace terrace::e2e {
namespace {

class Copies : public ::testing::Test {
 protected:
  void start(const Fingerprint& fingerprint = TestClient::raw_fingerprint()) {
    nodes_.add(2 - nodes_.size());
    client_ = std::make_unique<TestClient>(nodes_.config(), 4 * kMiB, fingerprint);
    ASSERT_TRUE(has_sessions(sdk(), 2));
    from_ = nodes_.id(sdk(), 0);
    to_ = nodes_.id(sdk(), 1);
    copier_ = *Copier::create(Submitter::of(&sdk()), 256 * kKiB);
  }
  Client& sdk() { return client_->sdk(); }
  Completion wait(const StatusOr<OpId>& op) { return *sdk().wait(*op, seconds(30)); }

  /// Stores `item` under the name, on the source unless the options name a node.
  ChunkKey store(const std::string& name, const std::vector<SectionSpec>& sections,
                 PutItem item = {}, PutOptions options = {}) {
    const std::vector<std::byte> bytes = TestClient::content(name, total_bytes(sections));
    std::copy(bytes.begin(), bytes.end(), client_->memory().begin());
    const Fragment whole{0, client_->region(), 0, bytes.size()};
    item.key = client_->key(name);
    item.raw_key = name;
    item.sections = sections;
    item.fragments = {&whole, 1};
    if (options.node == kAnyNode) options.node = from_;
    EXPECT_TRUE(holds_within(seconds(10), [&] {
      return wait(sdk().put(client_->ns(), {&item, 1}, options)).status.ok();
    }));
    return item.key;
  }
  static std::vector<SectionSpec> one_section(uint64_t bytes) {
    return {{SectionKind::raw, Codec::identity, 0, bytes}};
  }

  bool target_has(const std::string& name, uint64_t bytes, uint32_t layer_input_bytes = 0) {
    std::fill_n(client_->memory().begin(), bytes, std::byte{0});
    const Fragment whole{0, client_->region(), 0, bytes};
    const FetchItem item{client_->key(name), {&whole, 1}};
    FetchOptions options;
    options.node = to_;
    options.layer_input_bytes = layer_input_bytes;
    if (!wait(sdk().fetch(client_->ns(), {&item, 1}, options)).status.ok()) return false;
    const std::vector<std::byte> wanted = TestClient::content(name, bytes);
    return std::equal(wanted.begin(), wanted.end(), client_->memory().begin());
  }
  ObjectDescription on_target(const ChunkKey& key) {
    return NodeCalls(Submitter::of(&sdk())).describe(to_, client_->ns(), {&key, 1})->front();
  }
  CopyJob job(std::vector<ChunkKey> keys, bool keeps_source = true) const {
    return {client_->ns(), std::move(keys), from_, to_, keeps_source};
  }
  void add_node_with_nvme() {
    const std::string data = directory_.path() + "/" + std::to_string(nodes_.size());
    nodes_.add(1, {"--data-directory", data, "--nvme-bytes", "64MiB"});
  }

  ScratchDirectory directory_;
  SmallNodes nodes_;
  std::unique_ptr<TestClient> client_;
  std::unique_ptr<Copier> copier_;
  NodeId from_{}, to_{};
};

TEST_F(Copies, AReplicaKeepsAllButThePinAndAHandOverAddsPinAndDurability) {
  add_node_with_nvme();
  add_node_with_nvme();
  start();
  const std::vector<SectionSpec> sections = {{SectionKind::auxiliary, Codec::identity, 3, 70'001},
                                             {SectionKind::raw, Codec::identity, 1, 5}};
  PutItem item;
  item.recompute_us = 4096;
  item.importance = 0.5;
  item.retention = {RetentionPriority::high, seconds(1000), true, "system", 7, "session-1"};
  item.parent = store("parent", one_section(10));
  PutOptions durable;
  durable.durability = Durability::nvme;
  const ChunkKey key = store("child", sections, item, durable);
  const std::vector<ChunkKey> keys = {*item.parent, key, client_->key("absent")};

  const CopyResult replica = copier_->copy(job(keys));
  EXPECT_TRUE(replica.status.ok()) << replica.status.to_string();
  EXPECT_EQ(replica.copied, 2u);
  EXPECT_EQ(replica.bytes, 70'016u);
  EXPECT_FALSE(on_target(key).retention.pin);
  EXPECT_EQ(copier_->copy(job(keys)).present, 2u);

  EXPECT_TRUE(copier_->copy(job(keys, false)).status.ok());
  EXPECT_TRUE(target_has("child", 70'006));
  ObjectDescription copy = on_target(key);
  EXPECT_EQ(copy.sections, sections);
  EXPECT_EQ(copy.raw_key, "child");
  EXPECT_EQ(copy.recompute_us, item.recompute_us);
  EXPECT_NEAR(copy.importance, 0.5, 0.01);
  EXPECT_EQ(copy.parent, item.parent);
  EXPECT_EQ(copy.durability, Durability::nvme);
  EXPECT_NEAR(static_cast<double>(copy.retention.ttl.count()), 950, 52);
  copy.retention.ttl = item.retention.ttl;
  EXPECT_EQ(copy.retention, item.retention);
}

TEST_F(Copies, AHandOverTakesObjectsOfAnySizeToANodeWithoutNvme) {
  add_node_with_nvme();
  start();
  PutOptions durable;
  durable.durability = Durability::nvme;
  // Small ones for several pages and both halves of the buffer, between larger ones.
  std::vector<uint64_t> sizes(150, 9000);
  sizes[20] = 200 * kKiB;
  sizes[21] = 2 * kMiB;
  sizes[22] = 200 * kKiB;
  std::vector<ChunkKey> keys(sizes.size());
  for (size_t i = 0; i < sizes.size(); ++i) {
    keys[i] = store(std::to_string(i), one_section(sizes[i]), {}, i == 21 ? durable : PutOptions());
  }
  const CopyResult replicas = copier_->copy(job(keys));
  EXPECT_EQ(replicas.failed_keys, std::vector{keys[21]});
  EXPECT_EQ(replicas.status.code(), StatusCode::kResourceExhausted);
  const CopyResult rest =
      (*Copier::create(Submitter::of(&sdk()), 256 * kKiB, true))->copy(job(keys, false));
  EXPECT_TRUE(rest.status.ok()) << rest.status.to_string();
  EXPECT_EQ(rest.copied, 1u);
  for (size_t i = 0; i < sizes.size(); ++i)
    EXPECT_TRUE(target_has(std::to_string(i), sizes[i])) << i;
}

TEST_F(Copies, ChunksAndLayerInputsGoInOneJob) {
  Fingerprint model;
  model.model_id = "two-layers";
  model.geometry.tokens_per_chunk = 16;
  model.geometry.layers.assign(2, {2, 16, Dtype::bf16, Attention::mha, 0, -1, 0});
  start(model);
  const std::vector<SectionSpec> chunk = sections_of(model.geometry, 16);
  PutOptions inputs;
  inputs.layer_input_bytes = 300;  // so that they are larger than a chunk
  const CopyResult result = copier_->copy(job(
      {store("chunk", chunk), store("inputs", layer_input_sections(chunk, 16 * 300), {}, inputs)}));
  EXPECT_TRUE(result.status.ok()) << result.status.to_string();
  EXPECT_TRUE(target_has("chunk", total_bytes(chunk)));
  EXPECT_TRUE(target_has("inputs", 2 * 16 * 300, 300));
}

TEST_F(Copies, ACopyDoesNotBringAnErasedObjectBack) {
  start();
  OpOptions on_source, on_other;
  on_source.node = from_;
  on_other.node = to_;
  std::vector<ChunkKey> keys(60);
  for (size_t i = 0; i < keys.size(); ++i)
    keys[i] = store(std::to_string(i), one_section(100 * kKiB));
  std::thread copying([&] { EXPECT_TRUE(copier_->copy(job(keys)).status.ok()); });
  // Each object is a batch. Its erase follows the copy of the one before, so it meets its own.
  for (size_t i = 1; i < keys.size(); i += 2) {
    for (int tries = 0; tries < 1000 && on_target(keys[i - 1]).sections.empty();) ++tries;
    (void)wait(sdk().erase(client_->ns(), {&keys[i], 1}, on_source));
    (void)wait(sdk().erase(client_->ns(), {&keys[i], 1}, on_other));
  }
  copying.join();
  for (size_t i = 0; i < keys.size(); ++i) {
    EXPECT_EQ(target_has(std::to_string(i), 100 * kKiB), i % 2 == 0) << i;
  }
}

TEST_F(Copies, TheBackgroundCopierClosesBeforeTheDeadlineOfAFrozenNode) {
  start();
  ClientCounters counters;
  BackgroundCopier background(Submitter::of(&sdk()), kMiB, &counters);
  background.add(job({store("first", one_section(1000))}));
  EXPECT_TRUE(holds_within(seconds(10), [&] { return counters.bytes_copied.get() == 1000; }));
  const ChunkKey second = store("second", one_section(1000));
  nodes_[1].signal(SIGSTOP);
  const ClientStatistics before = sdk().statistics();
  background.add(job({second}));
  EXPECT_TRUE(
      holds_within(seconds(10), [&] { return sdk().statistics().operations > before.operations; }));
  background.close();
  EXPECT_EQ(sdk().statistics().expired, before.expired);
  EXPECT_EQ(counters.bytes_copied.get(), 1000u);
}

TEST(PositionOfCopy, CountsOnlyWithATokenForAnyTenant) {
  const ScratchDirectory scratch;
  const std::string file = scratch.path() + "/node.toml";
  std::ofstream(file) << "[[token]]\ntenant = 'chat'\nsha256 = '" << sha256("own").hex()
                      << "'\n[[token]]\ntenant = 'ops'\nany_tenant = true\nsha256 = '"
                      << sha256("any").hex() << "'\n";
  const NodeProcess node({"--dev=false", "--config", file, "--dram-bytes", "8MiB"});
  const PromptPosition position{UnitKind::run, 7};
  const auto stored_with = [&](const std::string& token) {
    ClientConfig config = TestClient::config(node.endpoint());
    config.tenant = "chat";
    config.token = token;
    TestClient client(config, kMiB);
    Client& sdk = client.sdk();
    const std::vector<SectionSpec> sections = {{SectionKind::raw, Codec::identity, 0, kKiB}};
    const Fragment whole{0, client.region(), 0, kKiB};
    PutItem item{client.key("copy with " + token), sections, {&whole, 1}};
    item.stored_position = position;
    EXPECT_TRUE(sdk.wait(*sdk.put(client.ns(), {&item, 1}, {}), seconds(30))->status.ok());
    const StatusOr<OpId> described = sdk.describe(client.ns(), {&item.key, 1}, {});
    return sdk.wait(*described, seconds(30))->descriptions.at(0).position;
  };
  EXPECT_EQ(stored_with("any"), position);
  EXPECT_FALSE(stored_with("own").known());
}
}  // namespace
}  // namespace terrace::e2e
