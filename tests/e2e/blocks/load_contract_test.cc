// Goal: every encoding loads from every source, in every order, for one group or several, on every
// device. The bytes are right, no combination becomes another, and a fault costs only the chunks
// that it hits. Method: a real node. The oracle is the saved KV, and for hot parts the scalar codec
// on single planes. A fault happens inside the first launch that writes to a block.
#include <set>
#include <thread>
#include <tuple>

#include "client/coded/chunk_objects.h"
#include "client/planned_blocks.h"
#include "tests/e2e/blocks/block_pool.h"
#include "tests/e2e/blocks/watched_device.h"

namespace terrace::e2e::load_contract {
namespace {

enum class Encoding : uint8_t { plain, exact, hot };
enum class Source : uint8_t { view, hbm, ring };
enum class Order : uint8_t { whole, by_layer, planned };
using Way = std::tuple<Encoding, Source, Order, size_t /*groups*/, bool /*like a GPU*/>;

constexpr uint32_t kChunks = 32, kTokens = 16, kWholeChunk = 5, kLast = kChunks - 1;
constexpr uint32_t kRunChunks = 2, kRunsBegin = 12, kRunsEnd = 24;  // the others are single
constexpr uint64_t kPlaneBytes = 4096;
constexpr auto kPatience = std::chrono::seconds(60);

/// The KV of one group, as [layer][K and V][chunk].
struct Kv {
  Kv(uint16_t its_layers, uint64_t seed)
      : layers(its_layers), saved(kPlaneBytes * 2 * layers * kChunks) {
    Prng(seed).fill(saved);
    hot = saved;
    for (uint64_t at = 0; at < saved.size(); at += kPlaneBytes) {
      if (at / kPlaneBytes % kChunks == kWholeChunk) continue;  // random bits do not shrink
      for (uint64_t i = 1; i < kPlaneBytes; i += 2) saved[at + i] = std::byte{0x3f};
      const bool keys = at / kPlaneBytes / kChunks % 2 == 0;
      const SplitPlane plane{kTokens, 2, 64, 128, 64, 1, static_cast<uint8_t>(keys ? 6 : 4), keys};
      std::vector<std::byte> part(hot_bytes_of(plane, nullptr)), cold(cold_bytes_max(plane));
      encode_plane(plane, &saved[at], nullptr, part.data(), cold.data(), InstructionSet::scalar);
      DecodeJob job{plane, &hot[at], part.data()};
      decode_planes({&job, 1}, InstructionSet::scalar);
    }
  }
  uint16_t layers;
  std::vector<std::byte> saved, hot;
};

struct Group {
  const Kv* kv;
  std::vector<std::byte> memory = kv->saved;
  std::vector<DeviceSegment> pool{};
  std::vector<ChunkKey> keys{};
  std::vector<ChunkRun> runs{};
};

class LoadContractTest : public ::testing::TestWithParam<Way> {
 protected:
  void SetUp() override {
    static const std::array all_kv = {Kv(4, 1), Kv(2, 2)};
    writer_ = *Client::open(config(late_device(0), DataPath::shm));
    const auto watched = std::make_shared<WatchedDevice>(like_gpu_ ? device_ : *open_device("cpu"),
                                                         [this](const auto& to) { launched(to); });
    engine_ =
        *Client::open(config(watched, source_ == Source::ring ? DataPath::tcp : DataPath::shm));
    groups_.reserve(all_kv.size());
    for (const Kv& kv : std::span(all_kv).first(std::get<3>(GetParam()))) add_group(kv);
    engine_->report_compute(uint64_t{kChunks} * kTokens, std::chrono::hours(1));  // so it loads all
    const PromptPart part{batches_[0].ns, batches_[0].keys};
    PromptOptions options;
    options.form = batches_[0].form;
    found_ = end(engine_.get(), engine_->lookup_prompt({&part, 1}, options)).keys;
  }
  void TearDown() override {
    engine_.reset();
    EXPECT_EQ(device_->counts().uses_after_free, 0u);
    EXPECT_EQ(device_->counts().engine_synchronizations, 0u);
  }

