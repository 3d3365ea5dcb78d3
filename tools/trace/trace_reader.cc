#include "tools/trace/trace_reader.h"

#include <algorithm>
#include <filesystem>
#include <numeric>
#include <system_error>

namespace terrace {
namespace {
constexpr size_t kChatsMax = size_t{1} << 22;  // a reply to a later chat starts a new session
constexpr size_t kMapNodeBytes = 64;
constexpr uint64_t kDefaultSortBytes = uint64_t{256} << 20;

size_t held_bytes(const TraceRecord& record) {
  return kMapNodeBytes + sizeof(record) + record.runs.capacity() * sizeof(BlockRun);
}

void offset_tag(uint64_t offset, int64_t* tag) {
  if (*tag >= 0) *tag = static_cast<int64_t>((static_cast<uint64_t>(*tag) + offset) & INT64_MAX);
}
}  // namespace

StatusOr<TraceReader> TraceReader::open(const std::string& path, const TraceReading& reading) {
  if (std::error_code ignored; std::filesystem::is_directory(path, ignored)) {
    TERRACE_ASSIGN_OR_RETURN(RecordReader folder, RecordReader::of_folder(path, reading));
    return read_records(std::move(folder), reading);
  }
  TERRACE_ASSIGN_OR_RETURN(std::unique_ptr<ByteSource> file, open_file_source(path));
  return read_from(std::move(file), path, reading);
}

StatusOr<TraceReader> TraceReader::read_from(std::unique_ptr<ByteSource> source, std::string name,
                                             const TraceReading& reading) {
  TERRACE_ASSIGN_OR_RETURN(std::unique_ptr<ByteSource> plain, decompress(std::move(source)));
  return read_records(RecordReader(decode_text(std::move(plain)), std::move(name), reading),
                      reading);
}

StatusOr<TraceReader> TraceReader::read_records(RecordReader file, TraceReading reading) {
  if (reading.sort_bytes == 0) reading.sort_bytes = kDefaultSortBytes;
  TraceReader reader(std::move(file), reading);
  TERRACE_RETURN_IF_ERROR(reader.begin());
  return reader;
}

/// False: the file has ended, or the memory for sorting is full.
StatusOr<bool> TraceReader::read_ahead(TraceRecord* record) {
  // SessionParser limits the memory of sessions.
  if (file_ended_ || (ahead_bytes_ > reading_.sort_bytes && !file_.has_sessions())) return false;
  TERRACE_ASSIGN_OR_RETURN(const bool more, file_.next(record));
  file_ended_ = !more;
  if (more) ahead_bytes_ += held_bytes(*record);
  return more;
}

Status TraceReader::begin() {
  TraceRecords records;
  for (;;) {
    TraceRecord record;
    TERRACE_ASSIGN_OR_RETURN(const bool more, read_ahead(&record));
    if (!more) break;
    records.push_back(std::move(record));
  }
  TERRACE_ASSIGN_OR_RETURN(conventions_, conventions_of(records, file_, reading_));
  if (file_.block_tokens() == 0) file_.assume_block_tokens(conventions_.block_tokens);
  for (TraceRecord& record : records) TERRACE_RETURN_IF_ERROR(interpret(&record));
  // Sorting alone would leave requests with equal times in the reverse order.
  if (!file_.has_sessions() && is_newest_first(records)) {
    std::reverse(records.begin(), records.end());
    for (TraceRecord& record : records) record.follows_header = false;
  }
  return hold_logs(std::move(records));
}

Status TraceReader::interpret(TraceRecord* record) {
  TraceRequest& request = record->request;
  TERRACE_ASSIGN_OR_RETURN(request.time, conventions_.time_of(*record, file_));
  if (request.time < latest_stated_ && !file_.has_sessions()) ++out_of_order_;
  latest_stated_ = std::max(latest_stated_, request.time);
  if (request.input_tokens == 0) request.input_tokens = record->blocks * block_tokens();
  if (format() == TraceFormat::mooncake_jsonl) request.turn = -1;
  if (format() != TraceFormat::qwen_jsonl) return ok_status();
  if (!record->chat_problem.ok()) return file_.refuse(*record, record->chat_problem.message());
  return record->link.chat < 0 ? file_.refuse(*record, "chat_id is missing") : ok_status();
}

Status TraceReader::hold_logs(TraceRecords records) {
  std::vector<size_t> ends;
  if (!file_.has_sessions()) ends = log_starts(records);
  // Dates and Unix times say how the logs lie to each other.
  if (!ends.empty() && reading_.joined == JoinedLogs::refuse && conventions_.origin_ns == 0) {
    const TraceRecord& first = records[ends.front()];
    return file_.refuse(
        first, "the time goes back from " + stated_time_text(records[ends.front() - 1]) + " to " +
                   stated_time_text(first) +
                   ", as if another log began: give --joined merge if the logs ran at the same "
                   "time, or --joined append if one followed the other; add --separate-ids if each "
                   "numbers its blocks anew");
  }
  ends.push_back(records.size());
  size_t start = 0;
  for (const size_t end : ends) {
    if (start > 0 && reading_.separate_ids) id_offset_ += kIdScopeStep;
    if (start > 0 && reading_.joined == JoinedLogs::append) {
      Nanos earliest = Nanos::max();
      for (size_t i = 0; i < end - start; ++i) {
        earliest = std::min(earliest, records[i].request.time);
      }
      log_shift_ = latest_held_ - earliest;
    }
    for (; start < end; ++start, records.pop_front()) {
      TERRACE_RETURN_IF_ERROR(hold(std::move(records.front())));
    }
  }
  return ok_status();
}

Status TraceReader::hold(TraceRecord record) {
  const Nanos time = record.request.time += log_shift_;
  if (time < returned_) {
    return file_.refuse(record, "time " + stated_time_text(record) +
                                    " is too far out of order to be sorted in " +
                                    std::to_string(reading_.sort_bytes >> 20) +
                                    " MiB: raise --sort-memory, or sort the file by time");
  }
  if (time > kTraceSpanMax) return file_.refuse(record, "the logs last more than 1e9 seconds");
  for (BlockRun& run : record.runs) run.first += id_offset_;
  for (int64_t* tag : {&record.request.session, &record.link.chat, &record.link.parent}) {
    offset_tag(id_offset_, tag);
  }
  latest_held_ = std::max(latest_held_, time);
  ahead_.emplace_hint(ahead_.end(), time, std::move(record));
  return ok_status();
}

Status TraceReader::refill() {
  for (;;) {
    TraceRecord record;
    TERRACE_ASSIGN_OR_RETURN(const bool more, read_ahead(&record));
    if (!more) return ok_status();
    TERRACE_RETURN_IF_ERROR(interpret(&record));
    TERRACE_RETURN_IF_ERROR(hold(std::move(record)));
  }
}

StatusOr<bool> TraceReader::next(TraceRequest* request) {
  if (Status refilled = refill(); !refilled.ok()) {
    file_ended_ = true;
    ahead_.clear();
    return refilled;
  }
  if (ahead_.empty()) return false;
  const TraceRecord& record = ahead_.begin()->second;
  *request = record.request;
  request->block_ids.resize(record.blocks);
  uint64_t* id = request->block_ids.data();
  for (const BlockRun& run : record.runs) {
    std::iota(id, id + run.count, run.first);
    id += run.count;
  }
  if (format() == TraceFormat::qwen_jsonl) request->session = session_of(record.link);
  returned_ = request->time;
  ahead_bytes_ -= held_bytes(record);
  ahead_.erase(ahead_.begin());
  return true;
}

/// The session of a Qwen request is the id of the conversation's first chat.
int64_t TraceReader::session_of(const ChatLink& link) {
  const auto root = session_of_chat_.find(link.parent);
  const int64_t session = root != session_of_chat_.end() ? root->second
                          : link.parent >= 0             ? link.parent
                                                         : link.chat;
  if (session_of_chat_.size() < kChatsMax) session_of_chat_[link.chat] = session;
  return session;
}

uint64_t TraceReader::blocks_ahead(uint64_t requests) const {
  uint64_t blocks = 0;
  for (auto it = ahead_.begin(); it != ahead_.end() && requests > 0; ++it, --requests) {
    blocks += it->second.blocks;
  }
  return blocks;
}
}  // namespace terrace
