// What the commands of `terrace trace` have in common: the format of a new trace, and its file,
// which never stays half written. Single-threaded.
#pragma once
#include <optional>
#include <string>

#include "base/status.h"
#include "tools/cli/command.h"
#include "tools/trace/trace_writer.h"

namespace terrace {

struct OutputFormat {
  enum class Choice : uint8_t { by_name, kvt, mooncake, qwen };
  Choice choice = Choice::by_name;
  void add_to(Command command);
  /// By the name of the file: .jsonl and .json have the JSON format for blocks of this size, and
  /// all others are .kvt.
  TraceFormat of(const std::string& path, uint32_t block_tokens) const;
};

void add_trace_record(Command trace, Invocation* invocation);
void add_trace_stats(Command trace, Invocation* invocation);
void add_trace_convert(Command trace, Invocation* invocation);
void add_trace_anonymise(Command trace, Invocation* invocation);
}  // namespace terrace
