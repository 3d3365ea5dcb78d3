// Goal: nodes that each see other requests expect together what one node expects that saw all of
// them. Method: three learners with skewed traffic exchange through a real controller, as nodes do.
// Then a small cache that keeps what their parameters value most serves requests of all kinds.
#include <gtest/gtest.h>

#include <algorithm>
#include <map>
#include <memory>
#include <vector>

#include "base/system/prng.h"
#include "server/node/config/config.h"
#include "server/node/learning/controller_link.h"
#include "server/node/learning/remote_controller.h"
#include "server/service/option.h"
#include "storage/policy/learned/reuse_learner.h"
#include "tests/e2e/harness.h"
#include "tests/fleet/server_process.h"

namespace terrace {
namespace {

constexpr size_t kNodes = 3;
constexpr size_t kPromptBlocks = 4;
constexpr uint32_t kKinds = 6;
struct Kind {
  double chance;  // that a prompt is used again
  double after_s;
};
constexpr Kind kKind[kKinds] = {{0.9, 20}, {0.05, 300}, {0.7, 60},
                                {0.1, 10}, {0.5, 200},  {0.02, 600}};

constexpr double kRoundSeconds = 300;
constexpr int kRounds = 20;

struct Prompt {
  double time_s = 0;
  uint64_t name = 0;
  uint32_t kind = 0;
};

/// The requests of a node in order of time: each second a new prompt, and its returns. A node sees
/// its own two kinds only; `node` >= kNodes: all kinds are equally frequent.
std::vector<Prompt> traffic_of(size_t node, double seconds) {
  std::vector<Prompt> prompts;
  Prng random(node + 1);
  uint64_t name = (node + 1) << 32;
  for (int new_at_s = 0; new_at_s < seconds; ++new_at_s) {
    const auto kind =
        static_cast<uint32_t>(node < kNodes ? 2 * node + random.below(2) : random.below(kKinds));
    name += kPromptBlocks;
    double time_s = new_at_s;
    do {
      prompts.push_back({time_s, name, kind});
      time_s += kKind[kind].after_s * (0.5 + random.unit());
    } while (random.unit() < kKind[kind].chance);
  }
  std::sort(prompts.begin(), prompts.end(),
            [](const Prompt& a, const Prompt& b) { return a.time_s < b.time_s; });
  return prompts;
}

Outlook teach(ReuseLearner* learner, const Prompt& prompt) {
  uint64_t names[kPromptBlocks];
  for (size_t i = 0; i < kPromptBlocks; ++i) names[i] = prompt.name + i;
  PromptUse use;
  use.time_s = prompt.time_s;
  use.category = prompt.kind;
  use.names = names;
  learner->learn(use);
  return learner->outlook(names[0], prompt.time_s);
}

/// The hits of a cache for 40 prompts that evicts by these parameters.
int hits_with(const LearnedParameters& parameters) {
  constexpr size_t kCached = 40;
  struct Cached {
    double time_s = 0;
    Outlook outlook;
  };
  std::map<uint64_t, Cached> cache;
  ReuseLearner learner;
  int hits = 0;
  int i = 0;
  for (const Prompt& prompt : traffic_of(kNodes, 4000)) {
    if (i++ % 50 == 0) {  // it must not learn by itself
      EXPECT_TRUE(learner.adopt(parameters));
    }
    if (cache.contains(prompt.name)) ++hits;
    cache[prompt.name] = {prompt.time_s, teach(&learner, prompt)};
    if (cache.size() <= kCached) continue;
    std::vector<std::pair<double, uint64_t>> rates;
    rates.reserve(cache.size());
    for (const auto& [name, its] : cache) {
      rates.emplace_back(learner.rate(its.outlook, prompt.time_s - its.time_s), name);
    }
    cache.erase(std::min_element(rates.begin(), rates.end())->second);
  }
  return hits;
}

/// A learner that exchanges as a node does.
struct LinkedLearner {
  LinkedLearner(size_t number, const std::string& controller, Loop* loop) {
    NodeConfig config;
    config.controller = controller;
    link = std::make_unique<ControllerLink>(
        ControllerLink::Options{"node-" + std::to_string(number), milliseconds(20), ""},
        std::make_unique<RemoteController>(config, split_list(config.controller)),
        NodeLearner{[this] { return std::optional(learner.parameters()); },
                    [this](const LearnedParameters& all) { return learner.adopt(all); },
                    [this] { return lead; }, [this](double pooled) { fleet_lead = pooled; }},
        loop);
  }
  ReuseLearner learner;
  double lead = 0;
  double fleet_lead = 0;
  std::unique_ptr<ControllerLink> link;
};

TEST(FleetLearning, nodes_learn_together_what_one_learns_that_sees_all_requests) {
  const e2e::ScratchDirectory scratch;
  const e2e::ControllerProcess controller(
      scratch.path(), {"--data-directory", scratch.path() + "/data", "--merge-period-ms", "0"});
  const SystemClock clock;
  auto loop = Loop::create({}, &clock);
  ASSERT_TRUE(loop.ok());
  std::vector<std::unique_ptr<LinkedLearner>> nodes;
  for (size_t i = 0; i < kNodes; ++i) {
    nodes.push_back(std::make_unique<LinkedLearner>(i, controller.endpoint(), loop->get()));
  }
  ReuseLearner one;
  ReuseLearner alone;
  struct Request {
    size_t node;
    Prompt prompt;
  };
  std::vector<Request> requests;
  for (size_t n = 0; n < kNodes; ++n) {
    for (const Prompt& prompt : traffic_of(n, kRounds * kRoundSeconds)) {
      requests.push_back({n, prompt});
    }
  }
  std::stable_sort(requests.begin(), requests.end(), [](const Request& a, const Request& b) {
    return a.prompt.time_s < b.prompt.time_s;
  });
  auto next = requests.begin();
  for (int round = 1; round <= kRounds; ++round) {
    for (; next != requests.end() && next->prompt.time_s < round * kRoundSeconds; ++next) {
      teach(&nodes[next->node]->learner, next->prompt);
      teach(&one, next->prompt);
      if (next->node == 0) teach(&alone, next->prompt);
    }
    for (const auto& node : nodes) {  // the second exchange from now has all of this
      const uint64_t until = node->link->metrics().exchanges.get() + 2;
      ASSERT_TRUE(e2e::holds_within(std::chrono::seconds(20), [&] {
        (*loop)->turn(milliseconds(5));
        return node->link->metrics().exchanges.get() >= until;
      }));
    }
  }
  const int by_one = hits_with(one.parameters());
  const int by_fleet = hits_with(nodes[0]->learner.parameters());
  const int by_one_node = hits_with(alone.parameters());
  std::printf("hits: one learner %d, fleet %d, one node alone %d\n", by_one, by_fleet, by_one_node);
  EXPECT_GE(by_fleet, 0.99 * by_one);
  EXPECT_GE(by_fleet, 1.03 * by_one_node) << "the same node without the fleet";
}

TEST(FleetLearning, nodes_have_the_pooled_lead_while_the_controller_answers) {
  const e2e::ScratchDirectory scratch;
  std::optional<e2e::ControllerProcess> controller;
  controller.emplace(scratch.path(), std::vector<std::string>{"--merge-period-ms", "0"});
  const SystemClock clock;
  auto loop = Loop::create({}, &clock);
  ASSERT_TRUE(loop.ok());
  std::vector<std::unique_ptr<LinkedLearner>> nodes;
  for (size_t i = 0; i < 4; ++i) {
    nodes.push_back(std::make_unique<LinkedLearner>(i, controller->endpoint(), loop->get()));
    nodes.back()->lead = 2;
  }
  const auto all_get = [&](double lead) {
    return e2e::holds_within(std::chrono::seconds(60), [&] {
      (*loop)->turn(milliseconds(5));
      return std::ranges::all_of(nodes, [&](const auto& node) { return node->fleet_lead == lead; });
    });
  };
  EXPECT_TRUE(all_get(4)) << "four times the evidence has half the standard deviation";
  controller.reset();
  EXPECT_TRUE(all_get(0));
}
}  // namespace
}  // namespace terrace
