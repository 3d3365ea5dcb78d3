#include <algorithm>
#include <array>
#include <cmath>
#include <nlohmann/json.hpp>

#include "base/text/printable.h"
#include "tools/trace/trace_format.h"

namespace terrace {
namespace {
constexpr double kExactMax = 9007199254740992;  // 2^53: a double has every whole number up to it
constexpr std::array<std::string_view, 4> kQwenTypes = {"text", "search", "image", "file"};

/// Collects the fields of one request from the parser's events. It builds no JSON tree, so its
/// memory is bounded by the ids that a request may have. A number in quotes counts as a number.
class RequestHandler final : public nlohmann::json_sax<nlohmann::json> {
 public:
  explicit RequestHandler(TraceRecord* record) : out_(record) {}

  bool null() override {
    const bool needed = field_ == Field::timestamp || field_ == Field::hash_ids;
    return !needed || scalar("null");
  }
  bool boolean(bool value) override { return scalar(value ? "true" : "false"); }
  bool number_integer(int64_t value) override { return scalar(std::to_string(value)); }
  bool number_unsigned(uint64_t value) override {
    return in_ids_ ? keep(out_->add_blocks(value, value)) : scalar(std::to_string(value));
  }
  bool number_float(double value, const std::string& text) override {
    if (field_ == Field::timestamp || text.find_first_of(".eE") == text.npos) return scalar(text);
    if (std::trunc(value) == value && std::fabs(value) <= kExactMax) {
      return scalar(std::to_string(static_cast<int64_t>(value)));
    }
    return refuse(text, "want a whole number with all its digits");
  }
  bool binary(binary_t&) override { return scalar("binary"); }
  bool string(std::string& value) override {
    if (depth_ == 1 && field_ == Field::type) {
      out_->request.category = static_cast<uint32_t>(
          std::find(kQwenTypes.begin(), kQwenTypes.end(), value) - kQwenTypes.begin());
    }
    return scalar(without_blanks(value));
  }
  bool start_object(std::size_t) override {
    if (depth_ == 0) object_seen_ = true;
    return refuse("{...}", "want no object here") && enter();
  }
  bool end_object() override { return --depth_, true; }
  bool start_array(std::size_t) override {
    if (depth_ != 1 || field_ != Field::hash_ids) {
      return refuse("[...]", "want no array here") && enter();
    }
    in_ids_ = ids_seen_ = true;
    return enter();
  }
  bool end_array() override {
    in_ids_ = false;
    return --depth_, true;
  }
  bool key(std::string& name) override {
    if (depth_ != 1) return true;
    const auto place = std::find(kNames.begin(), kNames.end(), name) - kNames.begin();
    field_ = static_cast<Field>(place);
    if (field_ == Field::parent_chat_id) out_->names_parent = true;
    return true;
  }
  bool parse_error(std::size_t at, const std::string&, const nlohmann::json::exception&) override {
    error_at_ = at;
    return false;
  }

  Status finish(std::string_view text) const {
    TERRACE_RETURN_IF_ERROR(problem_);
    std::string what;
    if (!ids_seen_) what = "hash_ids is missing";
    if (!time_seen_) what = "timestamp is missing";
    if (!object_seen_) what = "not a trace: want a JSON object with timestamp and hash_ids";
    if (error_at_ > 0) {
      what = "not JSON from byte " + std::to_string(error_at_) + ": \"" +
             printable(text.substr(std::min(error_at_ - 1, text.size()), 20)) + "\"";
      if (object_seen_ && depth_ == 0) what += "; begin a new line after each request";
    }
    return what.empty() ? ok_status() : error(StatusCode::kInvalidArgument, what);
  }

 private:
  static constexpr int kDepthMax = 32;
  enum class Field : uint8_t {
    timestamp,
    hash_ids,
    input_length,
    output_length,
    block_size,
    block_tokens,
    chat_id,
    parent_chat_id,
    turn,
    type,
    other
  };
  static constexpr std::array<std::string_view, 10> kNames = {
      "timestamp",    "hash_ids", "input_length",   "output_length", "block_size",
      "block_tokens", "chat_id",  "parent_chat_id", "turn",          "type"};

