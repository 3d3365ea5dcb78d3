// A node under load while something that it needs fails for a time and comes back: a directory or a
// disk (outage_test), a bucket or DNS (tests/s3). The load goes on, no byte is wrong, the health
// says what fails, and the log stays short.
#pragma once
#include <fcntl.h>
#include <grpcpp/grpcpp.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <cstdio>
#include <cstdlib>
#include <fstream>
#include <functional>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "proto/tiers.grpc.pb.h"
#include "tests/e2e/harness.h"

namespace terrace::e2e {

/// The log of a node, in a file. Pass divert() to the node as its preparation.
class NodeLog {
 public:
  std::function<void()> divert() const {
    return [path = path_] {
      const int file = ::open(path.c_str(), O_WRONLY | O_CREAT | O_APPEND, 0600);
      (void)::dup2(file, STDERR_FILENO);
    };
  }
  /// The lines so far, without the configuration.
  std::vector<std::string> lines() const {
    std::vector<std::string> out;
    std::ifstream file(path_);
    for (std::string line; std::getline(file, line);) {
      if (line.find("program=terraced") != std::string::npos) out.push_back(line);
    }
    return out;
  }

 private:
  const ScratchDirectory directory_{};
  const std::string path_ = directory_.path() + "/log";
};

/// The column `health` of `terrace tier status`.
inline std::string health_of(const NodeProcess& node, const std::string& tier) {
  const auto stub = proto::TierAdmin::NewStub(
      grpc::CreateChannel(node.endpoint(), grpc::InsecureChannelCredentials()));
  grpc::ClientContext context;
  proto::TierStatusReply reply;
  const grpc::Status status = stub->TierStatus(&context, {}, &reply);
  EXPECT_TRUE(status.ok()) << status.error_message();
  for (const auto& each : reply.tiers()) {
    if (each.tier() == tier) return each.health();
  }
  return "absent";
}

struct Outage {
  std::string tier;       // whose health must change
  Durability durability;  // of the puts that fail
  std::function<void()> begin;
  std::function<void()> end;
};

/// The load: one thread fetches objects that the node has in DRAM and on NVMe, and another one
/// stores objects with the durability that fails.
class OutageLoad {
 public:
  static constexpr uint64_t kBytes = 1'000'000;
  static constexpr uint64_t kSmallBytes = 16'000;  // of the objects that are put
  static constexpr int kNear = 48;                 // more than 32 MiB of DRAM hold

  OutageLoad(const NodeProcess& node, Durability durability)
      : reader_(node.endpoint()), writer_(node.endpoint()), durability_(durability) {}
  void fill() {
    for (int i = 0; i < kNear; ++i) {
      ASSERT_EQ(reader_.put(near(i), kBytes, Durability::nvme), StatusCode::kOk);
    }
  }
  void start() {
    threads_.emplace_back([this] {
      for (int i = 0; !over_; i = (i + 1) % kNear) {
        const Nanos begin = clock_.now();
        EXPECT_EQ(reader_.fetch(near(i), kBytes), StatusCode::kOk) << "a hit of another tier";
        slowest_ = std::max(slowest_, clock_.now() - begin);
        ++fetches_;
      }
    });
    threads_.emplace_back([this] {
      for (int i = 0; !over_; ++i) {
        const std::string name = "new" + std::to_string(i);
        const bool stored = writer_.put(name, kSmallBytes, durability_) == StatusCode::kOk;
        if (stored) stored_.push_back(name);
        ++(stored ? puts_ : refused_);
      }
    });
  }
  void stop() {
    over_ = true;
    for (std::thread& each : threads_) each.join();
    threads_.clear();
  }
  /// Acknowledged objects have the right bytes, or were evicted.
  void check_stored() {
    for (const std::string& name : stored_) {
      const StatusCode code = reader_.fetch(name, kSmallBytes);
      EXPECT_TRUE(code == StatusCode::kOk || code == StatusCode::kNotFound) << name_of(code);
    }
  }
  uint64_t puts() const { return puts_; }
  uint64_t refused() const { return refused_; }
  uint64_t fetches() const { return fetches_; }
  Nanos slowest() const { return slowest_; }

 private:
  static std::string near(int i) { return "near" + std::to_string(i); }
  const SystemClock clock_;
  TestClient reader_;
  TestClient writer_;
  const Durability durability_;
  std::atomic<bool> over_{false};
  std::atomic<uint64_t> puts_{0}, refused_{0}, fetches_{0};
  std::vector<std::string> stored_;
  Nanos slowest_{0};
  std::vector<std::thread> threads_;
};

/// TERRACE_OUTAGE_SECONDS; 2 by default, so that the tests are quick.
inline std::chrono::seconds outage_time() {
  const char* const set = std::getenv("TERRACE_OUTAGE_SECONDS");
  return std::chrono::seconds(set == nullptr ? 2 : std::max(1, std::atoi(set)));
}

inline void expect_survives(NodeProcess* node, const NodeLog& log, const Outage& outage) {
  using std::chrono::seconds;
  const SystemClock clock{};
  OutageLoad load(*node, outage.durability);
  load.fill();
  if (::testing::Test::HasFatalFailure()) return;
  ASSERT_TRUE(holds_within(seconds(20), [&] { return health_of(*node, outage.tier) == "ok"; }));
  const size_t lines_before = log.lines().size();
  load.start();
  EXPECT_TRUE(holds_within(seconds(20), [&] { return load.puts() > 2 && load.fetches() > 2; }));

  const Nanos began = clock.now();
  outage.begin();
  EXPECT_TRUE(holds_within(seconds(30), [&] { return health_of(*node, outage.tier) != "ok"; }));
  const std::string health = health_of(*node, outage.tier);
  const uint64_t fetches = load.fetches();
  EXPECT_TRUE(holds_within(seconds(20) + outage_time(), [&] {
    return clock.now() - began > outage_time() && load.refused() > 0 && load.fetches() > fetches;
  }));
  const uint64_t refused = load.refused();
  const uint64_t puts = load.puts();
  outage.end();
  const Nanos ended = clock.now();
  EXPECT_TRUE(holds_within(seconds(60), [&] { return load.puts() > puts + 2; })) << "it is back";
  const Nanos back = clock.now() - ended;
  EXPECT_TRUE(holds_within(seconds(60), [&] { return health_of(*node, outage.tier) == "ok"; }));
  load.stop();
  load.check_stored();

  const std::vector<std::string> lines = log.lines();
  const size_t written = lines.size() - lines_before;
  const auto minutes = (clock.now() - began) / seconds(60) + 1;
  EXPECT_LE(written, 10 * static_cast<size_t>(minutes));
  EXPECT_GE(written, 1u) << "nothing says what failed";
  std::printf(
      "outage %.1f s, health \"%s\"; %llu fetches, slowest %lld ms; %llu puts refused; back "
      "after %.1f s; %zu log lines\n",
      std::chrono::duration<double>(ended - began).count(), health.c_str(),
      static_cast<unsigned long long>(load.fetches()),
      static_cast<long long>(load.slowest() / milliseconds(1)),
      static_cast<unsigned long long>(refused), std::chrono::duration<double>(back).count(),
      written);
  for (size_t i = lines_before; i < lines.size(); ++i) std::printf("  %s\n", lines[i].c_str());
  std::fflush(stdout);
}
}  // namespace terrace::e2e
