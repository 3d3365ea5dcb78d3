// Goal: a trace gives the requests of the clean file however its times, ids and cells are written.
// An ambiguous one gets a message with the line, the value and the option that decides, and the
// option gives the right requests. A trace that is too large is refused before it takes memory.
// Method: generated requests, written in each way.
#include "tools/trace/trace_reader.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <functional>

#include "base/system/prng.h"
#include "tools/trace/loaded_trace.h"

namespace terrace {
namespace {
using Requests = std::vector<TraceRequest>;

StatusOr<LoadedTrace> load_text(std::string_view text, const TraceReading& reading = {},
                                uint64_t requests_max = 0, uint64_t memory = uint64_t{1} << 30) {
  TERRACE_ASSIGN_OR_RETURN(TraceReader reader,
                           TraceReader::read_from(make_memory_source(text), "t", reading));
  return load_trace(std::move(reader), requests_max, memory);
}

Requests requests_in(std::string_view text, const TraceReading& reading = {}) {
  const StatusOr<LoadedTrace> trace = load_text(text, reading);
  EXPECT_TRUE(trace.ok()) << trace.status().to_string();
  return trace.ok() ? trace->requests : Requests();
}

void expect_refusal(const Status& status, std::initializer_list<std::string_view> parts) {
  for (const std::string_view part : parts) {
    EXPECT_NE(status.message().find(part), std::string::npos) << part << ": " << status.to_string();
  }
}

/// Requests as Mooncake's format keeps them, at 0, 0.25, 0.5 s and so on; `together` at each time.
Requests plain_requests(uint32_t count = 60, uint32_t together = 1, uint32_t block_tokens = 512) {
  Requests requests = generate_trace({.requests = count, .block_tokens = block_tokens}, 1);
  for (uint32_t i = 0; i < count; ++i) {
    requests[i].time = milliseconds(250) * (i / together);
    requests[i].turn = requests[i].session = -1;
  }
  return requests;
}

/// `time`: writes a time in milliseconds. `fields`: more of them, each with its comma.
std::string json_text(const Requests& requests, const std::string& fields = "",
                      const std::function<std::string(int64_t)>& time = {}) {
  std::string text;
  for (const TraceRequest& request : requests) {
    const std::string line = to_mooncake_line(request);
    const int64_t ms = request.time / milliseconds(1);
    text += "{" + fields + "\"timestamp\": " + (time ? time(ms) : std::to_string(ms));
    text += line.substr(line.find(',')) + "\n";
  }
  return text;
}

std::string kvt_text(const Requests& requests, uint32_t block_tokens = 512) {
  std::string text = "# block_tokens=" + std::to_string(block_tokens) + "\n";
  for (const TraceRequest& request : requests) text += to_kvt_line(request) + "\n";
  return text;
}

std::string decimal_seconds(int64_t ms) {
  return std::to_string(ms / 1000) + "." + std::to_string(1000 + ms % 1000).substr(1);
}

constexpr int64_t kSomeUnixMs = 1'714'731'600'007;  // 2024-05-03T10:20:00.007Z

TEST(TraceOrder, newest_first_gives_the_clean_trace_also_where_times_are_equal) {
  const Requests clean = plain_requests(200, 20);
  const Requests reversed(clean.rbegin(), clean.rend());
  EXPECT_EQ(requests_in(json_text(reversed)), clean);
  const std::string kvt = kvt_text(reversed);
  const size_t rows = kvt.find('\n') + 1;
  EXPECT_EQ(requests_in(kvt.substr(rows) + kvt.substr(0, rows)), clean) << "as `tac` writes it";
  const StatusOr<LoadedTrace> first = load_text(kvt, {}, 30);
  EXPECT_EQ(first->requests, Requests(clean.begin(), clean.begin() + 30));
}

TEST(TraceOrder, shuffled_late_and_swapped_requests_give_the_clean_trace) {
  const Requests clean = plain_requests(300);
  for (const uint64_t distance : {3U, 40U, 300U}) {
    Requests mixed = clean;
    Prng random(distance);
    for (size_t i = 1; i < mixed.size(); ++i) {
      std::swap(mixed[i], mixed[i - random.below(std::min(i + 1, distance))]);
    }
    EXPECT_EQ(requests_in(kvt_text(mixed)), clean) << distance;
  }
  const Requests early(clean.begin(), clean.begin() + 100);
  const Requests late(clean.begin() + 100, clean.end());
  EXPECT_EQ(requests_in(kvt_text(late) + kvt_text(early)), clean);
  EXPECT_EQ(requests_in(kvt_text(early) + "\xEF\xBB\xBF" + kvt_text(late)), clean);
}

TEST(TraceOrder, sessions_follow_the_time_and_not_the_file) {
  std::string text;
  for (int64_t chat = 3; chat >= 1; --chat) {
    TraceRequest request;
    request.time = seconds(chat);
    text += to_qwen_line(request, {chat, chat == 1 ? -1 : chat - 1}) + "\n";
  }
  const Requests requests = requests_in(text);
  ASSERT_EQ(requests.size(), 3U);
  for (const TraceRequest& request : requests) EXPECT_EQ(request.session, 1);
}

TEST(TraceOrder, a_trace_beyond_the_memory_for_sorting_is_right_or_refused) {
  const Requests clean = plain_requests(300);
  Requests mixed = clean;
  for (size_t i = 0; i + 3 < mixed.size(); i += 4) std::swap(mixed[i], mixed[i + 3]);
  EXPECT_EQ(requests_in(kvt_text(mixed), {.sort_bytes = 4096}), clean);
  std::reverse(mixed.begin(), mixed.end());
  expect_refusal(load_text(kvt_text(mixed), {.sort_bytes = 4096}).status(),
                 {"t:", "too far out of order", "--sort-memory"});
}

TEST(TraceOrder, joined_logs_need_an_option_unless_their_times_are_absolute) {
  const Requests clean = plain_requests(100);
  Requests even;
  Requests odd;
  for (size_t i = 0; i < clean.size(); ++i) (i % 2 == 0 ? even : odd).push_back(clean[i]);
  const std::string joined = json_text(even) + json_text(odd);
  expect_refusal(load_text(joined).status(), {"t:51:", "from 24500 to 250", "--joined merge"});
  expect_refusal(load_text(kvt_text(even) + kvt_text(odd)).status(), {"t:53:", "--joined append"});
  EXPECT_EQ(requests_in(joined, {.joined = JoinedLogs::merge}), clean);
  const auto unix_ms = [](int64_t ms) { return std::to_string(kSomeUnixMs + ms); };
  EXPECT_EQ(requests_in(json_text(even, "", unix_ms) + json_text(odd, "", unix_ms)), clean);
  Requests late = clean;  // each log has requests that were logged late
  for (size_t i = 0; i + 1 < late.size(); i += 5) std::swap(late[i], late[i + 1]);
  expect_refusal(load_text(json_text(late) + json_text(late)).status(), {"t:101:", "--joined"});
}

TEST(TraceOrder, appended_logs_follow_each_other_and_may_have_their_own_ids) {
  const Requests log = plain_requests(40);
  Requests want = log;
  for (TraceRequest request : log) {
    request.time += log.back().time;
    want.push_back(request);
  }
  const std::string twice = json_text(log) + json_text(log);
  EXPECT_EQ(requests_in(twice, {.joined = JoinedLogs::append}), want);
  const Requests apart = requests_in(twice, {.joined = JoinedLogs::append, .separate_ids = true});
  ASSERT_EQ(apart.size(), 80U);
  EXPECT_EQ(apart[0], log[0]);
  const uint64_t offset = apart[40].block_ids[0] - log[0].block_ids[0];
  EXPECT_GT(offset, uint64_t{1} << 40);
  EXPECT_EQ(apart[79].block_ids.back() - log[39].block_ids.back(), offset);
}

TEST(TraceTime, unix_time_in_every_unit_and_dates_give_the_clean_trace) {
  const Requests clean = plain_requests();
  const auto date = [](const char* head, const char* zone) {
    return [=](int64_t ms) {
      return head + decimal_seconds(100'007 + ms).substr(1) + zone;  // 00.007 and later
    };
  };
  const std::function<std::string(int64_t)> ways[] = {
      [](int64_t ms) { return decimal_seconds(kSomeUnixMs + ms); },
      [](int64_t ms) { return std::to_string(kSomeUnixMs + ms); },
      [](int64_t ms) { return "\"" + std::to_string(kSomeUnixMs + ms) + "\""; },
      [](int64_t ms) { return std::to_string(kSomeUnixMs + ms) + "000"; },
      [](int64_t ms) { return std::to_string(kSomeUnixMs + ms) + "000000"; },
      date("\"2024-05-03T10:20:", "Z\""),
      date("\"2024-05-03 10:20:", "\""),
      [&](int64_t ms) {  // the same clock in three forms
        if (ms % 750 == 0) return date("\"2024-05-03T15:50:", "+05:30\"")(ms);
        if (ms % 750 == 250) return date("\"2024-05-02T23:20:", " -1100\"")(ms);
        return std::to_string(kSomeUnixMs + ms);
      }};
  for (const auto& way : ways) EXPECT_EQ(requests_in(json_text(clean, "", way)), clean) << way(0);
  const Requests kvt = requests_in(
      "# block_tokens=4\n2023-12-31 23:59:59\t0\t1\t1\t4\t1\t1\n1704067201500\t0\t1\t1\t4\t1\t1\n");
  EXPECT_EQ(kvt.at(1).time, milliseconds(2500));
}

TEST(TraceTime, an_unclear_unit_needs_an_option) {
  const Requests clean = plain_requests();
  const std::string in_seconds = json_text(clean, "", decimal_seconds);
  expect_refusal(load_text(in_seconds).status(), {"t:2:", "0.25", "--time-unit s"});
  EXPECT_EQ(requests_in(in_seconds, {.time_unit = seconds(1)}), clean);
  const std::string uptime =
      json_text(clean, "", [](int64_t ms) { return std::to_string(1'700'000'000 + ms); });
  expect_refusal(load_text(uptime).status(), {"t:1:", "1700000000", "--time-unit ms"});
  EXPECT_EQ(requests_in(uptime, {.time_unit = milliseconds(1)}).at(1).time,
            milliseconds(1'700'000'250));
  expect_refusal(load_text(json_text(clean) + uptime).status(), {"t:120:", "one clock"});
  expect_refusal(load_text(R"({"timestamp": "2023-02-29T10:00:00", "hash_ids": []})").status(),
                 {"t:1:", "2023-02-29", "such as 2024-05-03T10:20:30Z"});
}

TEST(TraceBlocks, a_chat_id_changes_nothing) {
  const Requests clean = plain_requests();
  for (const char* fields : {R"("chat_id": 7, )", R"("chat_id": "a-1", "turn": "user", )",
                             R"("chat_id": 7, "parent_chat_id": null, )", R"("x": "chat_id", )"}) {
    EXPECT_EQ(requests_in(json_text(clean, fields)), clean) << fields;
    EXPECT_EQ(load_text(json_text(clean, fields))->block_tokens, 512U) << fields;
  }
}

TEST(TraceBlocks, the_block_size_is_stated_or_fits_the_lengths) {
  const Requests clean = plain_requests(60, 1, 64);
  const std::string stated = json_text(clean, R"("block_size": 64, )");
  EXPECT_EQ(load_text(stated)->block_tokens, 64U);
  EXPECT_EQ(requests_in(stated), clean);
  expect_refusal(load_text(json_text(clean)).status(), {"t:", "--block-tokens", "probably 64"});
  EXPECT_EQ(load_text(json_text(clean), {.block_tokens = 64})->block_tokens, 64U);
  expect_refusal(load_text(stated, {.block_tokens = 16}).status(), {"t:1:", "--block-tokens"});
  expect_refusal(load_text(stated + json_text(clean, R"("block_size": 16, )")).status(),
                 {"t:61:", "16 tokens here, but 64 by line 1"});
  expect_refusal(load_text(kvt_text(clean, 64) + kvt_text(clean, 512)).status(),
                 {"t:62:", "512 tokens here, but 64 by line 1", "a file of its own"});
  const std::string row = "0\t0\t1\t1\t4\t1\t1\n";
  expect_refusal(load_text(row).status(), {"t:1:", "# block_tokens=N", "--block-tokens"});
  EXPECT_EQ(load_text(row, {.block_tokens = 4})->block_tokens, 4U);
}

TEST(TraceBlocks, a_request_without_a_length_has_that_of_its_blocks) {
  for (const char* text : {R"({"timestamp": 0, "hash_ids": [1, 2, 5]})",
                           R"({"timestamp": 0, "input_length": null, "hash_ids": [1, 2, 5]})",
                           "# block_tokens=512\n0\t\t\t\t\t\t1-2,5"}) {
    EXPECT_EQ(requests_in(text), (Requests{{Nanos(0), 0, -1, -1, 1536, 0, {1, 2, 5}}})) << text;
  }
}

TEST(TraceBlocks, ids_may_be_negative_hexadecimal_or_wide) {
  const std::vector<uint64_t> want = {UINT64_MAX - 1, UINT64_MAX, 0, 30, 31, uint64_t{1} << 63};
  for (const char* text :
       {R"({"timestamp": 0, "hash_ids": [-2, "-1", 0, "0x1e", "0X1F", -9223372036854775808]})",
        "# block_tokens=512\n0\t0\t1\t1\t0\t0\t-2-0,0x1e-0x1F,-9223372036854775808"}) {
    EXPECT_EQ(requests_in(text).at(0).block_ids, want) << text;
  }
  const std::string digest(63, 'a');
  const std::string list = "\"" + digest + "1\", \"" + digest + "2\", \"0x" + std::string(63, 'A') +
                           "1\", \"a\", \"10\", 36893488147419103232, 36893488147419103233";
  const std::vector<uint64_t> ids =
      requests_in(R"({"timestamp": 0, "hash_ids": [)" + list + "]}").at(0).block_ids;
  ASSERT_EQ(ids.size(), 7U);
  EXPECT_NE(ids[0], ids[1]);
  EXPECT_EQ(ids[0], ids[2]);
  EXPECT_NE(ids[3], ids[4]);
  EXPECT_NE(ids[5], ids[6]);
  expect_refusal(load_text(R"({"timestamp": 0, "hash_ids": [1.2345e18]})").status(),
                 {"t:1:", "1.2345e18", "all its digits"});
}

TEST(TraceTable, is_read_as_people_and_spreadsheets_write_it) {
  const Requests want = {{milliseconds(500), 2, 1, 9, 1200, 3, {0, 1, 2, 57}},
                         {milliseconds(1250), 0, -1, -1, 70, 3, {4}}};
  for (const char* text : {
           "Trace of 3 May 2024 node 1\n\n# exported\n# block_tokens = 64\n"
           "time_s\tcategory\tturn\tsession\tinput_tokens\toutput_tokens\tblock_ids\n"
           "0.5\t2\t1\t9\t1200\t3\t0-2,57\n\t\t\t\n1.25\t0\t-1\t-1\t70\t3\t4\t\t\n",
           " # block_tokens=64\n 0.5 \t 2\t1\t9\t1200\t3\t 0 - 2, 57 \n  # note\n"
           "1.25  0  -1  -1  70  3  4\n",
           "```\n# block_tokens=64\r0.5 2 1 9 1200 3 0-2, 57\r1.25e0 0 -1 -1 70.0 3 4\r```\r",
           "\"# block_tokens=64\"\t\t\n\"0.5\"\t\"2\"\t\"1\"\t\"9\"\t\"1,200\"\t\"3\"\t\"0-2,57\"\n"
           "1.25\t\t\t\t70\t3\t4\n",
           "# block_tokens=64,,,,,,\n0.5,2,1,9,1200,3,\"0-2,57\"\n1.25,0,-1,-1,70,3,4,\n,,,,,,\n",
           "# block_tokens=64;;;;;;\n0,5;2;1;9;1.200;3;0-2,57\n1,250;0;-1;-1;70;3;4\n",
       }) {
    EXPECT_EQ(requests_in(text), want) << text;
  }
}

TEST(TraceTable, names_the_cell_that_it_cannot_read) {
  const std::pair<const char*, const char*> cases[] = {
      {"1,250\t0\t1\t1\t70\t3\t4", "t:2: time_s is \"1,250\"; its mark may stand before decimals"},
      {"#N/A\t0\t1\t1\t70\t3\t4", "t:2: time_s is \"#N/A\""},
      {"\t0\t1\t1\t70\t3\t4", "t:2: time_s is \"\""},
      {"1\t0\t1\t1\t1.234\t3\t4", "t:2: input_tokens is \"1.234\""},
      {"1\t0\t1\t1\t70\t3\t1.23E+18", "t:2: block_ids is \"1.23E+18\""},
      {"1\t0\t1\t1\t70\t3\t4\nTotal", "t:3: the line is \"Total\""},
      {"time\tcategory\tturn\tsession\toutput\tinput\tids", "t:2: the name of column 5"}};
  for (const auto& [rows, says] : cases) {
    expect_refusal(load_text(std::string("# block_tokens=64\n") + rows).status(), {says});
  }
}

TEST(TraceLimit, a_small_file_with_too_many_blocks_is_refused_before_they_take_memory) {
  std::string text = "# block_tokens=16\n";
  for (int i = 0; i < 2000; ++i) text += std::to_string(i) + "\t0\t1\t1\t0\t0\t0-999999\n";
  const Status status = load_text(text, {}, 0, uint64_t{1} << 50).status();
  EXPECT_EQ(status.code(), StatusCode::kResourceExhausted);
  expect_refusal(status, {"t names 2000000000 blocks", "limit is 1000000000", "--requests"});
  expect_refusal(load_text(text, {}, 500).status(), {"needs 7630 MiB", "can get 1024 MiB"});
  EXPECT_EQ(load_text(text, {}, 1)->requests.at(0).block_ids.size(), 1'000'000U);
}

TEST(TraceLimit, different_blocks_and_generated_requests_count_against_the_memory) {
  const std::string text = "# block_tokens=16\n0\t0\t1\t1\t0\t0\t1-10000\n";
  expect_refusal(load_text(text, {}, 0, 2 << 20).status(), {"needs 3 MiB", "can get 2 MiB"});
  EXPECT_EQ(load_text(text, {}, 0, 7'000'000)->simulations_max, 3U);
  expect_refusal(load_generated_trace({.requests = 100'000'000}, 1, uint64_t{1} << 50).status(),
                 {"100000000 requests", "limit is 1000000000", "lower --requests"});
  expect_refusal(load_generated_trace({.requests = 1'000'000}, 1, 1 << 30).status(),
                 {"can get 1024 MiB", "lower --requests"});
  EXPECT_EQ(load_generated_trace({}, 1, 1 << 30)->requests, generate_trace({}, 1));
}
}  // namespace
}  // namespace terrace
