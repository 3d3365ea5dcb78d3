// Decides what the records of a trace leave open: the format, the block size, the unit of time, and
// where a second log begins. Where the records allow two readings, it refuses them, and the message
// names the option that decides. Pure functions.
#pragma once
#include <vector>

#include "tools/trace/record_reader.h"

namespace terrace {

struct TraceConventions {
  /// The time of `record` since the start of the trace; below 0 if it is earlier than `origin_ns`.
  /// kInvalidArgument: it is more than kTraceSpanMax away.
  StatusOr<Nanos> time_of(const TraceRecord& record, const RecordReader& file) const;

  TraceFormat format = TraceFormat::kvt;
  uint32_t block_tokens = 0;
  Nanos time_unit{0};         // of times that are numbers
  long double origin_ns = 0;  // the earliest time if times are dates or Unix time; otherwise 0
};

/// `records`: the first ones of `file`. Errors are those of RecordReader::refuse().
StatusOr<TraceConventions> conventions_of(const TraceRecords& records, const RecordReader& file,
                                          const TraceReading& reading);

/// Whether the time falls more often than it rises from one record to the next.
bool is_newest_first(const TraceRecords& records);
/// The indices of the records at which another log begins: the time returns to its start and
/// passes through the same range again. Reads `request.time`.
std::vector<size_t> log_starts(const TraceRecords& records);
/// The time of `record` as the file states it, for messages.
std::string stated_time_text(const TraceRecord& record);
}  // namespace terrace
