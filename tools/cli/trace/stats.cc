// `terrace trace stats`: what a trace contains, and what the best possible cache would hit.
#include <cstdio>
#include <memory>

#include "tools/cli/output.h"
#include "tools/cli/trace/reading_options.h"
#include "tools/cli/trace/trace_files.h"
#include "tools/trace/trace_reader.h"
#include "tools/trace/trace_statistics.h"

namespace terrace {
namespace {

struct TraceFacts {
  TraceFormat format = TraceFormat::kvt;
  uint32_t block_tokens = 0;
  uint64_t out_of_order = 0;
  TraceStatistics::Result result;
};

StatusOr<TraceFacts> read_trace(const std::string& path, const TraceReading& reading,
                                bool progress) {
  TERRACE_ASSIGN_OR_RETURN(TraceReader reader, TraceReader::open(path, reading));
  const auto statistics = std::make_unique<TraceStatistics>();
  Progress bar("trace", 0, progress);
  TraceRequest request;
  for (uint64_t read = 1;; ++read) {
    TERRACE_ASSIGN_OR_RETURN(const bool more, reader.next(&request));
    if (!more) break;
    statistics->add(request);
    if (read % 1000 == 0) bar.show(read, human_count(read) + " requests");
  }
  return TraceFacts{reader.format(), reader.block_tokens(), reader.out_of_order(),
                    statistics->result()};
}

Json to_json(const std::string& path, const TraceFacts& facts) {
  const TraceStatistics::Result& r = facts.result;
  return {{"command", "trace stats"},
          {"ok", true},
          {"file", path},
          {"format", name_of(facts.format)},
          {"block_tokens", facts.block_tokens},
          {"requests", r.requests},
          {"seconds", r.seconds},
          {"references", r.references},
          {"unique_blocks", r.unique_blocks},
          {"block_hit_max", r.block_hit_max},
          {"estimated", r.estimated},
          {"sessions", r.sessions},
          {"input_tokens", r.input_tokens},
          {"output_tokens", r.output_tokens},
          {"blocks_p50", r.blocks.quantile(0.5)},
          {"blocks_p99", r.blocks.quantile(0.99)},
          {"reuse_seconds_p50", r.reuse_seconds.quantile(0.5)},
          {"reuse_seconds_p90", r.reuse_seconds.quantile(0.9)},
          {"out_of_order", facts.out_of_order}};
}

void print_text(const TraceFacts& facts) {
  const TraceStatistics::Result& r = facts.result;
  const auto duration = [](double seconds) {
    return human_duration(Nanos(static_cast<int64_t>(seconds * 1e9)));
  };
  const std::string about = r.estimated ? "about " : "";
  Table table({"format", std::string(name_of(facts.format)) + ", blocks of " +
                             human_count(facts.block_tokens) + " tokens"},
              true);
  table.add({"requests", human_count(r.requests) + " in " + duration(r.seconds)});
  table.add({"blocks", human_count(r.references) + ", of them " + about +
                           human_count(r.unique_blocks) + " different"});
  table.add({"hits", about + fixed(r.block_hit_max, 2) + " % with an unlimited cache"});
  table.add({"per request", "half have at most " + fixed(r.blocks.quantile(0.5), 0) +
                                " blocks, 99 % at most " + fixed(r.blocks.quantile(0.99), 0)});
  table.add({"time to reuse", "half within " + duration(r.reuse_seconds.quantile(0.5)) +
                                  ", 90 % within " + duration(r.reuse_seconds.quantile(0.9))});
  table.add({"tokens",
             human_count(r.input_tokens) + " input, " + human_count(r.output_tokens) + " output"});
  if (r.sessions > 0) table.add({"conversations", about + human_count(r.sessions)});
  if (facts.out_of_order > 0) {
    table.add({"out of order", human_count(facts.out_of_order) + " requests, sorted by time"});
  }
  std::printf("%s", table.text().c_str());
}
}  // namespace

void add_trace_stats(Command trace, Invocation* invocation) {
  const Command command = trace.add_command("stats", "Show what a trace contains");
  const auto path = std::make_shared<std::string>();
  command.add_option("FILE", path.get(), kTraceInputHelp).required();
  const auto reading = std::make_shared<TraceReading>();
  add_reading_options(command, reading.get());
  command.footer(
      examples("  terrace trace stats mooncake_conversation.kvt.zst\n"
               "  terrace trace stats requests.jsonl --json\n"));
  command.when_chosen([path, reading, invocation] {
    invocation->run = [path, reading](const Globals& globals) {
      const StatusOr<TraceFacts> facts = read_trace(*path, *reading, !globals.json);
      if (!facts.ok()) return report_failure(globals, "trace stats", facts.status());
      if (globals.json) {
        print_json(to_json(*path, *facts));
      } else {
        print_text(*facts);
      }
      return kExitOk;
    };
  });
}
}  // namespace terrace
