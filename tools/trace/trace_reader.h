// Reads a trace of any supported format, plain or compressed with gzip or zstd, request by request
// and in order of time.
//
// The reader reads ahead until it holds TraceReading::sort_bytes. It sorts these requests, and
// derives from them what the file leaves open (trace_conventions.h). Any session may have the
// earliest request, so it reads all sessions ahead. Thread-confined.
#pragma once
#include <map>
#include <memory>
#include <string>
#include <unordered_map>

#include "base/status.h"
#include "tools/trace/trace_conventions.h"

namespace terrace {

class TraceReader {
 public:
  /// `path`: a file, or a folder of sessions. kNotFound: no such file. Other errors as next().
  static StatusOr<TraceReader> open(const std::string& path, const TraceReading& reading = {});
  /// Messages use `name` as the file's name.
  static StatusOr<TraceReader> read_from(std::unique_ptr<ByteSource> source, std::string name,
                                         const TraceReading& reading = {});

  /// Reads the next request; false at the end. A request without a length gets that of its blocks.
  /// Dates and Unix times count from the earliest request.
  /// kInvalidArgument: the file is no trace, is ambiguous, or has a request too far out of order.
  /// kDataLoss: its compressed data is damaged. The message is "file:line: what is wrong", and all
  /// later calls return false.
  StatusOr<bool> next(TraceRequest* request);

  const std::string& name() const { return file_.name(); }
  TraceFormat format() const { return conventions_.format; }
  /// Tokens per block id.
  uint32_t block_tokens() const { return conventions_.block_tokens; }
  /// The requests so far that the file has after a later one.
  uint64_t out_of_order() const { return out_of_order_; }
  /// The block ids in the next `requests` requests, as far as they were read ahead.
  uint64_t blocks_ahead(uint64_t requests) const;

 private:
  TraceReader(RecordReader file, const TraceReading& reading)
      : file_(std::move(file)), reading_(reading) {}
  static StatusOr<TraceReader> read_records(RecordReader file, TraceReading reading);
  Status begin();
  StatusOr<bool> read_ahead(TraceRecord* record);
  Status interpret(TraceRecord* record);
  Status hold_logs(TraceRecords records);
  Status hold(TraceRecord record);
  Status refill();
  int64_t session_of(const ChatLink& link);

  RecordReader file_;
  TraceReading reading_;
  TraceConventions conventions_;
  std::multimap<Nanos, TraceRecord> ahead_;  // equal times keep their order
  size_t ahead_bytes_ = 0;
  bool file_ended_ = false;
  Nanos latest_stated_{0};
  Nanos latest_held_{0};
  Nanos returned_{0};       // the time of the last result of next()
  Nanos log_shift_{0};      // added to the times of the current log
  uint64_t id_offset_ = 0;  // added to its ids
  uint64_t out_of_order_ = 0;
  std::unordered_map<int64_t, int64_t> session_of_chat_;
};
}  // namespace terrace
