// Goal: a tenant's quota holds for its sum over all nodes. The sum exceeds it by a bounded amount,
// and no node evicts while the sum is within it, whatever happens to nodes and controllers. Method:
// seeded simulations of up to 1,000 nodes, with the real ledger and followers, and with the periods
// of real heartbeats. A simulated node only counts the objects of one tenant.
#include <gtest/gtest.h>

#include <algorithm>
#include <optional>
#include <string>
#include <vector>

#include "base/limits.h"
#include "base/system/prng.h"
#include "cluster/quota/quota_follower.h"
#include "cluster/quota/quota_ledger.h"

namespace terrace {
namespace {
constexpr char kTenant[] = "acme";
constexpr uint64_t kObject = kMiB;
constexpr uint64_t kQuota = 256 * kGiB;
constexpr uint64_t kStepsPerSecond = 20;
constexpr Nanos kStep = milliseconds(1000 / kStepsPerSecond);
constexpr Nanos kApplyPeriod = milliseconds(500);
constexpr size_t kManyNodes = 1000;

struct QuotaNode {
  std::string name;
  bool runs = true;
  bool is_earlier = false;  // of release 0.4
  uint64_t bytes_per_s = 0;
  TenantUse use;

  uint64_t quota = 0;  // as it knows it; 0: none
  QuotaFollower follower;
  uint64_t bytes_max = 0;
  uint64_t unwritten = 0;  // less than an object
  TenantUses reported;
  std::optional<QuotaAnswer> answer;
  Nanos beats_at{0};
  Nanos applies_at{0};
};

class QuotaFleet {
 public:
  enum class Controller : uint8_t { present, absent, earlier };

  /// Runs until the nodes have grants.
  QuotaFleet(size_t count, uint64_t seed) : prng_(seed) {
    for (size_t i = 0; i < count; ++i) add();
    set_quota(kQuota);
    run(seconds(6));
  }
  QuotaNode& add() {
    QuotaNode& node = nodes.emplace_back();
    node.name = "n" + std::to_string(nodes.size());
    node.beats_at = now_ + milliseconds(prng_.below(1000));
    node.applies_at = now_ + milliseconds(prng_.below(500));
    return node;
  }
  void set_quota(uint64_t quota) { rules_[kTenant] = {1, quota}; }
  void replace_controller() { ledger_ = QuotaLedger(); }
  static void restart(QuotaNode* node) {
    node->follower = QuotaFollower();
    node->answer.reset();
    node->use.added_bytes = node->use.bytes;
    node->runs = true;
  }
  void write_everywhere(uint64_t bytes_per_s) {
    for (QuotaNode& node : nodes) node.bytes_per_s = bytes_per_s / nodes.size();
  }
  /// Sets `lowest`, `highest` and `evicted` for this time.
  void run(Nanos time) {
    lowest = highest = sum();
    evicted = 0;
    for (const Nanos end = now_ + time; now_ < end; now_ += kStep) {
      ledger_.tick(now_);
      for (QuotaNode& node : nodes) {
        if (node.runs) step(&node);
      }
      lowest = std::min(lowest, sum());
      highest = std::max(highest, sum());
    }
  }
  /// Of the running nodes.
  uint64_t sum() const {
    uint64_t bytes = 0;
    for (const QuotaNode& node : nodes) bytes += node.runs ? node.use.bytes : 0;
    return bytes;
  }
  /// A node evicts whole objects, so each may go below its grant by one.
  uint64_t rounding() const { return nodes.size() * kObject; }

  std::vector<QuotaNode> nodes;
  Controller controller = Controller::present;
  uint64_t lost_percent = 0;  // of the answers
  uint64_t lowest = 0, highest = 0, evicted = 0;

