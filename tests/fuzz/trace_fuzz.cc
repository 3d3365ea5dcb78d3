// Goal: no trace file crashes a reader or makes it hold more than its limits, and requests come in
// order of time. Method: the input is the file. The reader detects the format and decompresses gzip
// and zstd.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

#include "base/check.h"
#include "tools/trace/trace_format.h"
#include "tools/trace/trace_generator.h"
#include "tools/trace/trace_reader.h"

namespace terrace {

extern "C" int LLVMFuzzerTestOneInput(const uint8_t* data, size_t size) {
  constexpr int kRequestsMax = 100'000;  // a small zstd frame may unpack to many requests
  terrace::TraceReading reading;
  reading.sort_bytes = 4096;  // so that short inputs exceed it too
  reading.joined = static_cast<terrace::JoinedLogs>(size % 3);
  reading.separate_ids = size % 2 == 0;
  reading.concurrent_sessions = size % 7 == 0 ? 2 : 0;
  const std::string_view bytes(reinterpret_cast<const char*>(data), size);
  terrace::StatusOr<terrace::TraceReader> reader =
      terrace::TraceReader::read_from(terrace::make_memory_source(bytes), "fuzz", reading);
  if (!reader.ok()) return 0;
  terrace::TraceRequest request;
  for (int i = 0; i < kRequestsMax; ++i) {
    const terrace::Nanos before = request.time;
    const terrace::StatusOr<bool> more = reader->next(&request);
    if (!more.ok() || !*more) return 0;
    TERRACE_CHECK(request.block_ids.size() <= terrace::kTraceIdsPerRequestMax);
    TERRACE_CHECK(request.time >= before && request.time <= terrace::kTraceSpanMax);
  }
  return 0;
}

/// A few lines of each format.
extern "C" size_t TerraceFuzzSeed(size_t i, uint8_t* out, size_t out_max) {
  TraceShape shape;
  shape.requests = 5;
  std::string kvt = "# block_tokens=512\n";
  std::string mooncake;
  for (const TraceRequest& request : generate_trace(shape, 1)) {
    kvt += to_kvt_line(request) + "\n";
    mooncake += to_mooncake_line(request) + "\n";
  }
  const std::string qwen =
      R"({"chat_id":1,"parent_chat_id":-1,"timestamp":0.5,"input_length":40,"output_length":3,)"
      R"("type":"text","turn":1,"hash_ids":[1,2,3]})"
      "\n";
  std::string array = "[" + mooncake;
  std::replace(array.begin(), array.end() - 1, '\n', ',');
  array.back() = ']';
  const std::string dated =
      R"({"timestamp":"2024-05-03T10:20:30.5+02:00","block_size":64,"hash_ids":[-1,"0x1f","a3f9"]})"
      "\r"
      R"({"timestamp":1714724429000,"chat_id":"a","input_length":"70","hash_ids":[-1,2.0]},)";
  const std::string sheet =
      "Monday;;\n\"# block_tokens=64\"\ntime_s;category;turn;session;input;output;ids\n"
      "0,5;0;1;7;1.200;5;\"0x10-0x1f, -3--1\"\n1 001,5;;;;;;4\n";
  const std::string skippable("\x50\x2A\x4D\x18\0\0\0\0", 8);
  const std::string session =
      R"({"block_size":64,"hash_id_scope":"local","totals":{"a":[1]},"requests":[)"
      R"({"t":0.5,"type":"s","in":130,"out":3,"hash_ids":[1,2],"requests":null},)"
      R"({"type":"subagent","requests":[{"t":0,"hash_ids":"1-3,9"},)"
      R"({"t":1,"requests":[{"t":9,"hash_ids":[-1,"a3"]}]}],"t":7}]})"
      "\n";
  const std::string sessions =
      session + session + R"({"requests":[{"t":2}],"hash_id_scope":"global"})";
  const std::string seeds[] = {kvt,   mooncake,  qwen,      array,    dated,
                               sheet, kvt + kvt, skippable, sessions, "[" + session + "]"};
  if (i >= std::size(seeds)) return 0;
  TERRACE_CHECK(seeds[i].size() <= out_max);
  std::copy(seeds[i].begin(), seeds[i].end(), out);
  return seeds[i].size();
}
}  // namespace terrace