  /// Returns the chunks that did not arrive. Compares the bytes of the others.
  std::set<uint32_t> load(std::function<void()> fault = {}) {
    fault_ = std::move(fault);
    before_ = engine_->statistics();
    read_before_ = device_->counts();
    for (Group& group : groups_) std::memset(group.memory.data(), 0xff, group.memory.size());
    std::set<uint32_t> lost = order_ == Order::planned ? load_by_plan() : load_all();
    for (uint32_t layer = 0; layer < 4; ++layer) expect_layer(layer, lost);
    EXPECT_FALSE(fault_) << "the fault did not happen";
    return lost;
  }

  /// Loads use the ring until the client has pinned the node's slabs.
  void load_until_pinned() {
    EXPECT_TRUE(holds_within(kPatience, [this] {
      EXPECT_EQ(load(), std::set<uint32_t>());
      return !reads_views() ||
             engine_->statistics().bytes_from_views - before_.bytes_from_views == bytes_;
    }));
  }

  /// Of the last load.
  void expect_way() {
    ClientStatistics counted = engine_->statistics();
    for (const auto total :
         {&ClientStatistics::chunks_exact, &ClientStatistics::chunks_hot,
          &ClientStatistics::bytes_from_views, &ClientStatistics::bytes_verified})
      counted.*total -= before_.*total;
    const uint64_t coded = groups_.size() * (kChunks - 1);
    EXPECT_EQ(counted.chunks_exact, encoding_ == Encoding::exact ? coded : 0);
    EXPECT_EQ(counted.chunks_hot, encoding_ == Encoding::hot ? coded : 0);
    EXPECT_EQ(bytes_, stored_bytes_);
    EXPECT_EQ(counted.bytes_from_views, reads_views() ? bytes_ : 0);
    // Beside views, only the heads of parts are fetched.
    EXPECT_TRUE(reads_views() ? counted.bytes_verified < bytes_ / 100
                              : counted.bytes_verified >= bytes_)
        << counted.bytes_verified;
    TestDevice::Counts read = device_->counts();
    read.bytes_from_views -= read_before_.bytes_from_views;
    read.bytes_unregistered -= read_before_.bytes_unregistered;
    EXPECT_EQ(read.bytes_from_views > bytes_ * 9 / 10, like_gpu_ && source_ == Source::view);
    EXPECT_EQ(read.bytes_unregistered > bytes_ * 9 / 10, like_gpu_ && source_ == Source::hbm);
    EXPECT_EQ(layers_in_a_launch_, order_ == Order::by_layer ? 1u : 4u);
    EXPECT_EQ(std::reduce(counted.plans.begin(), counted.plans.end()) -
                  std::reduce(before_.plans.begin(), before_.plans.end()),
              order_ == Order::planned ? 1u : 0u);
  }

  /// Of the last group.
  void erase(uint32_t chunk) {
    const NamespaceId ns = chunk >= kRunsBegin && chunk < kRunsEnd ? written_runs_ : written_;
    EXPECT_TRUE(end(writer_.get(), writer_->erase_chunks(ns, {&groups_.back().keys[chunk], 1}, {}))
                    .status.ok());
  }
  /// Gives the last chunk the cold part of the first one.
  void swap_cold_part() {
    const std::vector<ChunkKey>& keys = groups_.back().keys;
    const ChunkKey from = cold_key(keys[0]), to = cold_key(keys[kLast]);
    Client* const client = writer_.get();
    std::vector<std::byte> part(
        end(client, client->lookup(written_, {&from, 1}, {})).keys[0].bytes);
    const Fragment all{0, *client->register_memory(part), 0, part.size()};
    const SectionSpec section{.bytes = part.size()};
    const FetchItem read{from, {&all, 1}};
    const PutItem write{to, {&section, 1}, {&all, 1}};
    EXPECT_TRUE(end(client, client->fetch(written_, {&read, 1}, {})).status.ok());
    EXPECT_TRUE(end(client, client->erase(written_, {&to, 1}, {})).status.ok());
    EXPECT_TRUE(end(client, client->put(written_, {&write, 1}, {})).status.ok());
    EXPECT_TRUE(client->unregister_memory(all.region).ok());
  }
  /// Flips a bit in the node's DRAM, in the middle of a plane.
  void damage(uint32_t chunk) {
    std::array<std::byte, 64> known{};
    const Fragment range{3000, *writer_->register_memory(known), 0, known.size()};
    const FetchItem read{groups_.back().keys[chunk], {&range, 1}};
    EXPECT_TRUE(end(writer_.get(), writer_->fetch(written_, {&read, 1}, {})).status.ok());
    EXPECT_TRUE(writer_->unregister_memory(range.region).ok());
    EXPECT_TRUE(node_.damage_dram(known));
  }
  bool node_drops_one() const { return comes_to(node_, "quarantined_objects", 1); }
  void kill_node() {
    node_.kill();
    EXPECT_TRUE(holds_within(kPatience, [this] { return !engine_->nodes()[0].up; }));
  }
  /// A CPU cannot read the node's HBM, so it gets views of the copy in DRAM.
  bool reads_views() const { return source_ != Source::ring; }

