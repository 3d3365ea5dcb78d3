// A real node process on free loopback ports, its directory, and a client with registered memory.
// The destructors end the process and remove the directory.
#pragma once
#include <gtest/gtest.h>
#include <sys/types.h>

#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "base/system/buffer.h"
#include "base/system/prng.h"
#include "client/terrace.h"
#include "tools/cli/child_process.h"

namespace terrace::e2e {

/// A scratch directory that is removed with everything in it.
class ScratchDirectory {
 public:
  ScratchDirectory();
  ~ScratchDirectory();
  const std::string& path() const { return path_; }

 private:
  std::string path_;
};

/// The path of a program beside the test program.
std::string program_path(const std::string& name);
/// A port in the line that a server prints when it is ready.
uint16_t port_in(const std::string& line, const std::string& name);

/// The program terraced. SIGKILLed on destruction unless it has ended.
class NodeProcess : public ChildProcess {
 public:
  /// Starts it with --dev, free ports and `flags`, and waits until its DRAM is populated.
  /// `prepare` runs in the new process before the program.
  explicit NodeProcess(std::vector<std::string> flags, const std::function<void()>& prepare = {})
      : NodeProcess({program_path("terraced"), "--data-port", "0"}, flags, prepare) {}
  ~NodeProcess() { kill(); }  // before its output closes
  std::string endpoint() const { return "127.0.0.1:" + std::to_string(control_port_); }
  uint16_t control_port() const { return control_port_; }
  uint16_t data_port() const { return data_port_; }
  uint16_t metrics_port() const { return metrics_port_; }
  /// A counter of its status; 0 if there is none with this name.
  uint64_t counter(const std::string& name) const;
  /// The sum of a metric over all its labels; -1 if there is no such metric.
  double metric(const std::string& name) const;
  /// Flips a bit of the first of these bytes, wherever its DRAM has them. False: it has not.
  bool damage_dram(std::span<const std::byte> known) const;

 protected:
  /// `words`: the program and its first flags.
  NodeProcess(std::vector<std::string> words, const std::vector<std::string>& flags,
              const std::function<void()>& prepare);

 private:
  Fd out_;
  uint16_t control_port_ = 0;
  uint16_t data_port_ = 0;
  uint16_t metrics_port_ = 0;
};

/// The program terrace-controller, started like a node. It has no data port and no counters.
class DevController : public NodeProcess {
 public:
  DevController() : NodeProcess({program_path("terrace-controller")}, {}, {}) {}
};

/// A process with a client, for a test to kill. It is this program, which runs the current test
/// again: a forked process could not use gRPC. SIGKILLed on destruction.
class ClientProcess : public ChildProcess {
 public:
  /// Starts it, and waits until it calls report_and_pause() or ends.
  explicit ClientProcess(const NodeProcess& node);
  bool succeeded() const { return succeeded_; }

  /// In the new process, the node's endpoint. In the first one, null.
  static const char* endpoint();
  [[noreturn]] static void report_and_pause(bool succeeded);

 private:
  bool succeeded_ = false;
};

/// A test that runs once for each data path. Its clients use this path.
class OverEachPath : public ::testing::TestWithParam<DataPath> {
 protected:
  void SetUp() override { path() = GetParam(); }
  void TearDown() override { path() = DataPath::automatic; }

 private:
  friend class TestClient;
  static DataPath& path();
};
std::string name_of_path(const ::testing::TestParamInfo<DataPath>& info);

/// A client in namespace "test" (raw objects, unless a fingerprint is given) with one region.
class TestClient {
 public:
  explicit TestClient(const std::string& endpoint, uint64_t memory_bytes = 64u << 20,
                      const Fingerprint& fingerprint = raw_fingerprint())
      : TestClient(std::vector<std::string>{endpoint}, memory_bytes, fingerprint) {}
  /// A client of several nodes.
  explicit TestClient(const std::vector<std::string>& endpoints, uint64_t memory_bytes = 64u << 20,
                      const Fingerprint& fingerprint = raw_fingerprint());
  /// A client with this configuration.
  explicit TestClient(const ClientConfig& config, uint64_t memory_bytes = 64u << 20,
                      const Fingerprint& fingerprint = raw_fingerprint());
  static Fingerprint raw_fingerprint();
  static ClientConfig config(const std::string& endpoint);

  Client& sdk() { return *client_; }
  NamespaceId ns() const { return ns_; }
  std::span<std::byte> memory() { return memory_.span(); }
  RegionId region() const { return region_; }
  ChunkKey key(const std::string& name);

  /// Stores content(name, bytes) and waits. Returns the key's code.
  StatusCode put(const std::string& name, uint64_t bytes, Durability durability,
                 uint32_t sections = 1);
  /// Starts to store content(name, bytes) as one section, with a deadline of 5 s. The bytes are at
  /// offset `at` of the memory.
  StatusOr<OpId> start_put(const std::string& name, uint64_t bytes, Durability durability,
                           uint64_t at);
  /// Fetches the whole object and compares every byte with those that put() stored. If one differs
  /// although the client reports OK, the test fails and the result is kDataLoss.
  StatusCode fetch(const std::string& name, uint64_t bytes, Completion* completion = nullptr);
  /// The bytes of the object `name`, which follow from its name.
  static std::vector<std::byte> content(const std::string& name, uint64_t bytes);

 private:
  AlignedBuffer memory_;
  std::unique_ptr<Client> client_;
  NamespaceId ns_{};
  RegionId region_{};
};

/// Puts an object in DRAM, and repeats that for up to 10 s while the node has no room for it.
StatusCode put_surely(TestClient* client, const std::string& name, uint64_t bytes,
                      uint32_t sections = 1);
/// Waits until the condition holds, and returns whether it does within the limit.
bool holds_within(std::chrono::seconds limit, const std::function<bool()>& condition);
/// Waits up to 10 s until the node's counter has this value.
bool comes_to(const NodeProcess& node, const std::string& counter, uint64_t value);
/// Returns a copy of the view's bytes. The view must be in host memory.
std::vector<std::byte> bytes_of(const ObjectView& view);
}  // namespace terrace::e2e
