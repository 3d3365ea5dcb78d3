// Runs a terraced on loopback with free ports, for replay, the demo and benchmarks. The node is
// killed when this process ends. Single-threaded. The thread that starts the node must exist as
// long as the node, because the kernel kills the node when this thread ends.
#pragma once
#include <sys/types.h>

#include <cstdint>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "base/system/handle.h"

namespace terrace {

struct LocalNodeOptions {
  std::string data_directory;  // empty: only a DRAM tier
  uint64_t dram_bytes = uint64_t{256} << 20;
  uint64_t nvme_bytes = 0;
  std::string log_file;            // receives the node's stderr; empty: /dev/null
  std::vector<std::string> flags;  // more flags for terraced, appended
  milliseconds ready_timeout{30'000};
};

class LocalNode {
 public:
  LocalNode() = default;
  /// Starts terraced and waits until it reports that it is ready. kNotFound: there is no terraced
  /// in the directory of this program. kUnavailable: it ended before it was ready; the message
  /// quotes its log. kDeadlineExceeded: it was not ready in time and was killed.
  static StatusOr<LocalNode> start(const LocalNodeOptions& options);
  LocalNode(LocalNode&&) noexcept = default;
  LocalNode& operator=(LocalNode&& other) noexcept;
  /// Kills the node if it still runs.
  ~LocalNode();

  std::string endpoint() const { return "127.0.0.1:" + std::to_string(control_port_); }
  uint16_t control_port() const { return control_port_; }
  uint16_t data_port() const { return data_port_; }
  uint16_t metrics_port() const { return metrics_port_; }
  pid_t pid() const { return pid_; }
  bool running() const { return bool{pidfd_}; }

  /// Sends SIGTERM, and SIGKILL after `timeout`. OK: the node ended with exit code 0.
  /// kDeadlineExceeded: it was killed. kUnavailable: it ended in another way, which the message
  /// names.
  Status stop(milliseconds timeout = milliseconds(15'000));
  /// Sends SIGKILL and waits until the node has ended.
  void kill();
  /// Send SIGSTOP and SIGCONT.
  void freeze();
  void thaw();

 private:
  Status spawn(const std::string& program, const LocalNodeOptions& options);
  Status wait_ready(const LocalNodeOptions& options);
  Status parse_ready(const std::string& line);
  bool wait_exit(milliseconds timeout, int* status);
  void signal(int number);

  pid_t pid_ = -1;
  Fd pidfd_;   // null: not running
  Fd output_;  // the node's stdout; stays open so that the node can continue to write
  uint16_t control_port_ = 0;
  uint16_t data_port_ = 0;
  uint16_t metrics_port_ = 0;
};
}  // namespace terrace
