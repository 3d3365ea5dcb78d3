// The node that a benchmark measures. The benchmark starts its own node in a temporary directory,
// unless --node names one. Single-threaded.
#pragma once
#include <memory>
#include <string>
#include <vector>

#include "client/terrace.h"
#include "tools/cli/command.h"
#include "tools/evaluation/bench/report.h"
#include "tools/evaluation/local_node.h"
#include "tools/evaluation/temporary_directory.h"

namespace terrace {

struct BenchNodeOptions {
  uint64_t dram_bytes = 0;
  uint64_t nvme_bytes = 0;  // 0: no NVMe tier
  std::vector<std::string> flags;
};

class BenchNode {
 public:
  /// Starts a node unless --node was given. Waits until every block of its data file was written,
  /// so that no measured write is the first one of a block. Errors as LocalNode::start().
  static StatusOr<std::unique_ptr<BenchNode>> start(const Globals& globals,
                                                    const BenchOptions& options,
                                                    const BenchNodeOptions& node);
  /// True if this object started the node. Only then are the statistics of its process available.
  bool own() const { return own_; }
  pid_t pid() const { return node_.pid(); }
  /// The options with which clients reach the node.
  const Globals& globals() const { return globals_; }
  /// The data file. Only for an own node with an NVMe tier.
  std::string data_path() const;
  /// A directory on the same file system as the node's data.
  const std::string& directory() const { return directory_.path(); }

  /// Stops the node (`hard`: with SIGKILL) and starts it again with the same data. Only for an own
  /// node.
  Status restart(bool hard);
  /// Kills the node with SIGKILL and starts it again. Returns the time until its ready line, and
  /// does not wait for anything else. Only for an own node.
  StatusOr<Nanos> kill_and_start();
  /// Takes effect at the next restart.
  void set_dram_bytes(uint64_t bytes) { options_.dram_bytes = bytes; }
  /// CPU time of this process and, if the node is an own one, of the node.
  Nanos cpu_time() const;
  /// CPU time of the node's data loop. 0: not an own node, or the kernel does not count it.
  Nanos loop_cpu_time() const;

 private:
  BenchNode(Globals globals, TemporaryDirectory directory)
      : globals_(std::move(globals)), directory_(std::move(directory)) {}
  Status launch();

  Globals globals_;
  TemporaryDirectory directory_;  // outlives the node
  LocalNodeOptions options_;
  bool own_ = false;
  LocalNode node_;
};
}  // namespace terrace
