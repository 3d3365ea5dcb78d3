// Goal: a client with RDMA uses shared memory for its host's node, and the GPU's memory only over
// ports that reach it. Method: simulated cards in a made-up PCI tree, real nodes, and the stand-in
// driver, whose guard ends the process if a CPU touches the device's memory.
#include <filesystem>
#include <fstream>
#include <future>
#include <optional>
#include <thread>

#include "server/node/node.h"
#include "tests/cuda/stand_in_fixture.h"
#include "tests/rdma/simulated_cards.h"

namespace terrace::e2e {
namespace {

namespace cards = simulated_cards;
namespace fs = std::filesystem;

/// A node on cards 2 and 3. It runs in this process, because the cards do.
class NodeOnCards {
 public:
  explicit NodeOnCards(const char* shm) {
    const std::vector<const char*> words = {"terraced",
                                            "--dev",
                                            "--control-port=0",
                                            "--data-port=0",
                                            "--metrics=false",
                                            "--dram-bytes=64MiB",
                                            "--rdma",
                                            "--rdma-devices=card2,card3",
                                            "--log-level=error",
                                            "--shm",
                                            shm};
    thread_ = std::thread([&] {
      std::string help;
      const auto node =
          *Node::start(*parse_command_line(static_cast<int>(words.size()), words.data(), &help));
      node_ = node.get();
      started_.set_value();
      node->run();
      stopped_.get_future().wait();
    });
    started_.get_future().wait();
  }
  ~NodeOnCards() {
    node_->stop();
    stopped_.set_value();
    thread_.join();
  }
  std::string endpoint() const { return "127.0.0.1:" + std::to_string(node_->control_port()); }

 private:
  Node* node_ = nullptr;
  std::promise<void> started_, stopped_;
  std::thread thread_;
};

class SimulatedHostTest : public StandInTest {
 protected:
  static constexpr char kSwitch[] = "pci0000:10/0000:10:01.0/0000:11:00.0";

  void SetUp() override {
    StandInTest::SetUp();
    stand_in_set("guard=1");
    cards::install(4);
    ASSERT_EQ(::setenv("SYSFS_PATH", sysfs_.path().c_str(), 1), 0);
    link("bus/pci/devices/0000:1b:00.0", std::string(kSwitch) + "/0000:12:00.0/0000:1b:00.0");
    remote_.emplace("false");
    config_ = cuda_config(own_, DataPath::rdma);
    config_.endpoints = {remote_->endpoint()};
    config_.rdma_devices = "=card0,card1";
    config_.node_patience = std::chrono::seconds(10);
    config_.copy_buffer_bytes = 0;
  }
  void link(const std::string& name, const std::string& place) const {
    const fs::path root = sysfs_.path();
    fs::create_directories(root / place);
    fs::create_directories((root / name).parent_path());
    fs::create_directory_symlink(root / place, root / name);
  }
  void plug(const std::string& card, const std::string& below) const {
    link("class/infiniband/" + card + "/device", below + "/" + card);
    const fs::path port = fs::path(sysfs_.path()) / "class/infiniband" / card / "ports/1";
    fs::create_directories(port);
    std::ofstream(port / "state") << "4: ACTIVE\n";
  }
  void open() {
    pool_.emplace(config_, BlockPool::Shape{});
    ASSERT_TRUE(holds_within(std::chrono::seconds(60), [&] {
      return std::ranges::all_of(pool_->sdk().nodes(), &NodeInfo::up);
    }));
  }
  void TearDown() override {
    pool_.reset();
    StandInTest::TearDown();
  }
  ClientStatistics statistics() { return pool_->sdk().statistics(); }
  uint64_t bytes() const { return chunks_.size() * pool_->chunk_bytes(); }
  NodeInfo node_over(DataPath path) {
    for (const NodeInfo& node : pool_->sdk().nodes()) {
      if (node.data_path == path) return node;
    }
    ADD_FAILURE() << "no session has this data path";
    return {};
  }
  /// These return the bytes that passed the ring in the device's memory.
  uint64_t save(NodeId home = kAnyNode) {
    chunks_ = ids_from(chunks_.back() + 1, chunks_.size());
    for (uint32_t i = 0; i < chunks_.size(); ++i) pool_->compute(chunks_[i], i);
    return transfer(&Client::save_blocks, {.home = home});
  }
  uint64_t load(const PromptPlace& place = {}) {
    for (uint32_t i = 0; i < chunks_.size(); ++i) pool_->compute(9999, i);
    const uint64_t direct = transfer(&Client::load_blocks, place);
    EXPECT_EQ(pool_->count_held(chunks_, 0), chunks_.size());
    return direct;
  }
  uint64_t transfer(decltype(&Client::load_blocks) call, const PromptPlace& place) {
    const auto direct = [] {
      return cards::counts(0).dmabuf_bytes + cards::counts(1).dmabuf_bytes;
    };
    const uint64_t before = direct();
    const std::vector<ChunkKey> keys = pool_->keys(chunks_);
    const std::vector<uint32_t> blocks = ids_from(0, keys.size());
    BlockBatch batch = pool_->batch(keys, blocks);
    batch.place = place;
    const Status status = pool_->end(*(pool_->sdk().*call)({&batch, 1}, {})).status;
    EXPECT_TRUE(status.ok()) << status.to_string();
    return direct() - before;
  }
  bool has_paths(uint64_t up) {
    return holds_within(std::chrono::seconds(60), [&] { return statistics().rdma_paths_up == up; });
  }

