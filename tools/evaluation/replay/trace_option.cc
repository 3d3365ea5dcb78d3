#include "tools/evaluation/replay/trace_option.h"

#include <cstdio>

#include "tools/cli/trace/reading_options.h"

namespace terrace {
namespace {

/// Removes the request's last block if the tokens do not fill it.
void drop_tail(uint32_t block_tokens, TraceRequest* request) {
  if (request->input_tokens < request->block_ids.size() * uint64_t{block_tokens} &&
      !request->block_ids.empty()) {
    request->block_ids.pop_back();
  }
}
}  // namespace

void TraceOption::add_to(Command command, bool required) {
  const Option trace =
      command.add_option("--trace", &name, std::string(kTraceInputHelp) + "; or: generated");
  if (required) trace.required();
  command.add_option("--requests", &requests_max, "Use only so many of the first requests; 0: all")
      .range(uint64_t{0}, uint64_t{100'000'000})
      .show_default();
  command.add_flag("--drop-partial-tail", &drop_partial_tail,
                   "Leave out a request's last block when its tokens do not fill it");
  add_reading_options(command, &reading);
}

StatusOr<LoadedTrace> TraceOption::load(uint64_t seed) const {
  LoadedTrace out;
  if (name == "generated") {
    TraceShape shape;
    if (requests_max > 0) shape.requests = static_cast<uint32_t>(requests_max);
    TERRACE_ASSIGN_OR_RETURN(out, load_generated_trace(shape, seed, memory_for_traces()));
  } else {
    TERRACE_ASSIGN_OR_RETURN(TraceReader reader, TraceReader::open(name, reading));
    if (reader.format() == TraceFormat::weka && reading.concurrent_sessions == 0 &&
        reading.joined == JoinedLogs::refuse) {
      std::fputs("note: all sessions start together; --concurrent-sessions sets another load\n",
                 stderr);
    }
    TERRACE_ASSIGN_OR_RETURN(out, load_trace(std::move(reader), requests_max, memory_for_traces()));
  }
  if (drop_partial_tail) {
    for (TraceRequest& request : out.requests) drop_tail(out.block_tokens, &request);
  }
  return out;
}
}  // namespace terrace
