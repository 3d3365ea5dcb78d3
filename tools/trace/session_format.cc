#include "tools/trace/session_format.h"

#include <algorithm>
#include <array>
#include <nlohmann/json.hpp>
#include <optional>
#include <string>
#include <tuple>
#include <utility>

#include "base/system/machine_memory.h"
#include "base/text/ascii.h"
#include "base/text/printable.h"
#include "tools/trace/trace_format.h"

namespace terrace {
namespace {
constexpr size_t kAgentDepthMax = 32;
constexpr long double kTimeRounding = 1e-3L;  // the published traces have milliseconds

/// A session, a sub-agent or a request, as the file states it.
struct SessionEntry {
  bool is_agent() const { return marked_agent || !entries.empty(); }

  TraceRecord record;
  std::vector<SessionEntry> entries;
  bool has_time = false;
  bool has_list = false;
  bool marked_agent = false;
};

/// Collects one session from the parser's events, whatever the order of its fields. A session can
/// have 10^8 ids, so the handler keeps them as runs and builds no JSON tree.
class SessionHandler final : public nlohmann::json_sax<nlohmann::json> {
 public:
  SessionHandler(std::string_view text, uint64_t bytes, uint64_t bytes_max)
      : text_(text), bytes_(bytes), bytes_max_(bytes_max) {}

  Status parse() {
    nlohmann::json::sax_parse(text_.begin(), text_.end(), this);
    return problem_;
  }
  SessionEntry& session() { return session_; }
  bool has_global_ids() const { return global_; }
  uint64_t bytes() const { return bytes_; }

  // Tools for tables write null for each field that only other entries have.
  bool null() override { return inside_ == Inside::entry || scalar("null"); }
  bool boolean(bool value) override { return scalar(value ? "true" : "false"); }
  bool number_integer(int64_t value) override { return scalar(std::to_string(value)); }
  bool number_unsigned(uint64_t value) override {
    if (inside_ != Inside::ids) return scalar(std::to_string(value));
    return keep(entry().record.add_blocks(value, value));
  }
  bool number_float(double, const std::string& text) override {
    // Otherwise 1e5 would pass as a hexadecimal id.
    if (inside_ == Inside::ids && text.find_first_of("eE") != text.npos) return refuse(text);
    return scalar(text);
  }
  bool binary(binary_t&) override { return scalar("binary"); }
  bool string(std::string& value) override {
    if (inside_ != Inside::entry || field_ != Field::hash_ids) return scalar(without_blanks(value));
    return keep(parse_block_runs("hash_ids", value, &entry().record));
  }
  bool key(std::string& name) override {
    if (skipped_ > 0) return true;
    field_ = static_cast<Field>(std::find(kNames.begin(), kNames.end(), name) - kNames.begin());
    if (open_.size() > 1 ? field_ < Field::requests : field_ > Field::requests) {
      field_ = Field::other;
    }
    return true;
  }
  bool start_object(std::size_t) override {
    if (inside_ != Inside::list) return skip("{...}");
    if (open_.size() > kAgentDepthMax + 1) {
      return fail("sub-agents are nested more than " + std::to_string(kAgentDepthMax) + " deep");
    }
    open_.push_back(open_.empty() ? &session_ : &entry().entries.emplace_back());
    inside_ = Inside::entry;
    return true;
  }
  bool end_object() override {
    if (skipped_ > 0) return --skipped_, true;
    if (!end_entry()) return false;
    open_.pop_back();
    inside_ = Inside::list;
    return true;
  }
  bool start_array(std::size_t) override {
    if (inside_ != Inside::entry || (field_ != Field::requests && field_ != Field::hash_ids)) {
      return skip("[...]");
    }
    inside_ = field_ == Field::requests ? Inside::list : Inside::ids;
    if (inside_ == Inside::list) entry().has_list = true;
    return true;
  }
  bool end_array() override {
    if (skipped_ > 0) --skipped_;
    inside_ = Inside::entry;
    return true;
  }
  bool parse_error(std::size_t at, const std::string&, const nlohmann::json::exception&) override {
    if (at > text_.size()) return fail("the session is cut short: copy the file again");
    return fail("not JSON from byte " + std::to_string(at) + " of the session: \"" +
                printable(text_.substr(at - 1, 20)) + "\"; repair or remove the session");
  }

