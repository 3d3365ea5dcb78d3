// Real servers for tests: terrace-controller, and etcd on loopback. Their destructors kill them.
#pragma once
#include <signal.h>
#include <sys/types.h>

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "server/controller/stores/etcd_config.h"
#include "tests/e2e/reserved_port.h"
#include "tools/cli/child_process.h"

namespace terrace::e2e {

/// A program with its output in a file.
class ServerProcess : public ChildProcess {
 public:
  /// Starts `words`, of which the first is the program.
  ServerProcess(std::vector<std::string> words, std::string log);
  /// Sends the signal, and returns the result of wait().
  int end(int number) {
    signal(number);
    return wait();
  }
  /// Waits until the output has a line with `text`, and returns the line.
  std::string line_with(const std::string& text) const;
  std::string output() const;

 private:
  const std::string log_;
};

/// terrace-controller with --dev on free ports.
class ControllerProcess {
 public:
  /// Waits until it listens. `directory` gets its log.
  ControllerProcess(const std::string& directory, const std::vector<std::string>& flags);
  std::string endpoint() const { return "127.0.0.1:" + std::to_string(control_port_); }
  uint16_t metrics_port() const { return metrics_port_; }
  ServerProcess& process() { return *process_; }

 private:
  std::unique_ptr<ServerProcess> process_;
  uint16_t control_port_ = 0;
  uint16_t metrics_port_ = 0;
};

/// A server of etcd that is a cluster of its own. It can be stopped and started again with its
/// data.
class EtcdProcess {
 public:
  /// Whether this machine has the program (tools/setup --etcd).
  static bool installed();
  explicit EtcdProcess(std::string directory);
  /// Waits until it answers.
  void start();
  void stop();
  EtcdConfig config() const;

 private:
  const std::string directory_;
  const ReservedPort port_;
  const ReservedPort peer_port_;
  std::unique_ptr<ServerProcess> process_;
};
}  // namespace terrace::e2e
