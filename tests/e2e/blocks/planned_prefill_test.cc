// Goal: an answer by a plan has the logits of a full prefill, bit by bit, and is not much slower
// than one without a cache, also if the node is slow, or is killed, frozen or slowed down in the
// middle. Method: a real node. The logits are those of the reference engine. The times are those of
// a simulated engine, on its clock; `terrace bench plan` takes real ones.
#include <gtest/gtest.h>
#include <sys/wait.h>

#include <algorithm>
#include <condition_variable>
#include <csignal>
#include <cstring>
#include <fstream>
#include <mutex>
#include <numeric>
#include <sstream>
#include <thread>

#include "base/clock.h"
#include "client/planned_load.h"
#include "tests/e2e/harness.h"
#include "tools/evaluation/reference_engine/engine.h"
#include "tools/evaluation/reference_engine/kv_store.h"

namespace terrace::e2e {
namespace {

constexpr uint32_t kPlannedChunk = 64;
constexpr uint32_t kPlannedPrompt = 8 * kPlannedChunk + 20;

/// An engine, and a node that sends at most `bytes_per_s`.
class PlannedAnswers {
 public:
  explicit PlannedAnswers(const std::string& bytes_per_s, uint32_t tokens = kPlannedPrompt) {
    const std::string path = scratch_.path() + "/node.toml";
    std::ofstream(path) << "[[tenant]]\nname = \"default\"\nbytes_per_s_max = \"" << bytes_per_s
                        << "\"\n";
    node_.emplace(std::vector<std::string>{"--config", path, "--data-directory",
                                           scratch_.path() + "/data", "--nvme-bytes", "256MiB",
                                           "--dram-bytes", "192MiB"});
    engine_ = *Engine::create(builtin_model(1), {kPlannedChunk, 2048}, &clock_);
    ClientConfig config = TestClient::config(node_->endpoint());
    config.data_path = DataPath::tcp;
    client_ = *Client::open(config);
    KvStoreOptions options;
    options.durability = Durability::memory;
    store_ = *KvStore::open(client_.get(), engine_->pool(), engine_->fingerprint(), options);
    prompt_.resize(tokens);
    for (uint32_t i = 0; i < tokens; ++i) prompt_[i] = i * i % 251;
    cold_ = ask({});
    EXPECT_TRUE(holds_within(std::chrono::seconds(60), [&] {
      return ask({0, store_.get(), false, true}).save.chunks == tokens / kPlannedChunk;
    }));
    compute();
  }
  Answer ask(const AnswerOptions& options) {
    auto answer = engine_->answer(prompt_, options);
    EXPECT_TRUE(answer.ok()) << answer.status().to_string();
    if (!answer.ok()) return {};
    const size_t bytes = answer->logits.size() * sizeof(float);
    EXPECT_TRUE(cold_.logits.empty() ||
                std::memcmp(answer->logits.data(), cold_.logits.data(), bytes) == 0);
    return *std::move(answer);
  }
  /// Computes everything and tells the client how long that took.
  Answer compute() {
    Answer answer = ask({});
    client_->report_compute(prompt_.size(), answer.time_to_first_token);
    return answer;
  }
  Answer by_plan() { return ask({0, store_.get(), true, false, true}); }
  NodeProcess& node() { return *node_; }

 private:
  ScratchDirectory scratch_;
  std::optional<NodeProcess> node_;
  SystemClock clock_;
  std::unique_ptr<Engine> engine_;
  std::unique_ptr<Client> client_;
  std::unique_ptr<KvStore> store_;
  std::vector<uint32_t> prompt_;
  Answer cold_;
};

/// Disturbs the node while an answer is computed. `disturb` returns after which time it is called
/// again.
class Interruption {
 public:
  Interruption(Nanos after, const std::function<Nanos()>& disturb)
      : thread_([this, after, disturb] {
          std::unique_lock lock(mutex_);
          Nanos next = after;
          while (!changed_.wait_for(lock, next, [this] { return ended_; })) next = disturb();
        }) {}
  ~Interruption() {
    {
      const std::lock_guard lock(mutex_);
      ended_ = true;
    }
    changed_.notify_all();
    thread_.join();
  }

