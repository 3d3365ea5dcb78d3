// `terrace trace`: records what clients ask a node for, and works on files with such traces.
#include "tools/cli/commands.h"
#include "tools/cli/trace/trace_files.h"

namespace terrace {

void OutputFormat::add_to(Command command) {
  command.add_choice("--format", &choice,
                     {{"kvt", Choice::kvt}, {"mooncake", Choice::mooncake}, {"qwen", Choice::qwen}},
                     "Format of the new file; default: by its extension (.kvt, .jsonl)");
}

TraceFormat OutputFormat::of(const std::string& path, TraceFormat json_format) const {
  if (choice == Choice::kvt) return TraceFormat::kvt;
  if (choice == Choice::mooncake) return TraceFormat::mooncake_jsonl;
  if (choice == Choice::qwen) return TraceFormat::qwen_jsonl;
  return path.find(".json") == std::string::npos ? TraceFormat::kvt : json_format;
}

void add_trace(Command app, Invocation* invocation) {
  const Command trace = app.add_command("trace", "Record, inspect and convert traces of requests");
  trace.require_command();
  add_trace_record(trace, invocation);
  add_trace_stats(trace, invocation);
  add_trace_convert(trace, invocation);
  add_trace_anonymise(trace, invocation);
  trace.footer(
      examples("  terrace trace record --seconds 3600 monday.kvt.zst\n"
               "  terrace trace stats monday.kvt.zst\n"
               "  terrace sim --trace monday.kvt.zst --policy all --capacity 1%,5%,20%\n"));
}
}  // namespace terrace