 private:
  void step(QuotaNode* node) {
    if (now_ >= node->applies_at) apply(node);
    write(node);
    if (now_ >= node->beats_at) beat(node);
  }
  void evict_to(uint64_t bytes, QuotaNode* node) {
    const uint64_t kept = std::max(bytes / kObject * kObject, node->use.pinned_bytes);
    if (node->use.bytes <= kept) return;
    evicted += node->use.bytes - kept;
    node->use.bytes = kept;
  }
  void write(QuotaNode* node) {
    node->unwritten += node->bytes_per_s / kStepsPerSecond;
    const uint64_t fresh = node->unwritten / kObject * kObject;
    if (fresh == 0) return;
    node->unwritten -= fresh;
    node->use.bytes += fresh;
    node->use.added_bytes += fresh;
    if (node->quota > 0) evict_to(std::max(node->bytes_max, kObject), node);
  }
  void apply(QuotaNode* node) {
    node->applies_at = now_ + kApplyPeriod;
    if (node->answer) {
      node->follower.answered(node->reported, *node->answer, now_);
      node->answer.reset();
      node->quota = rules_[kTenant].value;
    }
    if (node->quota == 0) return;
    const uint64_t by_weight = node->quota / nodes.size();
    const double share = 1 / static_cast<double>(nodes.size());
    const QuotaLimit limit =
        node->is_earlier ? QuotaLimit{by_weight, by_weight}
                         : node->follower.limit(kTenant, node->quota, node->use, share, now_);
    node->bytes_max = limit.bytes_max;
    evict_to(limit.kept_bytes, node);
  }
  void beat(QuotaNode* node) {
    node->beats_at = now_ + milliseconds(900 + prng_.below(200));
    if (controller == Controller::absent) return;
    QuotaLedger::Report report{TenantUses{{kTenant, node->use}}, 1, node->use.bytes};
    if (node->is_earlier) report.uses.reset();
    QuotaAnswer answer{QuotaAnswer::Kind::unaware};
    if (controller == Controller::present) {
      answer = ledger_.report(node->name, report, rules_, now_);
    }
    if (prng_.below(100) < lost_percent) return;
    node->reported = report.uses.value_or(TenantUses());
    node->answer = answer;
  }

  Prng prng_;
  Nanos now_{0};
  QuotaLedger ledger_;
  TenantRules::Limits rules_;
};

/// Of the number of nodes and a seed.
class QuotaTest : public ::testing::TestWithParam<std::tuple<size_t, uint64_t>> {
 protected:
  /// The first node gets all of `bytes` within 8 s.
  void fill_one_node(uint64_t bytes) {
    fleet_.nodes[0].bytes_per_s = bytes / 8;
    fleet_.run(seconds(8));
    fleet_.nodes[0].bytes_per_s = 0;
  }
  /// Each node has a random part of about `bytes`.
  void spread(uint64_t bytes) {
    Prng prng(std::get<1>(GetParam()));
    const uint64_t mean = bytes / fleet_.nodes.size() / kObject;
    for (QuotaNode& node : fleet_.nodes) {
      node.use.bytes = (mean * 3 / 4 + prng.below(mean / 2)) * kObject;
      node.use.added_bytes += node.use.bytes;
    }
  }
  void expect_to_settle_at(uint64_t quota) {
    fleet_.run(seconds(15));
    EXPECT_LE(fleet_.sum(), quota);
    EXPECT_GE(fleet_.lowest, quota - fleet_.rounding());
    fleet_.run(seconds(5));
    EXPECT_EQ(fleet_.evicted, 0U);
  }

