// The options of every command that reads a trace. They decide what its file leaves open.
#pragma once
#include "tools/cli/options.h"
#include "tools/trace/trace.h"

namespace terrace {

inline constexpr char kTraceInputHelp[] =
    "Mooncake, Qwen-Bailian or WEKA JSON, or .kvt; plain, .gz or .zst; or a folder of sessions";

/// `reading` must exist until the parse has ended.
inline void add_reading_options(Command command, TraceReading* reading) {
  command.add_choice<Nanos>(
      "--time-unit", &reading->time_unit,
      {{"s", seconds(1)}, {"ms", milliseconds(1)}, {"us", microseconds(1)}, {"ns", Nanos(1)}},
      "Unit of the trace's times; default: by its format, or Unix time");
  command
      .add_option("--block-tokens", &reading->block_tokens,
                  "Tokens of a block, if the trace does not state them")
      .range(1U, kTraceBlockTokensMax);
  command.add_choice(
      "--joined", &reading->joined, {{"merge", JoinedLogs::merge}, {"append", JoinedLogs::append}},
      "For a file with several logs: whether they ran at the same time, or one after the other");
  command.add_flag("--separate-ids", &reading->separate_ids,
                   "Each log or session in the file has its own ids of blocks");
  command
      .add_option("--concurrent-sessions", &reading->concurrent_sessions,
                  "WEKA sessions that run at a time; default: all start together")
      .range(1U, 1U << 30);
  command
      .add_size(
          "--sort-memory", &reading->sort_bytes,
          "Memory for sorting requests by time; default: 256MiB, for sessions 1/4 of the memory")
      .range(uint64_t{1} << 20, uint64_t{1} << 48);
}
}  // namespace terrace