 private:
  enum class Inside : uint8_t { list, entry, ids };
  /// A session has the fields up to `requests`, and its entries have those from there on.
  enum class Field : uint8_t { block_size, scope, requests, t, type, in, out, hash_ids, other };
  static constexpr std::array<std::string_view, 8> kNames = {
      "block_size", "hash_id_scope", "requests", "t", "type", "in", "out", "hash_ids"};
  static constexpr std::array<const char*, 8> kWanted = {
      "a number of tokens",    "local or global",          "an array of objects",
      "a number of seconds",   "n, s or subagent",         "a whole number from 0",
      "a whole number from 0", "an array of whole numbers"};

  SessionEntry& entry() { return *open_.back(); }
  /// Like all functions below, returns whether the parse goes on.
  bool keep(const Status& status) {
    if (status.ok()) return true;
    std::string path;
    for (size_t i = 1; i < open_.size(); ++i) {
      path += "requests[" + std::to_string(open_[i - 1]->entries.size() - 1) +
              (i + 1 < open_.size() ? "]." : "]: ");
    }
    problem_ = error(status.code(), path + status.message());
    return false;
  }
  bool fail(const std::string& what) { return keep(error(StatusCode::kInvalidArgument, what)); }
  bool refuse(std::string_view text) {
    if (inside_ == Inside::list) {
      return keep(bad_field(open_.empty() ? "the session" : "an element of requests", text,
                            "want a JSON object"));
    }
    const auto field = static_cast<size_t>(field_);
    return keep(bad_field(kNames[field], text, std::string("want ") + kWanted[field]));
  }
  bool skip(std::string_view text) {
    if (inside_ != Inside::entry || field_ != Field::other) return refuse(text);
    return ++skipped_, true;
  }
  bool scalar(std::string_view text) {
    if (inside_ == Inside::entry) return set_field(text);
    const std::optional<uint64_t> id = inside_ == Inside::ids ? parse_block_id(text) : std::nullopt;
    return id ? keep(entry().record.add_blocks(*id, *id)) : refuse(text);
  }
  bool set_field(std::string_view text) {
    TraceRecord& record = entry().record;
    switch (field_) {
      case Field::block_size:
        return set(parse_block_tokens("block_size", text), &record.block_tokens);
      case Field::scope:
        global_ = lower_case(text) == "global";
        return global_ || lower_case(text) == "local" || refuse(text);
      case Field::t:
        entry().has_time = true;
        return set(parse_stated_time("t", text), &record.time);
      case Field::type:
        return entry().marked_agent = lower_case(text) == "subagent", true;
      case Field::in:
        return set_tokens(text, &record.request.input_tokens);
      case Field::out:
        return set_tokens(text, &record.request.output_tokens);
      case Field::requests:
      case Field::hash_ids:
        return refuse(text);
      case Field::other:
        break;
    }
    return true;
  }
  template <class Value>
  bool set(const StatusOr<Value>& parsed, Value* value) {
    if (parsed.ok()) *value = *parsed;
    return keep(parsed.status());
  }
  bool set_tokens(std::string_view text, uint64_t* tokens) {
    const std::optional<uint64_t> value = parse_whole_number(text);
    *tokens = value.value_or(0);
    return value || refuse(text);
  }
  bool end_entry() {
    if (open_.size() == 1) {
      return session_.has_list ||
             fail("want an array \"requests\": keep other JSON apart from sessions");
    }
    TraceRecord& record = entry().record;
    if (!entry().has_time) return fail("t is missing; want the seconds since the session began");
    if (entry().is_agent() && record.blocks > 0) {
      return fail("a sub-agent has hash_ids: move them into one of its requests");
    }
    record.runs.shrink_to_fit();
    bytes_ += sizeof(SessionEntry) + record.runs.size() * sizeof(BlockRun);
    return bytes_ <= bytes_max_ ||
           keep(error(StatusCode::kResourceExhausted,
                      "sorting the sessions takes more than " + std::to_string(bytes_max_ >> 20) +
                          " MiB: raise --sort-memory, or give fewer sessions"));
  }

