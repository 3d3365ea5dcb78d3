#include "tools/trace/trace_conventions.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cmath>
#include <cstdio>

namespace terrace {
namespace {
// The years 2001 to 2096 in Unix nanoseconds.
constexpr long double kUnixNanosMin = 1e18L;
constexpr long double kUnixNanosMax = 4e18L;
constexpr std::array<Nanos, 4> kTimeUnits = {seconds(1), milliseconds(1), Nanos(1000), Nanos(1)};
/// Times fit seconds as well as milliseconds unless they differ by this much, on average.
constexpr long double kTellingGap = 10;
constexpr size_t kMisfitsInARowMax = 16;
constexpr size_t kFewFalls = 8;       // of the time, in a file whose logs are each in order
constexpr size_t kSeamRequests = 16;  // on each side; shuffling separates so many once in 10^9

/// The first request of many whose input_length does not fit blocks of `block_tokens`; null if
/// there are few. Lengths are often rounded, or count tokens that have no block.
const TraceRecord* misfit_of(const TraceRecords& records, uint32_t block_tokens) {
  const TraceRecord* first = nullptr;
  size_t checked = 0;
  size_t misfits = 0;
  size_t in_a_row = 0;
  for (const TraceRecord& record : records) {
    if (record.request.input_tokens == 0 || record.blocks == 0 || record.block_tokens != 0)
      continue;
    const double filled = static_cast<double>(record.request.input_tokens) / block_tokens;
    const auto blocks = static_cast<double>(record.blocks);
    ++checked;
    in_a_row = 1.5 * filled < blocks - 1 || filled > 1.5 * (blocks + 1) ? in_a_row + 1 : 0;
    if (in_a_row == 0) continue;
    if (in_a_row == kMisfitsInARowMax) return &record;
    if (misfits++ == 0) first = &record;
  }
  return 10 * misfits > checked ? first : nullptr;
}

/// Many logs have a chat_id. Qwen's also has a parent, and lengths that fit its small blocks.
TraceFormat format_of(const TraceRecords& records, const RecordReader& file) {
  if (file.has_sessions()) return TraceFormat::weka;
  if (!file.is_json()) return TraceFormat::kvt;
  const auto has_parent = [](const TraceRecord& record) { return record.names_parent; };
  const bool linked = (records.front().link.chat >= 0 || records.front().names_parent) &&
                      std::any_of(records.begin(), records.end(), has_parent);
  const bool large_blocks = linked && misfit_of(records, kQwenBlockTokens) != nullptr &&
                            misfit_of(records, kMooncakeBlockTokens) == nullptr;
  return linked && !large_blocks ? TraceFormat::qwen_jsonl : TraceFormat::mooncake_jsonl;
}

StatusOr<uint32_t> block_tokens_of(const TraceRecords& records, const RecordReader& file,
                                   TraceFormat format) {
  uint32_t tokens = file.block_tokens();
  if (format == TraceFormat::kvt) {
    if (tokens != 0) return tokens;
    return file.refuse(records.front(),
                       "no line states the block size: begin the file with \"# block_tokens=N\", "
                       "or give --block-tokens");
  }
  if (tokens == 0 && format == TraceFormat::weka) tokens = kWekaBlockTokens;
  if (tokens == 0) {
    tokens = format == TraceFormat::qwen_jsonl ? kQwenBlockTokens : kMooncakeBlockTokens;
  }
  const TraceRecord* const misfit = misfit_of(records, tokens);
  if (misfit == nullptr) return tokens;
  const uint64_t input = misfit->request.input_tokens;
  const uint64_t likely = std::bit_floor(std::max<uint64_t>(input / misfit->blocks / 2 * 3, 1));
  const char* const field = format == TraceFormat::weka ? "\"in\" of " : "input_length ";
  return file.refuse(*misfit, field + std::to_string(input) + " does not fit " +
                                  std::to_string(misfit->blocks) + " blocks of " +
                                  std::to_string(tokens) +
                                  " tokens: give the size with --block-tokens, here probably " +
                                  std::to_string(likely) + "; a trace has one block size");
}

/// The times of a trace that are numbers.
struct NumericTimes {
  explicit NumericTimes(const TraceRecords& records) {
    for (const TraceRecord& record : records) {
      if (record.time.is_date) continue;
      const long double value = record.time.value;
      if (earliest == nullptr || value < earliest->time.value) earliest = &record;
      if (latest == nullptr || value > latest->time.value) latest = &record;
      if (fractional == nullptr && std::trunc(value) != value) fractional = &record;
      if (value < 1e9L) latest_small = std::max(latest_small, value);
      ++count;
    }
  }
  long double mean_gap() const {
    return count < 2 ? 0 : (latest->time.value - earliest->time.value) / (count - 1);
  }

