// Goal: an answer by a plan has the logits of a full prefill, bit by bit, and is not much slower
// than one without a cache, also if the node is slow, or is killed, frozen or slowed down in the
// middle. Method: the reference engine and a real node with a limited rate. The times of each case
// are compared with those of prefills in the same seconds, because other programs may run.
#include <gtest/gtest.h>

#include <algorithm>
#include <condition_variable>
#include <csignal>
#include <cstring>
#include <fstream>
#include <iostream>
#include <mutex>
#include <sstream>
#include <thread>

#include "base/clock.h"
#include "tests/e2e/harness.h"
#include "tools/evaluation/reference_engine/engine.h"
#include "tools/evaluation/reference_engine/kv_store.h"

namespace terrace::e2e {
namespace {

constexpr uint32_t kPlannedChunk = 64;
constexpr uint32_t kPlannedPrompt = 16 * kPlannedChunk + 20;

double to_ms(Nanos time) {
  return static_cast<double>(time.count()) * 1e-6;
}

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

/// Answers by a plan, and compares the time with those of prefills before and after. Other programs
/// may disturb a measurement, so one of several must reach the limit.
void expect_ratio(PlannedAnswers* rig, double limit, const std::string& what,
                  const std::function<Answer()>& answer) {
  std::ostringstream attempts;
  for (int attempt = 0; attempt < 5; ++attempt) {
    const Nanos before = rig->compute().time_to_first_token;
    const Answer planned = answer();
    const Nanos computing = (before + rig->compute().time_to_first_token) / 2;
    const double ratio = to_ms(planned.time_to_first_token) / to_ms(computing);
    const PlannedLoadReport& plan = *planned.load.plan;
    attempts << "\n"
             << ratio << " of " << to_ms(computing) << " ms, " << plan.loaded << " loaded, "
             << plan.given_up << " given up, " << plan.bytes_vain << " of " << plan.bytes
             << " bytes in vain: " << plan.plan.reason;
    if (ratio < limit) {
      std::cout << what << ":" << attempts.str() << "\n";
      return;
    }
  }
  ADD_FAILURE() << what << ": not below " << limit << attempts.str();
}

TEST(PlannedLoadTest, a_slow_node_still_saves_time) {
  PlannedAnswers rig("20MB");
  expect_ratio(&rig, 0.67, "slow node", [&] { return rig.by_plan(); });
}

TEST(PlannedLoadTest, a_load_that_is_always_too_late_is_not_tried_for_every_prompt) {
  PlannedAnswers rig("2MB", kPlannedChunk + 60);
  uint32_t in_vain = 0;
  std::ostringstream plans;
  for (int i = 0; i < 16; ++i) {
    const PlannedLoadReport plan = *rig.by_plan().load.plan;
    in_vain += plan.given_up > 0 ? 1 : 0;
    plans << plan.bytes_vain << " bytes in vain: " << plan.plan.reason << "\n";
  }
  RecordProperty("in_vain", static_cast<int>(in_vain));
  EXPECT_LE(in_vain, 6u) << plans.str();
}

TEST(PlannedLoadTest, a_node_that_hangs_becomes_slow_or_dies_costs_little) {
  constexpr double kSlowest = 1.10;  // times the prefill without a cache
  PlannedAnswers rig("20MB");
  const auto disturbed = [&](Nanos after, const std::function<Nanos()>& disturb) {
    std::optional<Interruption> interruption(std::in_place, after, disturb);
    Answer answer = rig.by_plan();
    interruption.reset();
    rig.node().signal(SIGCONT);
    return answer;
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
  expect_ratio(&rig, kSlowest, "hangs", [&] { return disturbed(Nanos(0), hang); });
  expect_ratio(&rig, kSlowest, "hangs later", [&] { return disturbed(milliseconds(100), hang); });
  expect_ratio(&rig, kSlowest, "slow", [&] { return disturbed(milliseconds(50), slow_down); });
  expect_ratio(&rig, kSlowest, "dies", [&] {
    const Interruption death(milliseconds(100), [&] {
      rig.node().kill();
      return Nanos(std::chrono::hours(1));
    });
    return rig.by_plan();
  });
}
}  // namespace
}  // namespace terrace::e2e
