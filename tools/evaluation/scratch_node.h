// The node of a demo or a benchmark, with its files in a temporary directory. The destructor kills
// the node and deletes the directory. Blocking; single-threaded.
#pragma once
#include <memory>
#include <string>

#include "storage/types/store_config.h"
#include "tools/cli/local_node.h"
#include "tools/evaluation/temporary_directory.h"

namespace terrace {

class ScratchNode {
 public:
  /// Creates the directory in `parent`. Comes before all other calls.
  Status make_directory(const std::string& purpose, const std::string& parent);
  const std::string& directory() const { return directory_->path(); }
  /// Creates a directory for a shared tier in it, and returns its path.
  StatusOr<std::string> make_shared_directory() const;

  /// For the next start(), which sets the paths.
  LocalNodeOptions& options() { return options_; }
  /// Starts the node, with the data of the one before. Kills that one first if it still runs.
  /// Errors as LocalNode::start().
  Status start();
  /// Later nodes get the control port of this one, so that its clients find them.
  void keep_port();
  LocalNode& process() { return node_; }
  /// Has the paths of the node's data file and index. Only with an NVMe tier.
  StoreConfig files() const;

 private:
  std::unique_ptr<TemporaryDirectory> directory_;  // outlives the node
  LocalNodeOptions options_;
  LocalNode node_;
};
}  // namespace terrace
