// Goal: every format gives the same requests, invalid lines are refused with file:line, and real
// traces are read completely, with the known number of requests. Method: lines written by hand;
// generated requests that are written and read back, plain and compressed; files as editors,
// spreadsheets and pandas save them; random damage from a seed; the real traces in the directory
// $TERRACE_TRACES if it is set.
#include <gtest/gtest.h>
#include <unistd.h>
#include <zlib.h>
#include <zstd.h>

#include <cstdlib>
#include <unordered_set>

#include "base/system/prng.h"
#include "tools/trace/trace_format.h"
#include "tools/trace/trace_generator.h"
#include "tools/trace/trace_reader.h"

namespace terrace {
namespace {

struct ReadResult {
  Status status;
  std::vector<TraceRequest> requests;
  TraceFormat format{};
  uint32_t block_tokens = 0;
};

ReadResult read_all(TraceReader reader) {
  ReadResult result{{}, {}, reader.format(), reader.block_tokens()};
  TraceRequest request;
  for (;;) {
    StatusOr<bool> more = reader.next(&request);
    if (!more.ok()) result.status = more.status();
    if (!more.ok() || !*more) return result;
    result.requests.push_back(request);
  }
}

ReadResult read_text(std::string_view text) {
  StatusOr<TraceReader> reader = TraceReader::read_from(make_memory_source(text), "t");
  if (!reader.ok()) return {reader.status(), {}, {}, 0};
  return read_all(*std::move(reader));
}

std::string packed(const std::string& text) {
  std::string out(ZSTD_compressBound(text.size()), '\0');
  out.resize(ZSTD_compress(out.data(), out.size(), text.data(), text.size(), 3));
  return out;
}

/// As `zstd --long=30` packs a pipe: a frame header that states the window, and one raw block.
std::string packed_with_long_window(const std::string& text) {
  const size_t block = text.size() << 3 | 1;
  return std::string("\x28\xB5\x2F\xFD\0\xA0", 6) + static_cast<char>(block & 0xFF) +
         static_cast<char>(block >> 8) + '\0' + text;
}

std::string gzipped(const std::string& text) {
  z_stream stream{};
  EXPECT_EQ(deflateInit2(&stream, 6, Z_DEFLATED, 15 + 16, 8, Z_DEFAULT_STRATEGY), Z_OK);
  std::string out(deflateBound(&stream, text.size()), '\0');
  stream.next_in = reinterpret_cast<Bytef*>(const_cast<char*>(text.data()));
  stream.avail_in = static_cast<uInt>(text.size());
  stream.next_out = reinterpret_cast<Bytef*>(out.data());
  stream.avail_out = static_cast<uInt>(out.size());
  EXPECT_EQ(deflate(&stream, Z_FINISH), Z_STREAM_END);
  out.resize(stream.total_out);
  deflateEnd(&stream);
  return out;
}

/// ASCII text in UTF-16.
std::string utf16(const std::string& text, bool big) {
  std::string out = big ? "\xfe\xff" : "\xff\xfe";
  for (const char c : text) out += {big ? '\0' : c, big ? c : '\0'};
  return out;
}

std::string replaced(std::string text, const std::string& from, const std::string& to) {
  for (size_t at = 0; (at = text.find(from, at)) != std::string::npos; at += to.size()) {
    text.replace(at, from.size(), to);
  }
  return text;
}

std::string kvt_of(const std::vector<TraceRequest>& requests) {
  std::string text = "# block_tokens=512\n";
  for (const TraceRequest& request : requests) text += to_kvt_line(request) + "\n";
  return text;
}

TEST(Trace, reads_mooncake) {
  const ReadResult read = read_text(
      "{\"timestamp\": 3500, \"input_length\": 1025, \"output_length\": 7, \"hash_ids\": [0, 9, "
      "4]}\n"
      "\n{\"hash_ids\": [], \"x\": {\"hash_ids\": [1]}, \"timestamp\": 4000}");
  ASSERT_TRUE(read.status.ok()) << read.status.to_string();
  EXPECT_EQ(read.format, TraceFormat::mooncake_jsonl);
  EXPECT_EQ(read.block_tokens, 512u);
  ASSERT_EQ(read.requests.size(), 2u);
  EXPECT_EQ(read.requests[0].time, milliseconds(3500));
  EXPECT_EQ(read.requests[0].input_tokens, 1025u);
  EXPECT_EQ(read.requests[0].output_tokens, 7u);
  EXPECT_EQ(read.requests[0].block_ids, (std::vector<uint64_t>{0, 9, 4}));
  EXPECT_EQ(read.requests[1].time, seconds(4));
  EXPECT_TRUE(read.requests[1].block_ids.empty());
}

TEST(Trace, reads_qwen_and_follows_its_chats) {
  const ReadResult read = read_text(
      "{\"chat_id\": 5, \"parent_chat_id\": -1, \"timestamp\": 61.114, \"input_length\": 10, "
      "\"output_length\": 2, \"type\": \"text\", \"turn\": 1, \"hash_ids\": [7]}\n"
      "{\"chat_id\": 6, \"parent_chat_id\": 5, \"timestamp\": 70, \"type\": \"image\", \"turn\": "
      "2, "
      "\"hash_ids\": [7, 8]}\n"
      "{\"chat_id\": 9, \"parent_chat_id\": 6, \"timestamp\": 71, \"type\": \"new\", \"turn\": 3, "
      "\"hash_ids\": [7, 8, 10]}\n");
  ASSERT_TRUE(read.status.ok()) << read.status.to_string();
  EXPECT_EQ(read.format, TraceFormat::qwen_jsonl);
  EXPECT_EQ(read.block_tokens, 16u);
  ASSERT_EQ(read.requests.size(), 3u);
  EXPECT_EQ(read.requests[0].time, milliseconds(61114));
  EXPECT_EQ(read.requests[0].category, 0u);
  EXPECT_EQ(read.requests[1].category, 2u);
  EXPECT_EQ(read.requests[2].category, 4u);
  for (const TraceRequest& request : read.requests) EXPECT_EQ(request.session, 5);
  EXPECT_EQ(read.requests[2].turn, 3);
}

TEST(Trace, reads_kvt) {
  const ReadResult read = read_text(
      "# block_tokens=64 whatever\r\n1.5\t2\t-1\t-1\t70\t3\t0-2,57,60-61\r\n# "
      "note\n2\t0\t1\t9\t0\t0\t");
  ASSERT_TRUE(read.status.ok()) << read.status.to_string();
  EXPECT_EQ(read.block_tokens, 64u);
  ASSERT_EQ(read.requests.size(), 2u);
  const TraceRequest want{milliseconds(1500), 2, -1, -1, 70, 3, {0, 1, 2, 57, 60, 61}};
  EXPECT_EQ(read.requests[0], want);
  EXPECT_TRUE(read.requests[1].block_ids.empty());
  EXPECT_EQ(read.requests[1].session, 9);
}

TEST(Trace, refuses_with_file_and_line) {
  const struct {
    const char* text;
    const char* where;
  } cases[] = {
      {"", "t:0:"},
      {"hello\n", "t:1:"},
      {"{\"timestamp\": 1}\n", "t:1:"},
      {"# no tokens\n", "t:1:"},
      {"# block_tokens=0\n", "t:1:"},
      {"# block_tokens=99999999\n", "t:1:"},
      {"# block_tokens=512\n1\t2\t3\n", "t:2:"},
      {"# block_tokens=512\n1\t0\t0\t0\t0\t0\t1\t2\n", "t:2:"},
      {"# block_tokens=512\n-1\t0\t0\t0\t0\t0\t1\n", "t:2:"},
      {"# block_tokens=512\nnan\t0\t0\t0\t0\t0\t1\n", "t:2:"},
      {"# block_tokens=512\n1e300\t0\t0\t0\t0\t0\t1\n", "t:2:"},
      {"# block_tokens=512\n1\t0\t0\t0\t0\t0\t1\n1\t0\t0\t0\t0\t0\t5-1\n", "t:3:"},
      {"# block_tokens=512\n1\t0\t0\t0\t0\t0\t0-18446744073709551615\n", "t:2:"},
      {"# block_tokens=512\n1\t0\t0\t0\t0\t0\t0-1048575,7\n", "t:2:"},
      {"# block_tokens=512\n1\t0\t0\t0\t0\t0\t0-18446744073709551616\n", "t:2:"},
      {"# block_tokens=512\n1\t0\t0\t0\t0\t0\t1,\n", "t:2:"},
      {"{\"timestamp\": 1, \"hash_ids\": [1]}\n{\"timestamp\": 1, \"hash_ids\": [null]}\n", "t:2:"},
      {"{\"timestamp\": 1, \"hash_ids\": [1.5]}\n", "t:1:"},
      {"{\"timestamp\": 1, \"hash_ids\": [[1]]}\n", "t:1:"},
      {"{\"timestamp\": 1, \"hash_ids\": [\"one\"]}\n", "t:1:"},
      {"{\"timestamp\": 1, \"hash_ids\": 1}\n", "t:1:"},
      {"{\"timestamp\": \"01/02/2024\", \"hash_ids\": [1]}\n", "t:1:"},
      {"{\"timestamp\": 1e400, \"hash_ids\": [1]}\n", "t:1:"},
      {"{\"timestamp\": -5, \"hash_ids\": [1]}\n", "t:1:"},
      {"{\"timestamp\": 1, \"hash_ids\": [1]\n", "t:1:"},
      {"{\"timestamp\": 1, \"hash_ids\": [1]} {}\n", "t:1:"},
      {"{\"chat_id\": {}, \"parent_chat_id\": -1, \"timestamp\": 1, \"hash_ids\": [1]}\n", "t:1:"},
      {"{\"chat_id\": 1e19, \"parent_chat_id\": -1, \"timestamp\": 1, \"hash_ids\": [1]}\n",
       "t:1:"},
  };
  for (const auto& c : cases) {
    const ReadResult read = read_text(c.text);
    EXPECT_EQ(read.status.code(), StatusCode::kInvalidArgument) << c.text;
    EXPECT_EQ(read.status.message().rfind(c.where, 0), 0u) << c.text << read.status.message();
  }
}

TEST(Trace, reads_files_as_people_save_them) {
  const std::string first =
      R"({"timestamp": 3500, "input_length": 1025, "output_length": 7, "hash_ids": [0, 9]})";
  const std::string second =
      R"({"timestamp": 4000, "x": "},[\"", "input_length": 600, "hash_ids": [0, 12]})";
  const std::string clean = first + "\n" + second + "\n";
  const std::string floats = replaced(replaced(clean, "1025", "1025.0"), "[0, 9]", "[0.0, 9.0]");
  const std::string indented = replaced(replaced(clean, "{\"", "{\n  \""), ", \"", ",\r\n  \"");
  const std::string array = "[" + first + ", " + second + "]";
  const std::string skippable("\x5A\x2A\x4D\x18\x02\0\0\0xy", 10);
  const ReadResult want = read_text(clean);
  ASSERT_EQ(want.requests.size(), 2u) << want.status.to_string();
  const std::pair<const char*, std::string> files[] = {
      {"byte-order mark", "\xef\xbb\xbf" + clean},
      {"UTF-16", utf16(clean, false)},
      {"UTF-16 big-endian", utf16(clean, true)},
      {"CRLF", replaced(clean, "\n", "\r\n")},
      {"no last line end", first + "\n" + second},
      {"blank lines", "\r\n\n  \n" + clean + "\n\n \t\n"},
      {"whole numbers with a point", floats},
      {"one array", array},
      {"an array of lines", "\n[\n" + first + ",\n" + second + "\n]\n"},
      {"an indented array", "[\n " + replaced(indented, "}\n{", "}, {") + "]"},
      {"indented objects", indented},
      {"gzip", gzipped(clean)},
      {"two gzip members", gzipped(first) + gzipped("\n" + second)},
      {"UTF-16 in gzip", gzipped(utf16(array, false))},
      {"CR", replaced(clean, "\n", "\r")},
      {"two arrays", "[" + first + "]\n[]\n[" + second + "]"},
      {"zstd with skippable frames", skippable + packed(first) + skippable + packed("\n" + second)},
      {"zstd with a window of 1 GiB", packed_with_long_window(clean)},
      {"zstd", packed("\xef\xbb\xbf" + array)}};
  for (const auto& [what, file] : files) {
    const ReadResult read = read_text(file);
    EXPECT_TRUE(read.status.ok()) << what << ": " << read.status.to_string();
    EXPECT_EQ(read.requests, want.requests) << what;
    EXPECT_EQ(read.format, want.format) << what;
  }
  const std::string kvt = "# block_tokens=64\n1.5\t2\t1\t9\t70\t3\t0-2,57\n";
  EXPECT_EQ(read_text(replaced(kvt, "70", "70.0")).requests, read_text(kvt).requests);
  EXPECT_EQ(read_text(utf16(kvt, false)).requests, read_text(kvt).requests);
}