 private:
  std::mutex mutex_;
  std::condition_variable changed_;
  bool ended_ = false;
  std::thread thread_;
};

TEST(PlannedLoadTest, a_load_that_is_always_too_late_is_not_tried_for_every_prompt) {
  PlannedAnswers rig("2MB", kPlannedChunk + 60);
  uint32_t in_vain = 0;
  std::ostringstream plans;
  for (int i = 0; i < 16; ++i) {
    const PlannedLoadReport plan = rig.by_plan().load.plan.value_or(PlannedLoadReport{});
    EXPECT_FALSE(plan.plan.reason.empty());
    in_vain += plan.given_up > 0 ? 1 : 0;
    plans << plan.bytes_vain << " bytes in vain: " << plan.plan.reason << "\n";
  }
  RecordProperty("in_vain", static_cast<int>(in_vain));
  EXPECT_LE(in_vain, 6u) << plans.str();
}

/// The rig compares the logits of each answer.
TEST(PlannedLoadTest, a_node_that_hangs_becomes_slow_or_dies_changes_no_logit) {
  PlannedAnswers rig("20MB");
  const auto disturbed = [&](Nanos after, const std::function<Nanos()>& disturb) {
    const Interruption interruption(after, disturb);
    EXPECT_TRUE(rig.by_plan().load.plan.has_value());
  };
  const auto hang = [&] {
    rig.node().signal(SIGSTOP);
    return Nanos(std::chrono::hours(1));
  };
  bool runs = true;
  const auto slow_down = [&] {  // to a tenth
    runs = !runs;
    rig.node().signal(runs ? SIGCONT : SIGSTOP);
    return Nanos(milliseconds(runs ? 2 : 18));
  };
  rig.by_plan();
  for (const Nanos after : {milliseconds(0), milliseconds(50)}) {
    disturbed(after, hang);
    rig.node().signal(SIGCONT);
  }
  disturbed(milliseconds(25), slow_down);
  rig.node().signal(SIGCONT);
  disturbed(milliseconds(50), [&] {
    rig.node().kill();
    return Nanos(std::chrono::hours(1));
  });
}

/// The time of a simulated engine. It passes when the engine computes, and when the engine waits
/// for a node that has failed. A plan waits 2 ms at a time, and each wait counts as kWait. A pause
/// of the machine also counts as one wait, however long it is.
class EngineTime final : public Clock {
 public:
  static constexpr Nanos kStep = seconds(10);  // to compute one chunk
  static constexpr Nanos kWait = kStep / 100;

  Nanos now() const override {
    const Nanos real = machine_.now();
    if (real - std::exchange(read_at_, real) >= milliseconds(1) && node_failed) now_ += kWait;
    return now_;
  }
  void advance(Nanos time) { now_ += time; }
  bool node_failed = false;

 private:
  SystemClock machine_;
  mutable Nanos read_at_{0};
  mutable Nanos now_{0};
};

/// A simulated engine, and a real node that has all of its prompt but the last chunk.
class TimedPrefill {
 public:
  static constexpr uint32_t kChunks = 20, kLayers = 8, kTokens = 16;
  static constexpr uint64_t kPlane = uint64_t{kTokens} * 2 * 32 * 2;
  static constexpr uint64_t kChunkBytes = kPlane * 2 * kLayers;

  /// The client expects that loading a chunk takes this share of computing it.
  explicit TimedPrefill(double load_share)
      : node_({"--dram-bytes", "64MiB"}), client_(over_tcp(node_), 1 << 22, model()) {
    std::vector<Fragment> fragments;
    std::vector<PutItem> items;
    fragments.reserve(kChunks);
    for (uint32_t i = 0; i < kChunks; ++i) {
      keys_.push_back(client_.key(std::to_string(i)));
      fragments.push_back({0, client_.region(), 0, kChunkBytes});
      items.push_back({keys_.back(), {}, {&fragments.back(), 1}});
    }
    Client& sdk = client_.sdk();
    EXPECT_TRUE(holds_within(seconds(60), [&] {
      return sdk.wait(*sdk.put(client_.ns(), items, {}), seconds(60))->status.ok();
    }));
    found_ = sdk.wait(*sdk.lookup(client_.ns(), keys_, {}), seconds(60))->keys;
    for (uint32_t chunks = kChunks + 1; chunks > 0; chunks /= 2) {
      sdk.report_compute(uint64_t{chunks} * kTokens, chunks * EngineTime::kStep);
    }
    const double load_s = load_share * std::chrono::duration<double>(EngineTime::kStep).count();
    sdk.add_rates("terrace-rates 1 " + std::to_string(unix_seconds()) + "\nload " +
                  node_.endpoint() + " tcp dram " + std::to_string(kChunkBytes / load_s) +
                  " 0.001 16 0\n");
  }

