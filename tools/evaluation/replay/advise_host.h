// `terrace advise --host-dram`: how many users one host serves, and how long its drives last.
#pragma once
#include <cstdint>
#include <vector>

#include "tools/cli/options.h"
#include "tools/evaluation/commands.h"
#include "tools/evaluation/sim/host_sim.h"
#include "tools/trace/loaded_trace.h"

namespace terrace {

struct HostQuestion {
  SimulatedHost host;  // it is asked if dram_bytes is above 0
  double rated_drive_writes_per_day = 1;
  double goal_s = 0;
  double percentile = 0;
  uint64_t seed = 0;
  std::vector<Option> details{};  // the options that need --host-dram

  /// Adds the options that only this question has. This object must exist until the parse has
  /// ended. Returns the option that asks it.
  Option add_to(Command command);
  /// kInvalidArgument: the command line has one of the details, but does not ask the question.
  Status check() const;
};

/// Prints the answer, and returns the exit code. The trace has a block.
int advise_host(const HostQuestion& question, const LoadedTrace& trace, const Globals& globals);
}  // namespace terrace