  QuotaFleet fleet_{std::get<0>(GetParam()), std::get<1>(GetParam())};
};

TEST_P(QuotaTest, one_node_may_have_the_whole_quota_and_no_more) {
  fill_one_node(kQuota);
  EXPECT_EQ(fleet_.evicted, 0U);
  EXPECT_GE(fleet_.sum(), kQuota - kObject);
  fill_one_node(4 * kQuota);
  EXPECT_EQ(fleet_.highest, kQuota);
  EXPECT_GE(fleet_.lowest, kQuota - kObject);
}

TEST_P(QuotaTest, a_sudden_start_on_all_nodes_exceeds_it_by_the_writes_of_three_seconds) {
  for (const uint64_t rate : {kQuota / 16, kQuota / 2, 4 * kQuota}) {
    for (QuotaNode& node : fleet_.nodes) node.use.bytes = 0;
    fleet_.write_everywhere(0);
    fleet_.run(seconds(3));
    fleet_.write_everywhere(rate);
    fleet_.run(seconds(25));
    EXPECT_GT(fleet_.highest, kQuota);
    EXPECT_LE(fleet_.highest, kQuota + 3 * rate) << rate;
    fleet_.write_everywhere(0);
    expect_to_settle_at(kQuota);
  }
}

TEST_P(QuotaTest, steady_writes_at_any_rate_keep_the_sum_within_a_quarter_above_it) {
  spread(kQuota);
  for (const uint64_t rate : {kQuota / 100, kQuota / 20, kQuota / 4, 10 * kQuota}) {
    fleet_.write_everywhere(rate);
    fleet_.run(seconds(25));
    fleet_.run(seconds(20));
    EXPECT_LE(fleet_.highest, kQuota + std::min(kQuota / 4, 3 * rate)) << rate;
    EXPECT_GE(fleet_.lowest, kQuota - fleet_.rounding()) << rate;
  }
}

TEST_P(QuotaTest, the_quota_follows_a_tenant_to_a_node_that_joins) {
  fill_one_node(kQuota);
  fleet_.add().bytes_per_s = kQuota / 32;
  fleet_.run(seconds(3 * 32));
  EXPECT_GE(fleet_.nodes.back().use.bytes, kQuota * 3 / 4);
  EXPECT_GE(fleet_.lowest, kQuota - fleet_.rounding());
  EXPECT_LE(fleet_.highest, kQuota + kQuota / 8);
}

TEST_P(QuotaTest, a_full_tenant_keeps_a_long_prompt_on_another_node) {
  fill_one_node(kQuota);
  fleet_.run(seconds(5));
  constexpr uint64_t kPrompt = kQuota / 2;
  fleet_.nodes[1].bytes_per_s = kPrompt * kStepsPerSecond;
  fleet_.run(kStep);
  fleet_.nodes[1].bytes_per_s = 0;
  expect_to_settle_at(kQuota);
  EXPECT_EQ(fleet_.nodes[1].use.bytes, kPrompt);
}

TEST_P(QuotaTest, a_lower_quota_evicts_the_excess_once_and_spreads_it_over_the_nodes) {
  spread(kQuota * 3 / 4);
  fleet_.run(seconds(3));
  EXPECT_EQ(fleet_.evicted, 0U);
  const std::vector<QuotaNode> before = fleet_.nodes;
  const double kept = 0.5 * kQuota / static_cast<double>(fleet_.sum());
  fleet_.set_quota(kQuota / 2);
  expect_to_settle_at(kQuota / 2);
  // A node pays twice if its second heartbeat precedes the first one of another node.
  for (size_t i = 0; i < before.size(); ++i) {
    const double least = static_cast<double>(before[i].use.bytes) * kept * kept;
    EXPECT_GE(static_cast<double>(fleet_.nodes[i].use.bytes + 2 * kObject), least) << i;
  }
}

TEST_P(QuotaTest, lost_answers_do_not_evict_more) {
  spread(kQuota * 3 / 4);
  fleet_.run(seconds(3));
  fleet_.lost_percent = 30;
  fleet_.set_quota(kQuota / 4);
  expect_to_settle_at(kQuota / 4);
}

TEST_P(QuotaTest, the_other_nodes_evict_for_one_whose_bytes_are_pinned) {
  spread(kQuota * 3 / 4);
  fleet_.nodes[0].use = {kQuota * 3 / 4, kQuota * 3 / 4, kQuota};
  expect_to_settle_at(kQuota);
}

TEST_P(QuotaTest, a_dead_node_frees_its_part_and_its_return_evicts_only_the_excess) {
  fill_one_node(kQuota);
  fleet_.nodes[0].runs = false;
  fleet_.run(seconds(5));
  fleet_.nodes[1].bytes_per_s = kQuota / 8;
  fleet_.run(seconds(6));
  EXPECT_EQ(fleet_.evicted, 0U);
  fleet_.nodes[1].bytes_per_s = 0;
  QuotaFleet::restart(fleet_.nodes.data());
  expect_to_settle_at(kQuota);
}

TEST_P(QuotaTest, restarts_of_nodes_and_controllers_evict_nothing) {
  fill_one_node(kQuota);
  for (const auto controller : {QuotaFleet::Controller::absent, QuotaFleet::Controller::earlier,
                                QuotaFleet::Controller::present}) {
    fleet_.controller = controller;
    fleet_.replace_controller();
    fleet_.run(seconds(8));
    EXPECT_EQ(fleet_.evicted, 0U);
    QuotaFleet::restart(fleet_.nodes.data());
    fleet_.nodes[0].applies_at = Nanos(0);  // a node applies its saved rules at its start
    fleet_.run(seconds(8));
    EXPECT_EQ(fleet_.evicted, 0U);
  }
}

TEST_P(QuotaTest, a_change_of_the_leader_during_a_cut_evicts_no_more) {
  spread(kQuota * 3 / 4);
  fleet_.run(seconds(3));
  fleet_.set_quota(kQuota / 2);
  fleet_.run(milliseconds(600));
  fleet_.replace_controller();
  expect_to_settle_at(kQuota / 2);
}

TEST_P(QuotaTest, without_a_controller_the_sum_stays_below_twice_the_quota) {
  fill_one_node(kQuota);
  fleet_.controller = QuotaFleet::Controller::absent;
  fleet_.run(seconds(5));
  fleet_.write_everywhere(kQuota);
  for (int round = 0; round < 3; ++round) {
    for (QuotaNode& node : fleet_.nodes) QuotaFleet::restart(&node);
    fleet_.run(seconds(5));
    EXPECT_LE(fleet_.highest, 2 * kQuota);
    EXPECT_GE(fleet_.nodes[0].use.bytes, kQuota - kObject);
    EXPECT_GT(fleet_.nodes[1].use.bytes, 0U);
  }
  fleet_.write_everywhere(0);
  fleet_.controller = QuotaFleet::Controller::present;
  expect_to_settle_at(kQuota);
}

TEST_P(QuotaTest, a_controller_of_release_0_4_can_lower_the_quota) {
  fill_one_node(kQuota / 2);
  fleet_.controller = QuotaFleet::Controller::earlier;
  fleet_.run(seconds(3));
  fleet_.set_quota(kQuota / 4);
  fleet_.run(seconds(3));
  EXPECT_LE(fleet_.sum(), kQuota / 4);
  EXPECT_GE(fleet_.sum(), kQuota / 8 - kObject);
}

TEST_P(QuotaTest, nodes_of_release_0_4_keep_their_shares_and_the_others_get_the_rest) {
  for (size_t i = fleet_.nodes.size() / 2; i < fleet_.nodes.size(); ++i) {
    fleet_.nodes[i].is_earlier = true;
    fleet_.nodes[i].bytes_per_s = kQuota;
  }
  fleet_.run(seconds(3));
  fleet_.write_everywhere(0);
  fill_one_node(kQuota);
  expect_to_settle_at(kQuota);
  EXPECT_GE(fleet_.nodes[0].use.bytes, kQuota / 2 - fleet_.rounding());
}

INSTANTIATE_TEST_SUITE_P(Fleets, QuotaTest,
                         ::testing::Combine(::testing::Values(size_t{2}, size_t{32}, kManyNodes),
                                            ::testing::Values(uint64_t{1}, uint64_t{2})));

TEST(QuotaLedgerTest, it_shows_the_sums_of_the_nodes_that_count) {
  QuotaLedger ledger;
  using Bytes = std::map<std::string, uint64_t>;
  ledger.report("a", {TenantUses{{"x", {5}}, {"y", {0}}}}, {}, seconds(0));
  ledger.report("b", {TenantUses{{"x", {1}}}}, {}, seconds(1));
  ledger.report("b", {TenantUses{{"x", {2}}}}, {}, seconds(2));
  ledger.report("earlier", {std::nullopt, 1, 100}, {}, seconds(2));
  EXPECT_EQ(ledger.bytes_by_tenant(), (Bytes{{"x", 7}, {"y", 0}}));
  EXPECT_FALSE(ledger.has_uses_of("earlier"));
  ledger.tick(QuotaLedger::kReportLifetime);
  EXPECT_EQ(ledger.bytes_by_tenant(), (Bytes{{"x", 2}}));
  ledger.forget("b");
  EXPECT_EQ(ledger.bytes_by_tenant(), Bytes());
}

TEST(QuotaLedgerTest, the_largest_quota_does_not_overflow) {
  const TenantSums sums{.bytes = kReportedBytesMax, .evictable = kReportedBytesMax};
  const QuotaGrant grant = grant_quota(UINT64_MAX, sums, sums);
  EXPECT_EQ(grant.kept_bytes, kReportedBytesMax);
  EXPECT_GT(grant.bytes_max, 2 * kReportedBytesMax);
}

TEST(QuotaFollowerTest, a_grant_for_an_outdated_quota_evicts_nothing) {
  QuotaFollower follower;
  const TenantUse use{80, 0, 80};
  follower.answered({{kTenant, use}}, {QuotaAnswer::Kind::granted, {{kTenant, {10, 10, 10}}}},
                    seconds(0));
  const QuotaLimit limit = follower.limit(kTenant, 100, use, 0.1, seconds(0));
  EXPECT_EQ(limit.bytes_max, 80U);
  EXPECT_GE(limit.kept_bytes, 80U);
}

TEST(QuotaFollowerTest, a_tenant_that_is_new_on_the_node_does_not_wait_for_its_grant) {
  QuotaFollower follower;
  follower.answered({}, {QuotaAnswer::Kind::granted}, seconds(0));
  EXPECT_EQ(follower.limit(kTenant, 1000, {}, 0.001, seconds(1)).bytes_max, 1000U);
  EXPECT_EQ(follower.limit(kTenant, 1000, {}, 0.001, QuotaFollower::kGrantLifetime).bytes_max, 1U);
}
}  // namespace
}  // namespace terrace