  const ScratchDirectory sysfs_;
  NodeProcess own_{{"--dram-bytes", "64MiB"}};
  std::optional<NodeOnCards> remote_;
  ClientConfig config_;
  std::optional<BlockPool> pool_;
  std::vector<uint32_t> chunks_ = ids_from(0, 16);
};

TEST_F(SimulatedHostTest, the_hosts_node_gets_new_prompts_and_serves_views) {
  config_.endpoints.push_back(own_.endpoint());
  open();
  EXPECT_EQ(node_over(DataPath::shm).endpoint, own_.endpoint());
  for (int prompt = 0; prompt < 8; ++prompt) EXPECT_EQ(save() + load(), 0u);
  pool_->load_until_pinned(chunks_);
  EXPECT_EQ(cards::counts(2).bytes + cards::counts(3).bytes, 0u);
  EXPECT_EQ(save(node_over(DataPath::rdma).id), bytes());
  EXPECT_EQ(load(), bytes());
  EXPECT_EQ(statistics().device_fallbacks, 0u);
}

TEST_F(SimulatedHostTest, an_option_keeps_rdma_for_the_hosts_node) {
  remote_.emplace("true");
  config_.endpoints = {remote_->endpoint()};
  config_.gpu_direct = false;
  open();
  EXPECT_EQ(pool_->sdk().nodes()[0].data_path, DataPath::shm);
  config_.transport_options = "rdma_on_own_host=true";
  open();
  EXPECT_EQ(pool_->sdk().nodes()[0].data_path, DataPath::rdma);
}

TEST_F(SimulatedHostTest, a_rank_opens_although_its_rail_drops_packets) {
  config_.rdma_devices = "card0";
  cards::set(2, {.drops_packets = true});
  open();
  EXPECT_EQ(statistics().rdma_paths_skipped, 1u);
  EXPECT_EQ(save(), bytes());
  EXPECT_EQ(cards::counts(3).bytes, bytes());
}

TEST_F(SimulatedHostTest, a_transfer_that_moves_to_the_hosts_node_leaves_the_devices_ring) {
  config_.endpoints.push_back(own_.endpoint());
  config_.rdma_devices = "card0";
  open();
  const NodeId remote = node_over(DataPath::rdma).id;
  save();
  EXPECT_EQ(load({.home = remote, .holders = {remote}}), 0u) << "the place is out of date";
  EXPECT_EQ(statistics().bytes_from_views, 0u);
  cards::set(0, {.down_after_bytes = 1});
  EXPECT_GT(save(remote), 0u);
  EXPECT_EQ(load(), 0u);
}

TEST_F(SimulatedHostTest, transfers_go_on_through_the_host_when_the_only_near_port_fails) {
  plug("card0", kSwitch);
  plug("card1", "pci0000:80");
  config_.rdma_devices = "card0,card1";
  config_.transport_options = "rdma_path_retry_interval_ms=100";
  open();
  EXPECT_TRUE(has_only_fallback(pool_->sdk(), "port card1 is too far"));
  chunks_ = ids_from(0, 48);
  for (const bool loads : {true, false}) {
    ASSERT_TRUE(has_paths(2));
    save();
    EXPECT_EQ(load(), bytes());
    cards::set(0, {.down_after_bytes = 1});
    const uint64_t direct = loads ? load() : save();
    EXPECT_TRUE(direct > 0 && direct < bytes()) << direct;
    const uint64_t failed = statistics().failed;
    EXPECT_EQ(load(), 0u);
    EXPECT_EQ(statistics().failed, failed) << "it did not try the device's ring first";
    cards::set(0, {});
  }
  EXPECT_EQ(cards::counts(1).dmabuf_bytes, 0u);
  EXPECT_EQ(statistics().reconnects, 0u);
}

TEST_F(SimulatedHostTest, a_spare_accesses_the_device_only_if_it_is_near_and_passes_its_test) {
  plug("card0", kSwitch);
  plug("card1", "pci0000:10/0000:10:02.0");
  for (const auto& [near, broken] : {std::pair(false, false), {true, true}, {true, false}}) {
    cards::set(0, {});
    cards::set(1, {.misses_dmabufs = broken});
    config_.transport_options = near ? "rdma_gpu_distance_max=1" : "";
    open();
    EXPECT_EQ(statistics().device_fallbacks, broken ? 1u : 0u);
    EXPECT_EQ(has_only_fallback(pool_->sdk(), "card1 with a dmabuf: the self-test found"), broken);
    EXPECT_EQ(save(), bytes());
    cards::set(0, {.down = true});
    ASSERT_TRUE(
        holds_within(std::chrono::seconds(60), [&] { return statistics().reconnects == 1; }));
    EXPECT_EQ(load(), near && !broken ? bytes() : 0);
    EXPECT_EQ(statistics().rdma_spare_paths, 1u);
    pool_.reset();
  }
}
}  // namespace
}  // namespace terrace::e2e