  const Encoding encoding_ = std::get<0>(GetParam());

 private:
  static Completion end(Client* client, const StatusOr<OpId>& op) {
    return *client->wait(*op, kPatience);
  }
  std::vector<std::string> node_flags() const {
    if (source_ != Source::hbm) return {"--dram-bytes", "32MiB"};
    return {"--dram-bytes", "32MiB", "--hbm-bytes",  "64MiB",
            "--hbm-device", "host",  "--hbm-tenant", "default"};
  }
  /// Both rings are smaller than the KV of one group.
  ClientConfig config(std::shared_ptr<EngineDevice> device, DataPath path) const {
    ClientConfig made = blocks_config(node_, std::move(device), path, 128 * kKiB);
    made.save_ring_bytes = 384 * kKiB;
    return made;
  }
  NamespaceId open(Client* client, const Kv& kv) const {
    Fingerprint model;
    model.model_id = std::to_string(kv.layers);
    model.geometry.tokens_per_chunk = kTokens;
    model.geometry.layers.assign(kv.layers, {2, 64});
    return encoding_ == Encoding::plain ? *client->open_namespace(model.model_id, model)
                                        : *client->open_coded_namespace(model.model_id, model);
  }

  void add_group(const Kv& kv) {
    Group& group = groups_.emplace_back(Group{&kv});
    for (uint16_t layer = 0; layer < kv.layers; ++layer) {
      for (const SectionKind kind : {SectionKind::k_plane, SectionKind::v_plane}) {
        group.pool.push_back({&group.memory[group.pool.size() * kChunks * kPlaneBytes], kPlaneBytes,
                              kPlaneBytes, kChunks, layer, kind});
      }
    }
    written_ = open(writer_.get(), kv);
    group.keys = *writer_->prefix_keys(written_, ids_from(0, size_t{kChunks} * kTokens));
    BlockBatch batch{written_, group.pool, group.keys, ids_};
    batch.form = encoding_ == Encoding::hot ? KvForm::hot : KvForm::exact;
    for (uint32_t first = kRunsBegin; first < kRunsEnd; first += kRunChunks)
      group.runs.push_back({group.keys[first + kRunChunks - 1], first});
    batch.runs = group.runs;
    batches_.push_back(batch);
    batches_.back().ns = open(engine_.get(), kv);
    written_runs_ = *writer_->open_runs(written_, kRunChunks);
    ASSERT_TRUE(engine_->open_runs(batches_.back().ns, kRunChunks).ok());
    // With scores, the planes of each hot part lie elsewhere.
    std::vector<float> scores(size_t{kChunks} * 2 * kv.layers);
    std::ranges::generate(
        scores, [random = Prng(3)]() mutable { return static_cast<float>(random.unit()); });
    if (encoding_ == Encoding::exact) batch.scores = {scores, 2u * kv.layers, 1};
    ASSERT_TRUE(
        end(writer_.get(), writer_->save_blocks({&batch, 1}, {.in_parts = true})).status.ok());
    const auto objects = objects_of_chunks(group.keys, encoding_ == Encoding::exact);
    for (const NamespaceId ns : {written_, written_runs_}) {
      for (const KeyInfo& info : end(writer_.get(), writer_->lookup(ns, objects, {})).keys)
        stored_bytes_ += info.bytes;
      if (source_ == Source::hbm) bring_to_hbm(ns, objects);
    }
  }
  void bring_to_hbm(NamespaceId ns, const std::vector<ChunkKey>& objects) {
    const auto waits = [](const KeyInfo& info) {
      return info.code == StatusCode::kOk && (info.tiers & mask_of(Tier::hbm)) == 0;
    };
    ASSERT_TRUE(holds_within(kPatience, [&] {
      for (int round = 0; round < 16; ++round) {  // a node copies a few objects at a time
        writer_->touch(ns, objects);
        if (std::ranges::none_of(end(writer_.get(), writer_->lookup(ns, objects, {})).keys, waits))
          return true;
      }
      return false;
    }));
  }

