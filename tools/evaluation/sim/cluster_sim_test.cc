// Goal: a lost node costs its share of the hits, a new or a drained one nearly nothing, and the
// nodes fill evenly. Method: simulations of generated traces and of a real one. TERRACE_TRACES
// names its directory; without it the tests of that trace are skipped.
#include "tools/evaluation/sim/cluster_sim.h"

#include <gtest/gtest.h>

#include <cstdlib>

#include "cluster/candidates.h"
#include "tools/trace/trace_generator.h"
#include "tools/trace/trace_reader.h"

namespace terrace {
namespace {
constexpr std::array kAllSimEvents = {SimEvent::death, SimEvent::join, SimEvent::drain,
                                      SimEvent::restart};

void expect_cluster_targets(const CacheTrace& trace, const ClusterSimOptions& options,
                            std::span<const SimEvent> events) {
  SCOPED_TRACE(std::to_string(options.nodes) + " nodes, engines " +
               std::to_string(static_cast<int>(options.engines)));
  const ClusterReport report = simulate_cluster(trace, options, events);
  EXPECT_GE(report.death_worst, 1 - 2.0 / options.nodes);
  EXPECT_LT(report.death_worst, 1);
  EXPECT_GE(report.counts.hit_tokens, report.counts.held_tokens * 995 / 1000);
  if (options.engines == SimEngines::dedicated) {
    EXPECT_LE(report.fullest, 1.25);
  }
  for (const EventEffect& effect : report.events) {
    EXPECT_GE(effect.afterwards, 0.95);
    if (effect.event == SimEvent::death) continue;
    EXPECT_GE(effect.at_once, effect.event == SimEvent::join ? 0.99 : 0.95);
  }
}

TEST(ClusterSimTest, the_targets_hold_for_all_ways_to_choose_an_engine) {
  const CacheTrace trace(generate_trace({.requests = 3000, .new_blocks_max = 6}, 1), 512);
  for (const SimEngines engines :
       {SimEngines::dedicated, SimEngines::in_turn, SimEngines::by_cache}) {
    expect_cluster_targets(trace, {.nodes = 8, .engines = engines}, kAllSimEvents);
    expect_cluster_targets(trace, {.nodes = 32, .engines = engines}, kAllSimEvents);
  }
}

TEST(ClusterSimTest, the_targets_hold_behind_one_long_system_prompt) {
  const TraceShape shape{
      .requests = 3000, .system_prompts = 1, .system_prompt_blocks = 40, .new_blocks_max = 6};
  const CacheTrace trace(generate_trace(shape, 2), 512);
  for (const uint32_t nodes : {8u, 32u}) expect_cluster_targets(trace, {.nodes = nodes}, {});
  const ClusterSimOptions fixed_depth{.placement = SimPlacement::fixed_depth};
  EXPECT_GT(simulate_cluster(trace, fixed_depth, {}).fullest, 7.9);
}

TEST(ClusterSimTest, the_other_placements_lose_more_than_a_share) {
  const CacheTrace trace(generate_trace({.requests = 1000}, 3), 512);
  const ClusterSimOptions hash{.placement = SimPlacement::hash, .keys_per_block = 32, .ranks = 8};
  const ClusterReport hashed = simulate_cluster(trace, hash, kAllSimEvents);
  EXPECT_LT(hashed.death_mean, 0.01);
  EXPECT_LT(hashed.events[0].afterwards, 0.01);
  EXPECT_LT(hashed.events[1].at_once, 0.01);
  EXPECT_GT(hashed.events[1].afterwards, 0.5);
  const ClusterReport local = simulate_cluster(
      trace, {.placement = SimPlacement::no_copies, .engines = SimEngines::in_turn}, {});
  EXPECT_LT(local.death_worst, 0.75);
  EXPECT_EQ(local.counts.copied_blocks, 0u);
  EXPECT_EQ(local.counts.hit_tokens, hashed.counts.hit_tokens);
}

TEST(ClusterSimTest, full_nodes_are_one_pool_for_all_ways_to_choose_an_engine) {
  const CacheTrace trace(generate_trace({.requests = 2000, .new_blocks_max = 6}, 5), 512);
  ClusterSimOptions options{
      .nodes = 1, .capacity = trace.unique_blocks() / 3, .policy = PolicyKind::lru};
  const double one_node = simulate_cluster(trace, options, {}).hits;
  options.nodes = 8;
  for (const SimEngines engines : {SimEngines::one_busy, SimEngines::in_turn, SimEngines::sticky}) {
    options.engines = engines;
    EXPECT_GE(simulate_cluster(trace, options, {}).hits, 0.9 * one_node)
        << static_cast<int>(engines);
  }
}

TEST(ClusterSimTest, a_thousand_nodes_need_no_more_messages_than_a_few) {
  const CacheTrace trace(generate_trace({.requests = 1000, .new_blocks_max = 6}, 4), 512);
  const ClusterCounts counts = simulate_cluster(trace, {.nodes = 1000, .clients = 10}, {}).counts;
  EXPECT_GE(counts.hit_tokens, counts.held_tokens * 995 / 1000);
  EXPECT_LE(counts.asked_max, 16u);
  EXPECT_LE(counts.asked + counts.hint_messages, 16 * counts.requests);
  EXPECT_EQ(counts.connections, 10 * kSessionsKept);

  // A client on a node's host needs the keepers of hints, its own node, and the nine other homes.
  const ClusterSimOptions on_hosts{.nodes = 1000, .clients = 10, .engines = SimEngines::in_turn};
  EXPECT_LE(simulate_cluster(trace, on_hosts, {}).counts.sessions_opened, 10 * (kHintKeepers + 10));
}

TEST(ClusterSimTest, the_targets_hold_on_the_conversation_trace) {
  const char* const directory = std::getenv("TERRACE_TRACES");
  if (directory == nullptr || *directory == '\0') GTEST_SKIP() << "TERRACE_TRACES is not set";
  StatusOr<TraceReader> reader =
      TraceReader::open(std::string(directory) + "/mooncake_conversation.kvt.zst");
  ASSERT_TRUE(reader.ok()) << reader.status().to_string();
  std::vector<TraceRequest> requests;
  for (TraceRequest request; requests.size() < 6000 && *reader->next(&request);) {
    requests.push_back(request);
  }
  const CacheTrace trace(requests, reader->block_tokens());
  expect_cluster_targets(trace, {.nodes = 8, .keys_per_block = 32, .ranks = 8}, {});
  expect_cluster_targets(trace, {.nodes = 32, .keys_per_block = 2, .ranks = 8}, {});

  // Eight nodes keep half of the lead if an evicted conversation may return to any of them.
  const ClusterReport small = simulate_cluster(trace, {.nodes = 8, .capacity = 4000}, {});
  const PolicyLead lead = small.lead.value_or(PolicyLead{});
  EXPECT_GT(lead.one_node, lead.one_node_lru + 0.05);
  EXPECT_GT(small.hits - lead.lru, 0.75 * (lead.one_node - lead.one_node_lru));
}
}  // namespace
}  // namespace terrace
