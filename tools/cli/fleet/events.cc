// `terrace events`: prints what nodes store, move and remove.
#include "client/events.h"

#include <atomic>
#include <charconv>
#include <cstdio>
#include <memory>
#include <thread>

#include "base/text/printable.h"
#include "kernels/mutex.h"
#include "tools/cli/commands.h"
#include "tools/cli/connection.h"
#include "tools/cli/node_round.h"
#include "tools/cli/output.h"
#include "tools/cli/stop_signal.h"

namespace terrace {
namespace {
constexpr milliseconds kEventsWait{1'000};
constexpr milliseconds kEventsRetry{200};

struct EventsArguments {
  std::string ns;    // empty: all
  std::string from;  // a cursor; empty: now
  uint64_t count = 0;
  double seconds = 0;
};

std::string cursor_text(EventCursor cursor) {
  return std::to_string(cursor.log) + ":" + std::to_string(cursor.sequence);
}

StatusOr<EventCursor> parse_cursor(const std::string& text) {
  EventCursor cursor;
  if (text.empty()) return cursor;
  const char* const end = text.data() + text.size();
  const auto log = std::from_chars(text.data(), end, cursor.log);
  if (log.ec == std::errc() && log.ptr != end && *log.ptr == ':') {
    const auto sequence = std::from_chars(log.ptr + 1, end, cursor.sequence);
    if (sequence.ec == std::errc() && sequence.ptr == end) return cursor;
  }
  return error(StatusCode::kInvalidArgument,
               "--from " + shown_name(text) + ": want LOG:SEQUENCE, as an earlier run printed it");
}

/// The position of the batch's first event.
EventCursor begin_of(const EventBatch& batch) {
  return {batch.next.log, batch.next.sequence - batch.events.size()};
}

/// Prints the lines of all nodes. Thread-safe.
class EventPrinter {
 public:
  EventPrinter(const EventsArguments* arguments, bool json) : arguments_(*arguments), json_(json) {}

  /// Returns the cursor behind the last event that it has handled.
  EventCursor print(const std::string& node, const EventBatch& batch) {
    const MutexLock lock(&mutex_);
    EventCursor at = begin_of(batch);
    for (const TierChange& event : batch.events) {
      if (enough()) break;
      const std::string& ns = batch.namespaces.at(event.ns);
      ++at.sequence;
      if (arguments_.ns.empty() || ns == arguments_.ns) print_event(node, ns, event, at);
    }
    if (enough() || std::fflush(stdout) != 0) ask_to_stop();
    return at;
  }

  /// A line about the stream itself.
  void note(const std::string& node, const char* kind, EventCursor at, const std::string& text) {
    const MutexLock lock(&mutex_);
    if (json_) {
      const Json line = {
          {"event", kind}, {"node", node}, {"cursor", cursor_text(at)}, {"message", text}};
      std::printf("%s\n", line.text().c_str());
    } else {
      std::printf("%s  %s: %s\n", node.c_str(), kind, printable(text).c_str());
    }
    std::fflush(stdout);
  }

 private:
  bool enough() const TERRACE_REQUIRES(mutex_) {
    return arguments_.count != 0 && printed_ == arguments_.count;
  }
  void print_event(const std::string& node, const std::string& ns, const TierChange& event,
                   EventCursor next) TERRACE_REQUIRES(mutex_) {
    ++printed_;
    if (json_) {
      const Json line = {{"event", name_of(event.kind())},   {"node", node},
                         {"sequence", next.sequence - 1},    {"namespace", ns},
                         {"key", event.key.hex()},           {"before", tier_names(event.before)},
                         {"tiers", tier_names(event.after)}, {"cursor", cursor_text(next)}};
      std::printf("%s\n", line.text().c_str());
      return;
    }
    std::printf("%s  %s  %-7s  %s  key:%s  %s -> %s\n", node.c_str(),
                std::to_string(next.sequence - 1).c_str(), name_of(event.kind()),
                shown_name(ns).c_str(), event.key.hex().c_str(), tiers_text(event.before).c_str(),
                tiers_text(event.after).c_str());
  }

  const EventsArguments& arguments_;
  const bool json_;
  Mutex mutex_;
  uint64_t printed_ TERRACE_GUARDED_BY(mutex_) = 0;
};

/// Until stop_asked(). A node that has answered once is asked again after an outage.
Status follow_node(EventReader* reader, const std::string& node, EventCursor cursor,
                   EventPrinter* printer) {
  bool begun = false, silent = false;
  while (!stop_asked()) {
    const StatusOr<EventBatch> batch = reader->read(cursor, begun ? kEventsWait : milliseconds(0));
    const StatusCode code = batch.status().code();
    if (code == StatusCode::kCancelled && stop_asked()) break;
    if (!batch.ok()) {
      // A node that stops cancels the calls that still arrive.
      const bool passes = code == StatusCode::kUnavailable ||
                          code == StatusCode::kDeadlineExceeded || code == StatusCode::kCancelled;
      if (!begun || !passes) return batch.status();
      if (!std::exchange(silent, true))
        printer->note(node, "down", cursor, batch.status().message());
      wait_for_stop(kEventsRetry);
      continue;
    }
    const EventCursor first = begin_of(*batch);
    if (!std::exchange(begun, true))
      printer->note(node, "begin", first, "at " + cursor_text(first));
    if (std::exchange(silent, false)) printer->note(node, "up", first, "it answers again");
    if (batch->gap) {
      printer->note(node, "gap", first,
                    "events are lost: the node has restarted, a device has failed or returned, or "
                    "this reader was too slow");
    }
    cursor = printer->print(node, *batch);
  }
  if (begun) printer->note(node, "end", cursor, "continue with --from " + cursor_text(cursor));
  return ok_status();
}

StatusOr<int> follow_nodes(const EventsArguments& arguments, const Globals& globals) {
  TERRACE_ASSIGN_OR_RETURN(const ClientConfig config, client_config(globals));
  TERRACE_ASSIGN_OR_RETURN(const EventCursor from, parse_cursor(arguments.from));
  const std::vector<std::string> nodes = NodeRound(globals, Scope::named).nodes();
  if (!arguments.from.empty() && nodes.size() > 1) {
    return error(StatusCode::kInvalidArgument, "--from is of one node: name that one with --node");
  }
  std::vector<std::unique_ptr<EventReader>> readers(nodes.size());
  for (size_t i = 0; i < nodes.size(); ++i) {
    TERRACE_ASSIGN_OR_RETURN(readers[i], EventReader::open(config, nodes[i]));
  }
  stop_on_signals();
  EventPrinter printer(&arguments, globals.json);
  std::atomic<size_t> failed = 0;
  std::vector<std::jthread> threads;
  threads.reserve(nodes.size());
  for (size_t i = 0; i < nodes.size(); ++i) {
    threads.emplace_back([&, i] {
      const Status ended = follow_node(readers[i].get(), nodes[i], from, &printer);
      if (ended.ok()) return;
      if (globals.json) {
        printer.note(nodes[i], "error", {}, ended.to_string());
      } else {
        report_failure(globals, "events", ended);
      }
      if (++failed == nodes.size()) ask_to_stop();
    });
  }
  const std::chrono::duration<double> limit(arguments.seconds);
  while (!wait_for_stop(limit.count() > 0 ? std::chrono::round<Nanos>(limit) : kEventsWait)) {
    if (limit.count() > 0) ask_to_stop();
  }
  for (const std::unique_ptr<EventReader>& reader : readers) reader->close();
  threads.clear();
  return failed == 0 ? kExitOk : kExitError;
}
}  // namespace

void add_events(Command app, Invocation* invocation) {
  const Command command = app.add_command(
      "events", "Show what nodes store, move and remove for the tenant, until Ctrl-C");
  const auto arguments = std::make_shared<EventsArguments>();
  command.add_option("--namespace", &arguments->ns, "Show only the events of this namespace");
  command.add_option("--from", &arguments->from, "Continue at this cursor of an earlier run");
  command.add_option("--count", &arguments->count, "Stop after so many events");
  command.add_duration("--seconds", &arguments->seconds, "Stop after this time");
  command.footer(
      examples("  terrace events\n"
               "  terrace --scope cluster events --json     # one object on each line\n"
               "  terrace events --from 8817365021:52 --count 100\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) {
      const StatusOr<int> code = follow_nodes(*arguments, globals);
      return code.ok() ? *code : report_failure(globals, "events", code.status());
    };
  });
}
}  // namespace terrace
