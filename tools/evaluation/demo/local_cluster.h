// A controller and nodes that join it, on loopback. The destructor kills them. Blocking;
// single-threaded.
#pragma once
#include <map>
#include <string>

#include "tools/cli/local_node.h"

namespace terrace {

class LocalCluster {
 public:
  /// Comes before all other calls. `directory` gets the logs.
  Status start_controller(const std::string& directory);
  std::string controller() const { return controller_.endpoint(); }

  /// Starts an empty node that joins. A name that had a node before keeps its port.
  Status start_node(const std::string& name);
  LocalNode& node(const std::string& name) { return nodes_.at(name); }
  /// Runs `terrace cluster drain`. The error quotes its output.
  Status drain(const std::string& name);

 private:
  std::string directory_;
  LocalNode controller_;
  std::map<std::string, LocalNode> nodes_;
};
}  // namespace terrace
