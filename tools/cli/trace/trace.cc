// `terrace trace`: records what clients ask a node for, and works on files with such traces.
#include <filesystem>

#include "tools/cli/commands.h"
#include "tools/cli/trace/trace_files.h"
#include "tools/trace/trace_format.h"

namespace terrace {

void OutputFormat::add_to(Command command) {
  command.add_choice("--format", &choice,
                     {{"kvt", Choice::kvt}, {"mooncake", Choice::mooncake}, {"qwen", Choice::qwen}},
                     "Format of the new file; default: by its extension (.kvt, .jsonl)");
}

TraceFormat OutputFormat::of(const std::string& path, uint32_t block_tokens) const {
  if (choice == Choice::kvt) return TraceFormat::kvt;
  if (choice == Choice::mooncake) return TraceFormat::mooncake_jsonl;
  if (choice == Choice::qwen) return TraceFormat::qwen_jsonl;
  const std::string name = std::filesystem::path(path).filename();
  if (name.find(".json") == std::string::npos) return TraceFormat::kvt;
  return block_tokens == kQwenBlockTokens ? TraceFormat::qwen_jsonl : TraceFormat::mooncake_jsonl;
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