  /// On the client's thread.
  void launched(const std::vector<const std::byte*>& destinations) {
    std::set<uint64_t> layers;
    for (const Group& group : groups_) {
      for (const std::byte* const to : destinations) {
        const uint64_t at =
            reinterpret_cast<uintptr_t>(to) - reinterpret_cast<uintptr_t>(group.memory.data());
        if (at < group.memory.size()) layers.insert(at / (kPlaneBytes * 2 * kChunks));
      }
    }
    layers_in_a_launch_ = std::max(layers_in_a_launch_, layers.size());
    if (!layers.empty() && fault_) std::exchange(fault_, nullptr)();
  }

  void expect_layer(uint32_t layer, const std::set<uint32_t>& lost) const {
    for (const Group& group : groups_) {
      const auto& right = encoding_ == Encoding::hot ? group.kv->hot : group.kv->saved;
      for (uint32_t block = 0; layer < group.kv->layers && block < 2 * kChunks; ++block) {
        const uint64_t at = (layer * 2 * kChunks + block) * kPlaneBytes;
        ASSERT_TRUE(lost.contains(block % kChunks) ||
                    std::memcmp(&group.memory[at], &right[at], kPlaneBytes) == 0)
            << "layer " << layer << ", chunk " << block % kChunks;
      }
    }
  }

  void expect_unchanged(size_t key) const {
    const std::vector unchanged(kPlaneBytes, std::byte{0xff});
    for (const DeviceSegment& plane : groups_[key / kChunks].pool) {
      ASSERT_EQ(
          std::memcmp(plane.address + key % kChunks * kPlaneBytes, unchanged.data(), kPlaneBytes),
          0)
          << "key " << key;
    }
  }

  std::set<uint32_t> load_all() {
    const OpId op = *engine_->load_blocks(batches_, {.by_layer = order_ == Order::by_layer});
    std::set<uint32_t> lost;
    for (uint32_t layer = 0; layer < 4; ++layer) {
      (void)engine_->wait_layer(op, layer, kPatience);  // an error says that keys are lost
      EXPECT_GT(engine_->layers_ready(op), layer);
      const std::vector<uint32_t> keys = *engine_->keys_lost(op);
      for (const uint32_t key : keys) lost.insert(key % kChunks);
      expect_layer(layer, lost);
    }
    const Completion done = end(engine_.get(), op);
    EXPECT_EQ(done.status.ok(), lost.empty()) << done.status.to_string();
    bytes_ = done.bytes;
    for (size_t key = 0; key < done.key_codes.size(); ++key) {
      if (done.key_codes[key] == StatusCode::kNotFound) expect_unchanged(key);
    }
    EXPECT_EQ(std::reduce(done.tier_bytes.begin(), done.tier_bytes.end()), bytes_);
    return lost;
  }

  std::set<uint32_t> load_by_plan() {
    const auto load = *PlannedBlockLoad::start(
        engine_.get(),
        {.blocks = batches_[0], .found = found_, .other_groups = std::span(batches_).subspan(1)});
    std::set<uint32_t> computed;
    for (BlockStep step; step.kind != BlockStep::Kind::done;) {
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
      step = load->poll();
      const uint32_t last = step.kind == BlockStep::Kind::done ? kChunks : step.end;
      for (uint32_t chunk = step.first; chunk < last; ++chunk) computed.insert(chunk);
    }
    bytes_ = load->finish().bytes;
    return computed;
  }

