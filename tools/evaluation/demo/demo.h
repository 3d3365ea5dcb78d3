// What the demos share: the options, a node of their own, and checks that they print as they run.
// Blocking; single-threaded.
#pragma once
#include <string>

#include "tools/cli/command.h"
#include "tools/cli/output.h"
#include "tools/evaluation/scratch_node.h"

namespace terrace {

struct DemoOptions {
  std::string docs;   // empty: the checkout's docs
  std::string model;  // empty: the built-in model
  uint32_t documents = 2;
  uint32_t document_tokens = 1024;     // most tokens per document
  uint32_t rounds = 1;                 // per question, cold and warm; the medians are reported
  std::string directory = "/var/tmp";  // where the node's files go
  bool slow_link = true;               // ask one question over a slow link, too
  bool tiers = false;                  // run the demo of the tiers
  bool cluster = false;                // run the demo of a cluster
};

class Demo {
 public:
  Demo(DemoOptions options, Globals globals)
      : options_(std::move(options)), globals_(std::move(globals)) {}
  virtual ~Demo() = default;
  /// Runs the steps, prints the result and returns the exit code.
  int run();

 protected:
  /// Starts the node and does all checks. An error ends the demo; a check that fails does not.
  virtual Status steps() = 0;
  /// Prints the text, unless the output is JSON.
  void say(const std::string& text) const;
  void check(const std::string& name, bool held, const std::string& detail);

  const DemoOptions options_;
  const Globals globals_;
  const SystemClock clock_{};
  ScratchNode node_;             // has its directory when steps() runs
  Json facts_ = Json::object();  // more fields for the JSON report

 private:
  Json checks_ = Json::array();
  size_t count_ = 0;
  size_t held_ = 0;
};

int run_engine_demo(const DemoOptions& options, const Globals& globals);
int run_tier_demo(const DemoOptions& options, const Globals& globals);
int run_cluster_demo(const DemoOptions& options, const Globals& globals);
}  // namespace terrace