TEST(Trace, names_what_a_file_is_instead) {
  const std::string line = "{\"timestamp\": 1, \"hash_ids\": [1]}";
  const std::pair<std::string, const char*> cases[] = {
      {line + "\n{\"caf\xe9\": 1}", "t:2: byte 6 is not UTF-8. If the file is Latin-1"},
      {"PK\x03\x04 and so on", "a ZIP archive or a spreadsheet"},
      {line + "\n" + std::string(9, '\0'), "t:2: a zero byte"},
      {"[" + line + ", {\"timestamp\": 1}]", "t:1: request 2: hash_ids is missing"},
      {"[\n" + line + ",\n" + line, "t:3: request 3: the array has no end"},
      {"[" + line + "]\n" + line, "t:2: request 2: there is text after the array"},
      {"[" + line + ", {\"timestamp\": 1, \"hash_ids\": [1", "t:1: request 2: not JSON"},
      {"[1, 2]", "t:1: request 1: not a trace"},
      {"[]", "the trace is empty"},
      {"[,,", "want a JSON object"},
      {"{\n\"timestamp\": 1, \"hash_ids\": [1]}\n, {}", "t:3: request 2: want a JSON object"}};
  for (const auto& [text, says] : cases) {
    const ReadResult read = read_text(text);
    EXPECT_EQ(read.status.code(), StatusCode::kInvalidArgument) << says;
    EXPECT_NE(read.status.message().find(says), std::string::npos) << read.status.message();
  }
  const std::string gzip = gzipped(line);
  EXPECT_EQ(read_text(gzip.substr(0, gzip.size() - 9)).status.code(), StatusCode::kDataLoss);
}