  std::string_view field_name() const { return kNames[static_cast<size_t>(field_)]; }
  bool enter() {
    return ++depth_ <= kDepthMax || keep(error(StatusCode::kInvalidArgument, "nested too deep"));
  }
  /// Returns whether the parse goes on.
  bool keep(const Status& status) {
    problem_.update(status);
    return status.ok();
  }
  /// The current field cannot have this value. Returns whether the parse goes on.
  bool refuse(std::string_view text, const std::string& want) {
    if (field_ >= Field::type) return true;
    if (field_ < Field::chat_id) return keep(bad_field(field_name(), text, want));
    out_->chat_problem.update(bad_field(field_name(), text, want));
    return true;
  }
  bool scalar(std::string_view text) {
    if (in_ids_) {
      const std::optional<uint64_t> id = parse_block_id(text);
      return id ? keep(out_->add_blocks(*id, *id))
                : refuse(text, "want whole numbers, in decimal or hexadecimal");
    }
    return depth_ != 1 || set_field(text);
  }
  bool set_field(std::string_view text) {
    switch (field_) {
      case Field::timestamp:
        time_seen_ = true;
        return set(parse_stated_time(field_name(), text), &out_->time);
      case Field::hash_ids:
        return refuse(text, "want an array of ids");
      case Field::input_length:
        return set_tokens(text, &out_->request.input_tokens);
      case Field::output_length:
        return set_tokens(text, &out_->request.output_tokens);
      case Field::block_size:
      case Field::block_tokens:
        return set(parse_block_tokens(field_name(), text), &out_->block_tokens);
      case Field::chat_id:
        return out_->link.chat = chat_of(text), true;
      case Field::parent_chat_id:
        return out_->link.parent = chat_of(text), true;
      case Field::turn:
        return set_turn(text);
      case Field::type:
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
    return value || refuse(text, "want a whole number from 0");
  }
  bool set_turn(std::string_view text) {
    const uint64_t turn = parse_whole_number(text).value_or(UINT64_MAX);
    if (turn > INT64_MAX) return text == "-1" || refuse(text, "want a whole number from -1");
    out_->request.turn = static_cast<int64_t>(turn);
    return true;
  }
  /// Any text can name a chat.
  static int64_t chat_of(std::string_view text) {
    if (text.empty() || text == "-1") return -1;
    const uint64_t number = parse_whole_number(text).value_or(UINT64_MAX);
    return static_cast<int64_t>(number <= INT64_MAX ? number : id_of_text(text) >> 1);
  }

  TraceRecord* const out_;
  Field field_ = Field::other;
  Status problem_;
  size_t error_at_ = 0;  // the byte, from 1, at which the text is no JSON
  int depth_ = 0;
  bool in_ids_ = false;
  bool object_seen_ = false;
  bool time_seen_ = false;
  bool ids_seen_ = false;
};
}  // namespace

Status parse_json_record(std::string_view text, TraceRecord* record) {
  RequestHandler handler(record);
  nlohmann::json::sax_parse(text.begin(), text.end(), &handler);
  return handler.finish(text);
}

std::string to_qwen_line(const TraceRequest& request, const ChatLink& link) {
  const bool named = request.category < kQwenTypes.size();
  const auto ms = std::chrono::duration_cast<milliseconds>(request.time).count();
  const std::string fraction = std::to_string(1000 + ms % 1000).substr(1);
  std::string line = "{\"chat_id\": " + std::to_string(link.chat) +
                     ", \"parent_chat_id\": " + std::to_string(link.parent) +
                     ", \"timestamp\": " + std::to_string(ms / 1000) + "." + fraction +
                     ", \"input_length\": " + std::to_string(request.input_tokens) +
                     ", \"output_length\": " + std::to_string(request.output_tokens) +
                     ", \"type\": \"" +
                     std::string(named ? kQwenTypes[request.category] : "other") +
                     "\", \"turn\": " + std::to_string(request.turn) + ", \"hash_ids\": [";
  for (size_t i = 0; i < request.block_ids.size(); ++i) {
    line += (i == 0 ? "" : ", ") + std::to_string(request.block_ids[i]);
  }
  return line + "]}";
}
}  // namespace terrace
