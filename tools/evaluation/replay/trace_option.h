// The options that select the trace of a command.
#pragma once
#include <cstdint>
#include <string>
#include <vector>

#include "base/status.h"
#include "tools/cli/options.h"
#include "tools/trace/trace.h"

namespace terrace {

struct LoadedTrace {
  std::vector<TraceRequest> requests;
  uint32_t block_tokens = 0;
};

struct TraceOption {
  std::string name;  // a file, or "generated"
  uint64_t requests_max = 0;
  bool drop_partial_tail = false;

  /// Adds --trace, --requests and --drop-partial-tail. This object must exist until the parse has
  /// ended. `required`: the parse refuses a command line without --trace.
  void add_to(Command command, bool required = true);
  /// Reads or generates the trace. `seed`: only for a generated one. Returns the errors of
  /// TraceReader.
  StatusOr<LoadedTrace> load(uint64_t seed) const;
};
}  // namespace terrace