  /// The time to the first token, relative to computing all. The node gets `signal` after the
  /// engine's step number `step`; 0: before the load.
  double run(int signal = 0, uint32_t step = 0) {
    const std::unique_ptr<PlannedLoad> load = start();
    for (uint32_t steps = 0;; ++steps) {
      if (!time_.node_failed) deliver();
      if (signal != 0 && steps == step) {
        node_.signal(signal);
        siginfo_t happened{};
        EXPECT_EQ(::waitid(P_PID, static_cast<id_t>(node_.pid()), &happened,
                           WSTOPPED | WEXITED | WNOWAIT),
                  0);
        time_.node_failed = true;
      }
      const PrefillStep next = load->next();
      if (next.kind == PrefillStep::Kind::compute) {
        time_.advance((next.end - next.first) * EngineTime::kStep);
      } else if (compute_from(next.first, load.get())) {
        break;
      }
    }
    report = load->finish();
    return std::chrono::duration<double>(report.elapsed) / ((kChunks + 1) * EngineTime::kStep);
  }
  PlannedLoadReport report;

 private:
  static ClientConfig over_tcp(const NodeProcess& node) {
    ClientConfig config = TestClient::config(node.endpoint());
    config.data_path = DataPath::tcp;
    return config;
  }
  static Fingerprint model() {
    Fingerprint model;
    model.model_id = "simulated";
    model.geometry.tokens_per_chunk = kTokens;
    model.geometry.layers.assign(kLayers, {2, 32, Dtype::bf16, Attention::mha, 0, -1, 0});
    return model;
  }
  std::unique_ptr<PlannedLoad> start() {
    std::vector<PoolSegment> pool;
    for (uint16_t layer = 0; layer < kLayers; ++layer) {
      for (const SectionKind kind : {SectionKind::k_plane, SectionKind::v_plane}) {
        pool.push_back(
            {layer, kind, client_.region(), pool.size() * kChunks * kPlane, kPlane, kPlane});
      }
    }
    std::vector<uint32_t> blocks(kChunks);
    std::iota(blocks.begin(), blocks.end(), 0);
    PlannedLoadRequest request;
    request.ns = client_.ns();
    request.keys = keys_;
    request.found = found_;
    request.pool = pool;
    request.block_ids = blocks;
    request.chunk_tokens = kTokens;
    request.prompt_tokens = uint64_t{kChunks + 1} * kTokens;
    request.deadline = std::chrono::minutes(10);
    request.clock = &time_;
    return *PlannedLoad::start(&client_.sdk(), request);
  }
  /// A node that works delivers during a step what was requested before it.
  void deliver() {
    EXPECT_TRUE(holds_within(seconds(60), [this] {
      const ClientStatistics all = client_.sdk().statistics();
      return all.operations ==
             all.completed_ok + all.misses + all.expired + all.cancelled + all.failed;
    }));
  }
  bool compute_from(uint32_t first, PlannedLoad* load) {
    for (uint32_t layer = 0; layer < kLayers; ++layer) {
      if (!load->wait_layer(layer)) return false;
      time_.advance(EngineTime::kStep / kLayers);
    }
    time_.advance((kChunks - first) * EngineTime::kStep);
    return true;
  }

  NodeProcess node_;
  TestClient client_;
  EngineTime time_;
  std::vector<ChunkKey> keys_;
  std::vector<KeyInfo> found_;
};

/// client/plan/load_schedule_test.cc has the times for links of all speeds.
TEST(PlannedLoadTest, a_node_that_delivers_while_the_engine_computes_saves_time) {
  TimedPrefill prefill(1);
  EXPECT_LT(prefill.run(), 0.67) << prefill.report.plan.reason;
  EXPECT_EQ(prefill.report.plan.kind, PlanKind::token_split);
}

TEST(PlannedLoadTest, a_node_that_hangs_or_dies_costs_little) {
  // The engine waits for a fast node, and computes beside a slow one.
  for (const auto& [load_share, step] : {std::pair{0.01, 0u}, {0.3, 0u}, {1.0, 1u}}) {
    for (const int signal : {SIGSTOP, SIGKILL}) {
      TimedPrefill prefill(load_share);
      const double ratio = prefill.run(signal, step);
      std::printf("load %.2f, signal %d after step %u: %.3f of computing, %u chunks loaded\n",
                  load_share, signal, step, ratio, prefill.report.loaded);
      EXPECT_LT(ratio, 1.10) << prefill.report.plan.reason;
      EXPECT_GT(prefill.report.given_up, 0u) << "the fault met no load";
    }
  }
}
}  // namespace
}  // namespace terrace::e2e
