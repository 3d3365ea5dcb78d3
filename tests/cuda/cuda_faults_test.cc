// Goal: whichever call of the driver fails, an operation ends, the GPU does nothing for it after
// its end, and what it calls OK has the right bytes. Method: a real node, and the stand-in driver,
// which fails each call in turn and counts the work that is still pending.
#include <future>
#include <map>
#include <set>
#include <thread>

#include "client/planned_blocks.h"
#include "client/pool/load_meter.h"
#include "kernels/cuda_accelerator.h"
#include "kernels/cuda_driver.h"
#include "tests/cuda/stand_in_fixture.h"

namespace terrace::e2e::cuda_faults {
namespace {

constexpr uint32_t kChunks = 2, kTokens = 16;
constexpr uint16_t kLayers = 2;
constexpr int kAlways = 1 << 30;
constexpr auto kPatience = std::chrono::seconds(60);
constexpr const char* kAllWaits = "cuEventSynchronize+cuStreamSynchronize";
#define TERRACE_NAME(member, symbol, ...) #symbol,
const std::vector<std::string> kFunctions = {TERRACE_CUDA_FUNCTIONS(TERRACE_NAME)
                                                 TERRACE_CUDA_LATER_FUNCTIONS(TERRACE_NAME)};
#undef TERRACE_NAME

/// Returns whether it has succeeded.
using Action = std::function<bool()>;

/// Returns whether the action has met the fault.
bool meets_fault(const std::string& functions, int after, int calls, const Action& action) {
  const std::string fault = "fail=" + functions + ",fail_after=" + std::to_string(after) +
                            ",fail_calls=" + std::to_string(calls);
  SCOPED_TRACE(fault);
  const int64_t before = stand_in_count("failed_calls");
  stand_in_set(fault.c_str());
  const bool succeeded = action();
  stand_in_set("fail=");
  const bool met = stand_in_count("failed_calls") > before;
  EXPECT_TRUE(succeeded || met) << "an earlier fault has left damage";
  return met;
}

/// Fails each call of the action: alone, and with the later calls of its function.
void fail_each_call(const Action& action) {
  std::map<std::string, int64_t> before;
  for (const std::string& name : kFunctions) before[name] = stand_in_count(name.c_str());
  stand_in_set("capture=1");
  const int64_t refused = stand_in_count("failed_calls");
  ASSERT_TRUE(action()) << "while the engine captures a graph";
  ASSERT_EQ(stand_in_count("failed_calls"), refused);
  stand_in_set("capture=0");
  std::vector<std::string> used = {kAllWaits};
  for (const auto& [name, calls] : before) {
    if (stand_in_count(name.c_str()) > calls) used.push_back(name);
  }
  int faults = 0;
  for (const std::string& name : used) {
    // No wait works without these, so their fault must pass.
    const bool vital = name == kAllWaits || name == "cuCtxPushCurrent_v2";
    for (const int calls : {1, vital ? 5 : kAlways}) {
      int after = 0;
      while (meets_fault(name, after, calls, action) && !::testing::Test::HasFailure()) ++after;
      ASSERT_GT(after, 0) << name;
      faults += after;
    }
  }
  ::testing::Test::RecordProperty("faults", faults);
}

enum class Source : uint8_t { ring, view, hbm };
enum class Launch : uint8_t { copy_kernel, decode_kernel, batch };

class CudaFaultsTest : public StandInTest {
 protected:
  void SetUp() override {
    StandInTest::SetUp();
    stand_in_set("lag_ms=0,pin_ms=0");
  }
  void TearDown() override {
    client_.reset();
    stand_in_set("forget");
  }