TEST(Trace, an_array_may_be_longer_than_any_line) {
  const std::string line = "{\"timestamp\": 1, \"hash_ids\": [" + std::string(4000, ' ') + "1]}";
  std::string array = "[" + line;
  while (array.size() < kTraceLineBytesMax + kTraceLineBytesMax / 2) array += "," + line;
  const ReadResult read = read_text(array + "]");
  EXPECT_TRUE(read.status.ok()) << read.status.to_string();
  EXPECT_EQ(read.requests.size(), array.size() / (line.size() + 1));
}

TEST(Trace, refuses_a_line_without_end) {
  const std::string text = "# block_tokens=512\n" + std::string(kTraceLineBytesMax + 1, '1');
  const ReadResult read = read_text(packed(text));
  EXPECT_EQ(read.status.code(), StatusCode::kInvalidArgument);
  EXPECT_EQ(read.status.message().rfind("t:2:", 0), 0u) << read.status.message();
}

TEST(Trace, refuses_deep_nesting) {
  const std::string text =
      "{\"timestamp\": 1, \"hash_ids\": [1], \"x\": " + std::string(100'000, '[');
  EXPECT_EQ(read_text(text).status.code(), StatusCode::kInvalidArgument);
}

TEST(Trace, damaged_zstd_is_data_loss) {
  const std::string whole = packed(kvt_of(generate_trace({}, 1)));
  for (const size_t keep : {size_t{5}, whole.size() / 2, whole.size() - 1}) {
    const ReadResult read = read_text(std::string_view(whole).substr(0, keep));
    EXPECT_EQ(read.status.code(), StatusCode::kDataLoss) << keep << read.status.to_string();
  }
  EXPECT_TRUE(read_text(whole).status.ok());
  EXPECT_EQ(read_text(whole + whole.substr(0, 0)).requests.size(), 1000u);
}

TEST(Trace, what_is_written_reads_back) {
  for (uint64_t seed = 0; seed < 20; ++seed) {
    TraceShape shape;
    shape.requests = 200;
    const std::vector<TraceRequest> requests = generate_trace(shape, seed);
    const ReadResult plain = read_text(kvt_of(requests));
    EXPECT_TRUE(plain.status.ok()) << "seed " << seed << " " << plain.status.to_string();
    EXPECT_EQ(plain.requests, requests) << "seed " << seed;
    EXPECT_EQ(read_text(packed(kvt_of(requests))).requests, requests) << "seed " << seed;
    std::string mooncake;
    for (const TraceRequest& request : requests) mooncake += to_mooncake_line(request) + "\n";
    const ReadResult json = read_text(mooncake);
    ASSERT_EQ(json.requests.size(), requests.size()) << "seed " << seed << json.status.to_string();
    for (size_t i = 0; i < requests.size(); ++i) {
      EXPECT_EQ(json.requests[i].block_ids, requests[i].block_ids) << "seed " << seed;
      EXPECT_EQ(json.requests[i].time, requests[i].time) << "seed " << seed;
    }
  }
}

TEST(Trace, damage_never_crashes) {
  TraceShape shape;
  shape.requests = 20;
  const std::string kvt = kvt_of(generate_trace(shape, 3));
  std::string json;
  for (const TraceRequest& request : generate_trace(shape, 3))
    json += to_mooncake_line(request) + "\n";
  for (uint64_t seed = 0; seed < 2000; ++seed) {
    Prng random(seed);
    std::string text = random.chance(40) ? kvt : random.chance(50) ? json : packed(kvt);
    for (uint64_t i = 0; i <= random.below(4); ++i) {
      text[random.below(text.size())] = static_cast<char>(random.below(256));
    }
    for (const TraceRequest& request : read_text(text).requests) {
      ASSERT_LE(request.block_ids.size(), kTraceIdsPerRequestMax) << "seed " << seed;
    }
  }
}

TEST(TraceGenerator, has_the_shape_of_conversations) {
  const std::vector<TraceRequest> requests = generate_trace({}, 7);
  std::unordered_set<uint64_t> seen;
  uint64_t references = 0;
  uint64_t hits = 0;
  Nanos last{0};
  for (const TraceRequest& request : requests) {
    EXPECT_GE(request.time, last);
    last = request.time;
    EXPECT_LE(request.block_ids.size(), TraceShape{}.blocks_per_request_max);
    for (uint64_t id : request.block_ids) {
      ++references;
      hits += seen.insert(id).second ? 0 : 1;
    }
  }
  EXPECT_GT(hits * 100, references * 25);
  EXPECT_LT(hits * 100, references * 75);
  TraceGenerator generator({}, 7);
  for (const TraceRequest& request : requests) ASSERT_EQ(generator.next(), request);
  EXPECT_EQ(generator.unique_blocks(), seen.size());
  EXPECT_EQ(generate_trace({}, 7), requests);
  EXPECT_NE(generate_trace({}, 8), requests);
}

// The figures are from the reference in tests/e2e/programs/cli_sessions_test.py.
TEST(Trace, real_agent_sessions_read_whole) {
  const char* directory = std::getenv("TERRACE_TRACES");
  if (directory == nullptr || *directory == '\0') GTEST_SKIP() << "TERRACE_TRACES is not set";
  StatusOr<TraceReader> reader =
      TraceReader::open(std::string(directory) + "/kct_v6_sessions_64tok.jsonl.zst");
  ASSERT_TRUE(reader.ok()) << reader.status().to_string();
  EXPECT_EQ(reader->format(), TraceFormat::weka);
  EXPECT_EQ(reader->block_tokens(), 64U);
  EXPECT_EQ(reader->blocks_ahead(UINT64_MAX), 73'501'500U);
}

TEST(Trace, real_traces_read_whole) {
  const char* directory = std::getenv("TERRACE_TRACES");
  if (directory == nullptr || *directory == '\0')
    GTEST_SKIP() << "TERRACE_TRACES is not set: generated traces only";
  const struct {
    const char* file;
    size_t requests;
    uint32_t block_tokens;
  } cases[] = {{"mooncake_conversation.kvt.zst", 12031, 512},
               {"mooncake_conversation_trace.jsonl.zst", 12031, 512},
               {"agentic_v6_64.kvt.zst", 26093, 64},
               {"rag_musique_chunks.kvt.zst", 150, 552}};
  std::vector<ReadResult> results;
  for (const auto& c : cases) {
    StatusOr<TraceReader> reader = TraceReader::open(std::string(directory) + "/" + c.file);
    ASSERT_TRUE(reader.ok()) << reader.status().to_string();
    results.push_back(read_all(*std::move(reader)));
    EXPECT_TRUE(results.back().status.ok()) << results.back().status.to_string();
    EXPECT_EQ(results.back().requests.size(), c.requests) << c.file;
    EXPECT_EQ(results.back().block_tokens, c.block_tokens) << c.file;
  }
  for (size_t i = 0; i < results[0].requests.size(); ++i) {  // the same trace in two formats
    ASSERT_EQ(results[0].requests[i].block_ids, results[1].requests[i].block_ids) << i;
  }
}
}  // namespace
}  // namespace terrace
