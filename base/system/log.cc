#include "base/system/log.h"

#include <spdlog/sinks/stdout_color_sinks.h>
#include <spdlog/spdlog.h>

#include <algorithm>
#include <array>
#include <charconv>
#include <utility>
#include <vector>

#include "base/text/ascii.h"
#include "base/text/printable.h"

namespace terrace {
namespace {
spdlog::level::level_enum spdlog_level(LogLevel level) {
  switch (level) {
    case LogLevel::debug:
      return spdlog::level::debug;
    case LogLevel::info:
      return spdlog::level::info;
    case LogLevel::warning:
      return spdlog::level::warn;
    case LogLevel::error:
      break;
  }
  return spdlog::level::err;
}

/// All fault logs of the process.
struct FaultLogs {
  const SystemClock clock{};
  std::mutex mutex;
  std::vector<FaultLog*> all;
};

/// Never destroyed, because fault logs may be static.
FaultLogs& fault_logs() {
  static auto* const all_logs = new FaultLogs;
  return *all_logs;
}

/// The text between the quotes of a field.
std::string quotable(std::string_view text) {
  std::string escaped;
  for (const char c : text) {
    if (c == '"' || c == '\\') escaped += '\\';
    escaped += c;
  }
  return printable(escaped);
}

/// A value that is not between quotes. `whole`: it follows "key=", so it can get them.
std::string unquoted_value(std::string_view text, bool whole) {
  std::string word = quotable(text);
  if (word.find_first_of(" =\\") == std::string::npos) return word;
  if (whole) return '"' + word + '"';
  std::string escaped;
  for (const char c : word) {
    escaped += c == ' ' ? "\\x20" : c == '=' ? "\\x3d" : c == '"' ? "x22" : std::string(1, c);
  }
  return escaped;
}
}  // namespace

Status set_up_logging(const std::string& program, const std::string& level) {
  const auto parsed = spdlog::level::from_str(lower_case(level));
  if (parsed == spdlog::level::off && lower_case(level) != "off") {
    return error(StatusCode::kInvalidArgument,
                 "log level \"" + level + "\": use debug, info, warn, error or off");
  }
  auto logger = spdlog::get(program);
  if (!logger) logger = spdlog::stderr_color_mt(program);
  logger->set_pattern("%Y-%m-%dT%H:%M:%S.%e%z level=%l program=%n %v");
  logger->set_level(parsed);
  spdlog::set_default_logger(logger);
  return ok_status();
}

LogValue::LogValue(double value) {
  std::array<char, 32> digits{};
  const auto end = std::to_chars(digits.data(), digits.data() + digits.size(), value).ptr;
  text_.assign(digits.data(), end);
}

bool logs(LogLevel level) {
  return spdlog::should_log(spdlog_level(level));
}

std::string log_text(std::string_view format, std::span<const LogValue> values) {
  std::string line;
  bool quoted = false;
  for (const LogValue& value : values) {
    const size_t hole = format.find("{}");
    const std::string_view before = format.substr(0, hole);
    if (std::count(before.begin(), before.end(), '"') % 2 == 1) quoted = !quoted;
    line += before;
    // Names and messages come from users and other machines. They must not become fields.
    line += quoted ? quotable(value.text()) : unquoted_value(value.text(), before.ends_with('='));
    format.remove_prefix(hole + 2);
  }
  return line += format;
}

void write_log(LogLevel level, std::string_view line) {
  // spdlog's first logger has no name, and writes to stdout. That belongs to the library's user.
  static spdlog::logger* const of_library =
      new spdlog::logger("terrace", std::make_shared<spdlog::sinks::stderr_color_sink_mt>());
  spdlog::logger* const chosen = spdlog::default_logger_raw();
  if (!logs(level)) return;
  (chosen->name().empty() ? of_library : chosen)
      ->log(spdlog_level(level), spdlog::string_view_t(line.data(), line.size()));
}

FaultLog::FaultLog(std::string end, const Clock* clock)
    : end_(std::move(end)), clock_(clock == nullptr ? &fault_logs().clock : clock) {
  (void)logs(LogLevel::error);  // spdlog must exist before a static FaultLog, and so longer
  FaultLogs& all_logs = fault_logs();
  const std::lock_guard lock(all_logs.mutex);
  all_logs.all.push_back(this);
}

FaultLog::~FaultLog() {
  {
    FaultLogs& all_logs = fault_logs();
    const std::lock_guard lock(all_logs.mutex);
    std::erase(all_logs.all, this);
  }
  const std::lock_guard lock(mutex_);
  if (unwritten_ > 0) write_count(clock_->now());
}

void FaultLog::write_due() {
  FaultLogs& all_logs = fault_logs();
  const std::lock_guard lock(all_logs.mutex);
  for (FaultLog* const log : all_logs.all) log->write_due(log->clock_->now());
}

void FaultLog::failed(LogLevel level, std::string line) {
  const std::lock_guard lock(mutex_);
  const Nanos now = clock_->now();
  works_.store(false, std::memory_order_relaxed);
  failed_at_ = now;
  level_ = level;
  if (!failing_.exchange(true, std::memory_order_relaxed)) {
    began_ = now;
    failures_ = 1;
    written_at_ = now;
    return write_log(level, line);
  }
  ++failures_;
  ++unwritten_;
  last_ = std::move(line);
  if (now - written_at_ >= kPeriod) write_count(now);
}

void FaultLog::write_count(Nanos now) {
  if (unwritten_ > 1) last_ += " failures=" + std::to_string(unwritten_);
  write_log(level_, last_);
  unwritten_ = 0;
  written_at_ = now;
}

void FaultLog::write_due(Nanos now) {
  if (!failing_.load(std::memory_order_relaxed)) return;
  const std::lock_guard lock(mutex_);
  // A fault that comes and goes would otherwise write two lines each time.
  const bool may_end = now - failed_at_ >= kQuiet && now - ended_at_ >= kPeriod;
  if (!end_.empty() && works_.load(std::memory_order_relaxed) && may_end) {
    const auto lasted = std::chrono::duration_cast<seconds>(now - began_);
    write_log(LogLevel::info,
              "event=" + end_ + log_text(" failures={} lasted_s={}", failures_, lasted.count()));
    ended_at_ = now;
    unwritten_ = 0;
    failing_.store(false, std::memory_order_relaxed);
  } else if (unwritten_ > 0 && now - written_at_ >= kPeriod) {
    write_count(now);
  }
}
}  // namespace terrace
