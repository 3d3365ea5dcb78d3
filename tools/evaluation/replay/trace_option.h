// The options that select the trace of a command.
#pragma once
#include <cstdint>
#include <string>

#include "base/status.h"
#include "tools/cli/options.h"
#include "tools/trace/loaded_trace.h"

namespace terrace {

struct TraceOption {
  std::string name;  // a file, or "generated"
  uint64_t requests_max = 0;
  bool drop_partial_tail = false;
  TraceReading reading;

  /// Adds --trace and the options for the fields above. This object must exist until the parse has
  /// ended. `required`: the parse refuses a command line without --trace.
  void add_to(Command command, bool required = true);
  /// Reads or generates the trace. `seed`: only for a generated one. Returns the errors of
  /// TraceReader and load_trace().
  StatusOr<LoadedTrace> load(uint64_t seed) const;
};
}  // namespace terrace