  const TraceRecord* earliest = nullptr;
  const TraceRecord* latest = nullptr;
  const TraceRecord* fractional = nullptr;
  long double latest_small = 0;  // of those that are too small for Unix time
  uint64_t count = 0;
};

StatusOr<Nanos> time_unit_of(const TraceRecords& records, const RecordReader& file,
                             TraceFormat format) {
  const Nanos usual = format == TraceFormat::mooncake_jsonl ? kTimeUnits[1] : kTimeUnits[0];
  const NumericTimes times(records);
  if (times.earliest == nullptr || times.latest == nullptr) return usual;
  const auto unclear = [&file](const TraceRecord& record) {
    return file.refuse(record, "time " + stated_time_text(record) +
                                   " may be seconds or milliseconds: give --time-unit s or "
                                   "--time-unit ms");
  };
  for (const Nanos unit : kTimeUnits) {
    const long double unix_ns = times.earliest->time.value * unit.count();
    if (unix_ns < kUnixNanosMin || unix_ns >= kUnixNanosMax) continue;
    // A clock that counts milliseconds reaches such numbers after twelve days.
    if (unit > usual && times.mean_gap() > kTellingGap) return unclear(*times.earliest);
    return unit;
  }
  if (times.earliest->time.value < 1e9L && times.latest->time.value >= 1e9L &&
      times.latest_small < 1e8L) {
    return file.refuse(*times.latest,
                       "time " + stated_time_text(*times.latest) + " looks like Unix time, but " +
                           stated_time_text(*times.earliest) + " in line " +
                           std::to_string(times.earliest->line) +
                           " does not: use one clock in a file, or give --time-unit");
  }
  if (usual == milliseconds(1) && times.fractional != nullptr && times.mean_gap() > 0 &&
      times.mean_gap() < kTellingGap) {
    return unclear(*times.fractional);
  }
  return usual;
}

long double nanos_of(const StatedTime& time, Nanos unit) {
  return time.value * (time.is_date ? kTimeUnits[0] : unit).count();
}

/// Whether the requests around the fall before record `at` lie on two different levels. Requests
/// that are logged when they end, or shuffled, do not.
bool is_seam(const TraceRecords& records, size_t at, bool few_falls) {
  const auto time = [&records](size_t i) { return records[i].request.time; };
  if (few_falls) return at >= 2 && at + 1 < records.size() && time(at + 1) <= time(at - 1);
  if (at < kSeamRequests || at + kSeamRequests > records.size()) return false;
  Nanos before = Nanos::max();
  Nanos after = Nanos::min();
  for (size_t i = 0; i < kSeamRequests && after < before; ++i) {
    before = std::min(before, time(at - 1 - i));
    after = std::max(after, time(at + i));
  }
  return after < before;
}
}  // namespace

std::string stated_time_text(const TraceRecord& record) {
  std::array<char, 40> text{};
  std::snprintf(text.data(), text.size(), record.time.value < 1e15L ? "%.16Lg" : "%.0Lf",
                record.time.value);
  return text.data() + std::string(record.time.is_date ? " (a date, in Unix seconds)" : "");
}

StatusOr<Nanos> TraceConventions::time_of(const TraceRecord& record,
                                          const RecordReader& file) const {
  const long double since = nanos_of(record.time, time_unit) - origin_ns;
  if (std::fabs(since) <= kTraceSpanMax.count()) return Nanos(std::llround(since));
  return file.refuse(record, "time " + stated_time_text(record) +
                                 " is more than 1e9 seconds from the start of the trace: use one "
                                 "clock in a file, and give its unit with --time-unit");
}

StatusOr<TraceConventions> conventions_of(const TraceRecords& records, const RecordReader& file,
                                          const TraceReading& reading) {
  TraceConventions out{format_of(records, file), reading.block_tokens, reading.time_unit};
  const auto has_blocks = [](const TraceRecord& record) { return record.blocks > 0; };
  if (file.has_sessions() && std::none_of(records.begin(), records.end(), has_blocks)) {
    return file.refuse(records.front(), "no request has hash_ids: record the trace with them");
  }
  if (!file.has_sessions() && reading.concurrent_sessions != 0) {
    return error(
        StatusCode::kInvalidArgument,
        file.name() + " has no sessions in WEKA's format: leave out --concurrent-sessions");
  }
  if (out.block_tokens == 0) {
    TERRACE_ASSIGN_OR_RETURN(out.block_tokens, block_tokens_of(records, file, out.format));
  }
  if (out.time_unit == Nanos(0)) {
    TERRACE_ASSIGN_OR_RETURN(out.time_unit, time_unit_of(records, file, out.format));
  }
  long double earliest = HUGE_VALL;
  bool is_date = false;
  for (const TraceRecord& record : records) {
    const long double time = nanos_of(record.time, out.time_unit);
    if (time >= earliest) continue;
    earliest = time;
    is_date = record.time.is_date;
  }
  if (is_date || (earliest >= kUnixNanosMin && earliest < kUnixNanosMax)) out.origin_ns = earliest;
  return out;
}

bool is_newest_first(const TraceRecords& records) {
  int64_t falls = 0;
  for (size_t i = 1; i < records.size(); ++i) {
    if (records[i].request.time < records[i - 1].request.time) ++falls;
    if (records[i].request.time > records[i - 1].request.time) --falls;
  }
  return falls > 0;
}

std::vector<size_t> log_starts(const TraceRecords& records) {
  const auto time = [&records](size_t i) { return records[i].request.time; };
  size_t falls = 0;
  for (size_t i = 1; i < records.size(); ++i) falls += time(i) < time(i - 1) ? 1 : 0;
  struct Part {
    size_t start;
    Nanos earliest_before;
    Nanos latest;
  };
  std::vector<Part> parts;
  Nanos earliest = Nanos::max();
  for (size_t i = 0; i < records.size(); ++i) {
    // The time falls at least three quarters of the way back to the start.
    if (i > 0 && time(i) < time(i - 1) &&
        (records[i].follows_header || (time(i) - earliest <= (time(i - 1) - earliest) / 4 &&
                                       is_seam(records, i, falls <= kFewFalls)))) {
      parts.push_back({i, earliest, time(i)});
    }
    earliest = std::min(earliest, time(i));
    if (!parts.empty()) parts.back().latest = std::max(parts.back().latest, time(i));
  }
  std::vector<size_t> starts;
  for (const Part& part : parts) {
    // Otherwise it is an earlier piece of the same log.
    if (part.latest > part.earliest_before) starts.push_back(part.start);
  }
  return starts;
}
}  // namespace terrace
