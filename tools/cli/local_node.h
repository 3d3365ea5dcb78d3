// Runs a terraced on loopback with free ports, for replay, the demos and benchmarks. The node is
// killed when this process ends. Single-threaded. The thread that starts the node must exist as
// long as the node, because the kernel kills the node when this thread ends.
#pragma once
#include <cstdint>
#include <string>
#include <vector>

#include "tools/cli/child_process.h"

namespace terrace {

struct LocalNodeOptions {
  std::string data_directory;  // empty: only a DRAM tier
  uint64_t dram_bytes = uint64_t{256} << 20;
  uint64_t nvme_bytes = 0;
  std::string log_file;            // receives the node's stderr; empty: /dev/null
  std::vector<std::string> flags;  // more flags for terraced, appended
  milliseconds ready_timeout{30'000};
  std::string program;  // empty: the terraced beside this program
};

/// The destructor kills the node if it still runs.
class LocalNode {
 public:
  /// Starts terraced and waits until it reports that it is ready. kNotFound: there is no terraced
  /// in the directory of this program. kUnavailable: it ended before it was ready; the message
  /// quotes its log. kDeadlineExceeded: it was not ready in time and was killed.
  static StatusOr<LocalNode> start(const LocalNodeOptions& options);
  /// As start(), for a terrace-controller.
  static StatusOr<LocalNode> start_controller(const std::string& log_file);

  std::string endpoint() const { return "127.0.0.1:" + std::to_string(control_port_); }
  uint16_t control_port() const { return control_port_; }
  /// -1 after the node's end.
  pid_t pid() const { return process_.pid(); }

  /// Sends SIGTERM, and SIGKILL after `timeout`. OK: the node ended with exit code 0.
  /// kDeadlineExceeded: it was killed. kUnavailable: it ended in another way, which the message
  /// names.
  Status stop(milliseconds timeout = milliseconds(15'000));
  /// Sends SIGKILL and waits until the node has ended.
  void kill() { process_ = {}; }
  /// Sends the signal, if the node still runs.
  void signal(int number) const { process_.signal(number); }

 private:
  static StatusOr<LocalNode> run(std::vector<std::string> arguments,
                                 const LocalNodeOptions& options);
  Status spawn(std::vector<std::string> arguments, const LocalNodeOptions& options);
  Status wait_ready(const LocalNodeOptions& options);
  Status parse_ready(const std::string& line);
  bool ends_within(milliseconds timeout);

  std::string name_;  // of the program
  Fd output_;         // the node's stdout; stays open so that the node can continue to write
  ChildProcess process_;
  uint16_t control_port_ = 0;
};
}  // namespace terrace
