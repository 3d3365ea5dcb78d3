// Goal: what a node learns from a request costs at most a microsecond for each of its blocks, and
// so does each use of a block. Method: CPU time of the policy, the shadow caches and the guard, for
// conversations that grow, with more objects than a CPU cache holds.
#include <gtest/gtest.h>

#include <algorithm>
#include <cstdio>
#include <vector>

#include "base/clock.h"
#include "base/system/prng.h"
#include "storage/policy/guard/policy_guard.h"
#include "storage/policy/prefix_policy.h"

namespace terrace {
namespace {

class LearningNode {
 public:
  explicit LearningNode(uint64_t objects) : shadows_(&policy_.learner()) {
    shadows_.resize(objects * kBytes);
    conversations_.resize(objects / kBlocks);
    for (std::vector<uint32_t>& blocks : conversations_) grow(&blocks, kBlocks);
  }
  /// Serves requests of random conversations. Each has a new block.
  void serve(int requests) {
    for (int i = 0; i < requests; ++i) {
      now_ += milliseconds(20);
      std::vector<uint32_t>& blocks = conversations_[random_.below(conversations_.size())];
      names_.clear();
      for (const uint32_t id : blocks) names_.push_back(name_of(id));
      const Nanos begin = thread_cpu_time();
      learn();
      const Nanos learned = thread_cpu_time();
      for (size_t place = blocks.size(); place-- > 0;) {
        policy_.used(blocks[place], now_);
        if (place + 1 < blocks.size()) policy_.follows(blocks[place + 1], blocks[place]);
      }
      using_ += thread_cpu_time() - learned;
      learning_ += learned - begin;
      served_ += blocks.size();
      grow(&blocks, 1);
    }
  }
  double learning_us() const { return per_block(learning_); }
  double using_us() const { return per_block(using_); }

 private:
  static constexpr size_t kBlocks = 50;
  static constexpr uint64_t kBytes = 1'000'000;
  static uint64_t name_of(uint32_t id) { return Prng(id).next(); }
  void learn() {
    policy_.requested({.time_s = std::chrono::duration<double>(now_).count(), .names = names_});
    guard_.add(shadows_.used(names_, names_.size()));
  }
  void grow(std::vector<uint32_t>* blocks, size_t count) {
    for (; count > 0; --count) {
      const uint32_t id = next_id_++;
      policy_.known(id, {.name = name_of(id), .bytes = kBytes, .recompute_s = 0.1}, now_);
      policy_.entered(Tier::dram, 0, id);
      shadows_.stored(name_of(id), kBytes);
      blocks->push_back(id);
    }
  }
  double per_block(Nanos time) const {
    return std::chrono::duration<double, std::micro>(time).count() / static_cast<double>(served_);
  }
  PrefixPolicy policy_;
  ShadowCaches shadows_;
  PolicyGuard guard_;
  Prng random_{3};
  std::vector<std::vector<uint32_t>> conversations_;
  std::vector<uint64_t> names_;
  Nanos now_ = seconds(1000);
  uint32_t next_id_ = 0;
  Nanos learning_{0};
  Nanos using_{0};
  uint64_t served_ = 0;
};

TEST(LearningCost, is_at_most_a_microsecond_for_each_block) {
  for (const uint64_t objects : {uint64_t{5'000}, uint64_t{500'000}}) {
    // Whatever else the machine does can only make it slower.
    double learning_us = 1e9;
    double using_us = 1e9;
    for (int round = 0; round < 3; ++round) {
      LearningNode node(objects);
      node.serve(20'000);
      learning_us = std::min(learning_us, node.learning_us());
      using_us = std::min(using_us, node.using_us());
    }
    std::printf("%lu objects: learning %.2f us, using %.2f us a block\n", objects, learning_us,
                using_us);
    EXPECT_LE(learning_us, 1) << objects << " objects";
    EXPECT_LE(using_us, 1) << objects << " objects";
  }
}
}  // namespace
}  // namespace terrace
