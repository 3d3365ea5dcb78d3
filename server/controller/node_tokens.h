// The tokens that nodes may have. They are read again when the configuration file changes.
// Thread-safe.
#pragma once
#include <atomic>
#include <memory>
#include <mutex>
#include <string>
#include <vector>

#include "base/system/log.h"
#include "server/controller/controller_config.h"
#include "server/service/file_watch.h"

namespace terrace {

class NodeTokens {
 public:
  /// `config` is valid.
  explicit NodeTokens(const ControllerConfig& config);
  /// kUnauthenticated: no node has this token. Logs refusals at a limited rate.
  Status check(const std::string& token) const;
  /// Whether the newest file could not be used.
  bool refused() const { return refused_; }

 private:
  /// False: the new file cannot be used, and the old tokens stay in force.
  bool read();

  const ControllerConfig config_;
  mutable std::mutex mutex_;
  std::vector<std::string> digests_;  // guarded by mutex_
  std::atomic<bool> refused_{false};
  mutable FaultLog refusals_;
  std::unique_ptr<FileWatch> watch_;
};
}  // namespace terrace
