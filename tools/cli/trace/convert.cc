// `terrace trace convert` and `terrace trace anonymise`: copy a trace, request by request.
#include <cstdio>
#include <functional>
#include <memory>

#include "base/system/salted_names.h"
#include "base/text/printable.h"
#include "tools/cli/clean_up.h"
#include "tools/cli/output.h"
#include "tools/cli/trace/reading_options.h"
#include "tools/cli/trace/trace_files.h"
#include "tools/trace/trace_format.h"
#include "tools/trace/trace_reader.h"

namespace terrace {
namespace {

struct CopyArguments {
  std::string input, output;
  OutputFormat format;
  TraceReading reading;
};
using Change = std::function<void(TraceRequest*)>;

struct Copied {
  uint64_t requests = 0;
  uint64_t references = 0;
};

StatusOr<Copied> copy_trace(const CopyArguments& arguments, const Change& change, bool progress) {
  TERRACE_ASSIGN_OR_RETURN(TraceReader reader,
                           TraceReader::open(arguments.input, arguments.reading));
  const TraceFormat format = arguments.format.of(arguments.output, reader.block_tokens());
  TERRACE_ASSIGN_OR_RETURN(TraceWriter writer,
                           TraceWriter::create(arguments.output, format, reader.block_tokens()));
  Progress bar("trace", 0, progress);
  TraceRequest request;
  Copied copied;
  for (;;) {
    TERRACE_ASSIGN_OR_RETURN(const bool more, reader.next(&request));
    if (!more) break;
    change(&request);
    TERRACE_RETURN_IF_ERROR(writer.write(request));
    copied.references += request.block_ids.size();
    if (++copied.requests % 1000 == 0) {
      bar.show(copied.requests, human_count(copied.requests) + " requests");
    }
  }
  TERRACE_RETURN_IF_ERROR(writer.finish());
  return copied;
}

int run_copy(const CopyArguments& arguments, const char* command, const Change& change,
             const Globals& globals) {
  const std::string unfinished = unfinished_path(arguments.output);
  if (!unfinished.empty()) remove_at_end(unfinished);
  const auto copied = copy_trace(arguments, change, !globals.json);
  if (!unfinished.empty()) keep_at_end(unfinished);
  if (!copied.ok()) return report_failure(globals, command, copied.status());
  if (arguments.output == "-") return kExitOk;
  if (globals.json) {
    print_json({{"command", command},
                {"ok", true},
                {"output", arguments.output},
                {"requests", copied->requests},
                {"references", copied->references}});
  } else {
    std::printf("%s: %s requests, %s blocks\n", shown_name(arguments.output).c_str(),
                human_count(copied->requests).c_str(), human_count(copied->references).c_str());
  }
  return kExitOk;
}

std::shared_ptr<CopyArguments> add_files(Command command) {
  auto arguments = std::make_shared<CopyArguments>();
  command.add_option("IN", &arguments->input, kTraceInputHelp).required();
  command
      .add_option("OUT", &arguments->output,
                  "New file, compressed if it ends in .gz or .zst; -: standard output")
      .required();
  arguments->format.add_to(command);
  add_reading_options(command, &arguments->reading);
  return arguments;
}
}  // namespace

void add_trace_convert(Command trace, Invocation* invocation) {
  const Command command = trace.add_command("convert", "Write a trace in another format");
  const auto arguments = add_files(command);
  command.footer(
      examples("  terrace trace convert requests.jsonl.gz requests.kvt.zst\n"
               "  terrace trace convert monday.kvt monday.jsonl --format mooncake\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) {
      return run_copy(
          *arguments, "trace convert", [](TraceRequest*) {}, globals);
    };
  });
}

void add_trace_anonymise(Command trace, Invocation* invocation) {
  const Command command = trace.add_command(
      "anonymise",
      "Replace the ids of blocks and conversations by random ones; equal ones stay "
      "equal. Times, lengths, types and turns stay");
  const auto arguments = add_files(command);
  command.footer(examples("  terrace trace anonymise internal.jsonl public.kvt.zst\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) {
      SaltedNames blocks;
      SaltedNames sessions;
      const auto change = [&](TraceRequest* request) {
        for (uint64_t& id : request->block_ids) id = blocks.of(id);
        if (request->session < 0) return;
        const uint64_t session = sessions.of(static_cast<uint64_t>(request->session));
        request->session = static_cast<int64_t>(session);
      };
      return run_copy(*arguments, "trace anonymise", change, globals);
    };
  });
}
}  // namespace terrace