  /// Starts a node, and stores the chunks in the source.
  void start(Source source = Source::ring, Launch launch = Launch::copy_kernel) {
    source_ = source;
    launch_ = launch;
    if (launch == Launch::batch) stand_in_set("no_kernels=1");
    std::vector<std::string> flags = {"--dram-bytes", "32MiB"};
    if (source == Source::hbm) {
      flags.insert(flags.end(),
                   {"--hbm-bytes", "64MiB", "--hbm-device", "cuda:0", "--hbm-tenant", "default"});
    }
    node_.emplace(flags);
    Prng(1).fill(saved_);
    for (size_t i = 1; i < saved_.size(); i += 2) saved_[i] = std::byte{0x3f};  // so it shrinks
    for (uint16_t layer = 0; layer < kLayers; ++layer) {
      for (const SectionKind kind : {SectionKind::k_plane, SectionKind::v_plane}) {
        pool_.push_back({&memory_[pool_.size() * kChunks * kPlaneBytes], kPlaneBytes, kPlaneBytes,
                         kChunks, layer, kind});
      }
    }
    ASSERT_TRUE(open() && save());
    ASSERT_EQ(client_->statistics().chunks_coded > 0, launch == Launch::decode_kernel);
    ASSERT_TRUE(holds_within(kPatience, [this] { return loads_from_source(); }));
  }
  bool open() {
    const auto device = open_device("cuda:0");
    if (!device.ok()) return false;
    ClientConfig config =
        blocks_config(*node_, *device, source_ == Source::ring ? DataPath::tcp : DataPath::shm);
    config.save_ring_bytes = 128 * kKiB;  // small rings show a slot that a fault keeps
    config.load_ring_bytes = 128 * kKiB;
    config.copy_processors = 1;
    auto opened = Client::open(config);
    if (!opened.ok()) return false;
    client_ = *std::move(opened);
    Fingerprint model;
    model.model_id = "faults";
    model.geometry.tokens_per_chunk = kTokens;
    model.geometry.layers.assign(kLayers, {2, 64});
    batch_ = {launch_ == Launch::decode_kernel ? *client_->open_coded_namespace("kv", model)
                                               : *client_->open_namespace("kv", model),
              pool_, keys_, ids_};
    return true;
  }

  /// Under new keys. The engine reuses the blocks as soon as it may.
  bool save() {
    keys_ = *client_->prefix_keys(batch_.ns, ids_from(++saves_, size_t{kChunks} * kTokens));
    batch_.keys = keys_;
    std::ranges::copy(saved_, memory_.begin());
    const OpId op = *client_->save_blocks({&batch_, 1}, {});
    (void)client_->wait_layer(op, 0, kPatience);  // the completion has the error
    EXPECT_TRUE(client_->blocks_gathered(op));
    reuse_blocks();
    const bool stored = end(op).status.ok();
    stand_in_set("fail=");
    EXPECT_EQ(load(), stored);
    return stored;
  }
  bool load(bool by_layer = false) {
    reuse_blocks();
    const OpId op = *client_->load_blocks({&batch_, 1}, {.by_layer = by_layer});
    if (client_->wait_layer(op, 0, kPatience).ok()) expect_right(0, 1);
    const Completion done = end(op);
    for (uint32_t chunk = 0; chunk < kChunks; ++chunk) {
      if (done.status.ok() || done.key_codes[chunk] == StatusCode::kOk) expect_right(chunk);
    }
    return done.status.ok();
  }
  bool load_by_plan() {
    reuse_blocks();
    client_->report_compute(uint64_t{kChunks} * kTokens, std::chrono::hours(1));  // so it loads all
    const PromptPart part{batch_.ns, keys_};
    const Completion found = end(*client_->lookup_prompt({&part, 1}, {}));
    const auto planned =
        *PlannedBlockLoad::start(client_.get(), {.blocks = batch_, .found = found.keys});
    std::set<uint32_t> loaded(ids_.begin(), ids_.end());
    for (BlockStep step; step.kind != BlockStep::Kind::done;) {
      std::this_thread::sleep_for(std::chrono::microseconds(200));
      step = planned->poll();
      const uint32_t last = step.kind == BlockStep::Kind::done ? kChunks : step.end;
      for (uint32_t chunk = step.first; chunk < last; ++chunk) loaded.erase(chunk);
    }
    EXPECT_EQ(stand_in_count("pending"), 0);
    for (const uint32_t chunk : loaded) expect_right(chunk);
    return loaded.size() == kChunks;
  }
  Completion end(OpId op) {
    Completion done = *client_->wait(op, kPatience);
    EXPECT_EQ(stand_in_count("pending"), 0);
    return done;
  }