  const Source source_ = std::get<1>(GetParam());
  const Order order_ = std::get<2>(GetParam());
  const bool like_gpu_ = std::get<4>(GetParam());
  const std::vector<uint32_t> ids_ = ids_from(0, kChunks);
  const std::shared_ptr<TestDevice> device_ =
      std::make_shared<TestDevice>(1, std::chrono::microseconds(200));
  NodeProcess node_{node_flags()};
  std::vector<Group> groups_;
  std::vector<BlockBatch> batches_;
  std::vector<KeyInfo> found_;
  std::unique_ptr<Client> writer_, engine_;
  NamespaceId written_{}, written_runs_{};  // the writer's ids of the last group
  ClientStatistics before_;
  TestDevice::Counts read_before_;
  std::function<void()> fault_;
  size_t layers_in_a_launch_ = 0;  // the most
  uint64_t stored_bytes_ = 0, bytes_ = 0;
};

TEST_P(LoadContractTest, takes_its_way_and_loses_only_what_a_fault_hits) {
  load_until_pinned();
  expect_way();

  // A view that the load has already keeps its bytes.
  std::set<uint32_t> lost =
      load([this] { encoding_ == Encoding::exact ? swap_cold_part() : erase(kLast); });
  EXPECT_TRUE(lost == std::set{kLast} || (reads_views() && lost.empty())) << lost.size();

  if (!reads_views()) {  // the client does not verify views
    damage(9);
    EXPECT_EQ(load(), (std::set<uint32_t>{9, kLast}));
    EXPECT_TRUE(node_drops_one()) << "the client has reported it";
  } else {
    erase(9);
  }
  EXPECT_EQ(load(), (std::set<uint32_t>{9, kLast}));

  erase(15);
  EXPECT_EQ(load(), (std::set<uint32_t>{9, 14, 15, kLast})) << "a run is lost as a whole";

  lost = load([this] { kill_node(); });
  EXPECT_GT(lost.size(), reads_views() ? kChunks - 1 : 4);
}

TEST(LoadByLayer, not_found_means_unchanged_while_chunks_come_and_go) {
  const NodeProcess node({"--dram-bytes", "32MiB"});
  const BlockPool::Shape shape{.blocks = kChunks};
  BlockPool other(blocks_config(node, *open_device("cpu"), DataPath::tcp), shape);
  ASSERT_TRUE(other.store(ids_from(1, kLast)));
  // The ring has no room for the second layer before the first launch has ended.
  const auto at_launch = [&other, first = true](const auto&) mutable {
    if (!std::exchange(first, false)) return;
    EXPECT_TRUE(other.store(ids_from(0, 1)));
    const auto erase = other.sdk().erase(other.batch({}, {}).ns, other.keys(ids_from(1, 1)), {});
    EXPECT_TRUE(other.end(*erase).status.ok());
  };
  const auto device = std::make_shared<WatchedDevice>(*open_device("cpu"), at_launch);
  BlockPool pool(blocks_config(node, device, DataPath::tcp, 128 * kKiB), shape);
  pool.compute(999, 0);
  const Completion done = pool.end(pool.load(ids_from(0, kChunks), 0, {.by_layer = true}));
  EXPECT_EQ(done.key_codes[0], StatusCode::kNotFound);
  EXPECT_TRUE(pool.holds(999, 0));
  EXPECT_EQ(done.key_codes[1], StatusCode::kAborted);
  EXPECT_TRUE(pool.holds(1, 1, 1));
  EXPECT_EQ(done.status.code(), StatusCode::kAborted);
}

std::string name_of_way(const ::testing::TestParamInfo<Way>& info) {
  const auto& [encoding, source, order, groups, like_gpu] = info.param;
  const auto name = [](auto value, std::array<std::string, 3> names) {
    return names.at(static_cast<size_t>(value)) + "_";
  };
  return name(encoding, {"plain", "exact", "hot"}) + name(source, {"view", "hbm", "ring"}) +
         name(order, {"whole", "by_layer", "planned"}) + std::to_string(groups) +
         (like_gpu ? "_gpu" : "_cpu");
}

using ::testing::Values;
INSTANTIATE_TEST_SUITE_P(Ways, LoadContractTest,
                         ::testing::Combine(Values(Encoding::plain, Encoding::exact, Encoding::hot),
                                            Values(Source::view, Source::hbm, Source::ring),
                                            Values(Order::whole, Order::by_layer, Order::planned),
                                            Values(size_t{1}, size_t{2}), ::testing::Bool()),
                         name_of_way);
}  // namespace
}  // namespace terrace::e2e::load_contract