  std::string_view text_;
  uint64_t bytes_;
  uint64_t bytes_max_;
  SessionEntry session_;
  std::vector<SessionEntry*> open_;  // from the session to the current entry
  Inside inside_ = Inside::list;
  Field field_ = Field::other;
  size_t skipped_ = 0;  // open objects and arrays within an unknown field
  bool global_ = false;
  Status problem_;
};

/// Moves the requests of `agent` and of its sub-agents to `out`. `start`: of the agent, in the time
/// of its session. `agents` counts the agents, each of which is one conversation.
void flatten_agent(SessionEntry* agent, long double start, uint32_t category, int64_t* agents,
                   TraceRecords* out) {
  // Some traces count a sub-agent's times from its own start, and others from the session's.
  const bool own_clock =
      std::any_of(agent->entries.begin(), agent->entries.end(), [start](const SessionEntry& entry) {
        return entry.record.time.value + kTimeRounding < start;
      });
  const int64_t conversation = (*agents)++;
  int64_t turn = 0;
  for (SessionEntry& entry : agent->entries) {
    TraceRecord& record = entry.record;
    if (own_clock) record.time.value += start;
    if (entry.is_agent()) {
      flatten_agent(&entry, record.time.value, 1, agents, out);
      continue;
    }
    record.request.category = category;
    record.request.session = conversation;
    record.request.turn = ++turn;
    out->push_back(std::move(record));
  }
}
}  // namespace

bool begins_session(std::string_view head) {
  head.remove_prefix(std::min(head.find_first_not_of("[ \t\n"), head.size()));
  if (!head.starts_with('{')) return false;
  bool has_requests = false;
  bool has_ids = false;  // a request of another format may have a field "requests" too
  using Tree = nlohmann::json;
  const auto see = [&](int depth, Tree::parse_event_t event, const Tree& name) {
    if (depth == 1 && event == Tree::parse_event_t::key) {
      has_requests = has_requests || name == "requests";
      has_ids = has_ids || name == "hash_ids";
    }
    return true;
  };
  std::ignore = Tree::parse(head, see, false);  // fails if `head` ends within the object
  return has_requests && !has_ids;
}

SessionParser::SessionParser(const TraceReading& reading)
    : separate_ids_(reading.separate_ids),
      concurrent_(reading.concurrent_sessions),
      bytes_max_(reading.sort_bytes != 0 ? reading.sort_bytes : machine_memory_bytes() / 4) {
  if (concurrent_ == 0 && reading.joined == JoinedLogs::append) concurrent_ = 1;
}

Status SessionParser::parse(std::string_view text, TraceRecords* records) {
  SessionHandler handler(text, bytes_, bytes_max_);
  TERRACE_RETURN_IF_ERROR(handler.parse());
  bytes_ = handler.bytes();
  TraceRecords requests;
  flatten_agent(&handler.session(), 0, 0, &agents_, &requests);
  if (requests.empty()) return ok_status();
  const auto [first, last] = std::minmax_element(
      requests.begin(), requests.end(),
      [](const TraceRecord& a, const TraceRecord& b) { return a.time.value < b.time.value; });
  const long double delay = schedule(first->time.value, last->time.value);
  id_offset_ += kIdScopeStep;
  const uint64_t offset = handler.has_global_ids() && !separate_ids_ ? 0 : id_offset_;
  for (TraceRecord& record : requests) {
    record.time.value += delay;
    record.block_tokens = handler.session().record.block_tokens;
    for (BlockRun& run : record.runs) run.first += offset;
    records->push_back(std::move(record));
  }
  return ok_status();
}

/// Returns what to add to the times of the next session, which lie between `first` and `last`.
long double SessionParser::schedule(long double first, long double last) {
  if (concurrent_ == 0) return 0;
  long double delay = 0;
  if (ends_.size() == concurrent_) {
    delay = ends_.top() - first;
    ends_.pop();
  }
  ends_.push(last + delay);
  return delay;
}
}  // namespace terrace