  std::unique_ptr<Client> client_;
  BlockBatch batch_;

 private:
  static constexpr uint64_t kPlaneBytes = 4096;
  bool loads_from_source() {
    const uint64_t before = client_->statistics().bytes_from_views;
    const Completion done = end(*client_->load_blocks({&batch_, 1}, {}));
    const Tier tier = source_ == Source::hbm ? Tier::hbm : Tier::dram;
    return done.tier_bytes[static_cast<size_t>(tier)] == done.bytes &&
           client_->statistics().bytes_from_views - before ==
               (source_ == Source::ring ? 0 : done.bytes);
  }
  void reuse_blocks() {
    EXPECT_EQ(stand_in_count("pending"), 0);
    std::memset(memory_.data(), 0, memory_.size());
  }
  void expect_right(uint32_t chunk, uint64_t layers = kLayers) const {
    for (uint64_t plane = 0; plane < 2 * layers; ++plane) {
      const uint64_t at = (plane * kChunks + chunk) * kPlaneBytes;
      EXPECT_EQ(std::memcmp(&memory_[at], &saved_[at], kPlaneBytes), 0) << "chunk " << chunk;
    }
  }

  Source source_{};
  Launch launch_{};
  std::optional<NodeProcess> node_;
  std::vector<std::byte> saved_ = std::vector<std::byte>(kPlaneBytes * 2 * kLayers * kChunks);
  std::vector<std::byte> memory_ = saved_;
  std::vector<DeviceSegment> pool_;
  std::vector<ChunkKey> keys_;
  const std::vector<uint32_t> ids_ = ids_from(0, kChunks);
  uint32_t saves_ = 0;
};

using Way = std::pair<Source, Launch>;
class EachCallFails : public CudaFaultsTest, public ::testing::WithParamInterface<Way> {
  void SetUp() override {
    CudaFaultsTest::SetUp();
    start(GetParam().first, GetParam().second);
  }
};

TEST_P(EachCallFails, in_a_load) {
  fail_each_call([this] { return load(); });
}
TEST_P(EachCallFails, in_a_load_by_layer) {
  fail_each_call([this] { return load(true); });
}
TEST_P(EachCallFails, in_a_planned_load) {
  fail_each_call([this] { return load_by_plan(); });
}

std::string name_of_way(const ::testing::TestParamInfo<Way>& info) {
  const std::array<std::string, 3> sources = {"ring", "view", "hbm"},
                                   launches = {"plain", "coded", "batch"};
  return sources.at(static_cast<size_t>(info.param.first)) + "_" +
         launches.at(static_cast<size_t>(info.param.second));
}
INSTANTIATE_TEST_SUITE_P(Ways, EachCallFails,
                         ::testing::Values(Way(Source::ring, Launch::copy_kernel),
                                           Way(Source::ring, Launch::decode_kernel),
                                           Way(Source::view, Launch::batch),
                                           Way(Source::view, Launch::decode_kernel),
                                           Way(Source::hbm, Launch::copy_kernel)),
                         name_of_way);

TEST_F(CudaFaultsTest, each_call_fails_in_a_save) {
  start();
  fail_each_call([this] { return save(); });
}

TEST_F(CudaFaultsTest, each_call_fails_in_a_save_by_the_copy_engines) {
  start(Source::ring, Launch::batch);
  fail_each_call([this] { return save(); });
}

TEST_F(CudaFaultsTest, each_call_fails_from_open_to_close) {
  start();
  client_.reset();
  fail_each_call([this] {
    const bool loaded = open() && load();
    client_.reset();
    stand_in_set("forget");
    return loaded;
  });
}

TEST_F(CudaFaultsTest, close_waits_for_a_launch_whose_waits_fail) {
  start();
  const int64_t launches = stand_in_count("cuLaunchKernel");
  EXPECT_TRUE(meets_fault(kAllWaits, 1, 200, [&] {
    EXPECT_TRUE(client_->load_blocks({&batch_, 1}, {}).ok());
    EXPECT_TRUE(
        holds_within(kPatience, [&] { return stand_in_count("cuLaunchKernel") > launches; }));
    client_.reset();
    return true;
  }));
  EXPECT_EQ(stand_in_count("pending"), 0);
}

TEST_F(CudaFaultsTest, a_cancelled_planned_load_writes_nothing_if_it_cannot_wait_for_the_engine) {
  start();
  const int64_t launches = stand_in_count("cuLaunchKernel"),
                failed = stand_in_count("failed_calls");
  LoadMeter meter;
  OpId op{};
  EXPECT_TRUE(meets_fault(kAllWaits, 0, kAlways, [&] {
    op = *client_->load_blocks({&batch_, 1}, {.meter = &meter});
    EXPECT_TRUE(holds_within(
        kPatience, [&] { return meter.arrived > 0 && stand_in_count("failed_calls") > failed; }));
    client_->cancel(op);
    return true;
  }));
  EXPECT_FALSE(end(op).status.ok());
  EXPECT_EQ(stand_in_count("cuLaunchKernel"), launches);
}

TEST_F(CudaFaultsTest, a_lost_context_ends_a_load_without_further_attempts) {
  start();
  const int64_t waits = stand_in_count("cuStreamSynchronize");
  stand_in_set("fail=cuEventSynchronize,fail_after=1,fail_code=700");
  EXPECT_FALSE(load());
  EXPECT_EQ(stand_in_count("cuStreamSynchronize") - waits, 1);
}

TEST_F(CudaFaultsTest, a_gpu_that_refuses_all_waits_is_given_up) {
  start();
  const int64_t launches = stand_in_count("cuLaunchKernel");
  EXPECT_TRUE(meets_fault(kAllWaits, 0, kAlways, [this] { return load(); }));
  const Status later = end(*client_->load_blocks({&batch_, 1}, {})).status;
  EXPECT_NE(later.message().find("given up"), std::string::npos) << later.to_string();
  EXPECT_EQ(stand_in_count("cuLaunchKernel"), launches);
}

/// In two pieces.
bool copies(DeviceSlab* slab, decltype(&DeviceSlab::copy_in) copy, std::span<std::byte> host) {
  const uint64_t half = host.size() / 2;
  const std::array<DeviceSlab::Piece, 2> pieces = {
      {{0, host.data(), half}, {half, &host[half], half}}};
  const auto ended = std::make_shared<std::promise<bool>>();
  std::future<bool> result = ended->get_future();
  const bool copied =
      (slab->*copy)(pieces, [ended](const DeviceResult& how) { ended->set_value(how.ok()); })
          .ok() &&
      result.get();
  EXPECT_EQ(stand_in_count("pending"), 0);
  return copied;
}

TEST_F(CudaFaultsTest, each_call_fails_in_the_hbm_tier) {
  fail_each_call([] {
    stand_in_set("forget");
    alignas(4096) std::array<std::byte, 4096> in{}, out{};
    Prng(1).fill(in);
    std::unique_ptr<Accelerator> gpu;
    std::unique_ptr<DeviceSlab> slab;
    const bool copied = make_cuda_accelerator(0, &gpu).ok() && gpu->expect_host(in).ok() &&
                        gpu->make_slab(in.size(), &slab).ok() &&
                        copies(slab.get(), &DeviceSlab::copy_in, in) &&
                        copies(slab.get(), &DeviceSlab::copy_out, out);
    EXPECT_EQ(stand_in_count("pending"), 0);
    EXPECT_TRUE(!copied || in == out);
    if (copied && !gpu->forget_host(in).ok()) {
      EXPECT_FALSE(copies(slab.get(), &DeviceSlab::copy_in, in)) << "it may read the old pages";
    }
    return copied;
  });
}
}  // namespace
}  // namespace terrace::e2e::cuda_faults
