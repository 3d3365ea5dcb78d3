// Goal: a benchmark computes the right figures from its rounds, and reads the output of other
// programs correctly. Method: pure functions with results computed by hand; a real redis-server; a
// report of fio 3.33, complete and truncated at every byte.
#include <gtest/gtest.h>

#include <cmath>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <limits>
#include <nlohmann/json.hpp>

#include "base/limits.h"
#include "base/system/buffer.h"
#include "tools/cli/child_process.h"
#include "tools/cli/objects/content.h"
#include "tools/evaluation/bench/math.h"
#include "tools/evaluation/bench/memcpy.h"
#include "tools/evaluation/bench/perftest.h"
#include "tools/evaluation/bench/redis.h"
#include "tools/evaluation/bench/report.h"
#include "tools/evaluation/bench/socket.h"
#include "tools/evaluation/plot.h"

namespace terrace {
namespace {

TEST(BenchMath, median_is_the_middle_of_the_sorted_values) {
  EXPECT_TRUE(std::isnan(median(std::vector<double>{})));
  EXPECT_EQ(median(std::vector<double>{7}), 7);
  EXPECT_EQ(median(std::vector<double>{9, 1, 5}), 5);
  EXPECT_EQ(median(std::vector<double>{4, 1, 3, 2}), 2.5);
}

TEST(BenchMath, median_of_figures_takes_each_field_by_itself) {
  const std::vector<Figure> rounds = {{1, 30}, {2, 10}, {3, 20}};
  const Figure middle = median(rounds);
  EXPECT_EQ(middle.gb_per_s, 2);
  EXPECT_EQ(middle.cpu_s_per_gb, 20);
}

TEST(BenchMath, no_target_holds_for_a_ratio_to_what_was_not_measured) {
  EXPECT_EQ(ratio_of(3, 2), 1.5);
  EXPECT_EQ(larger_of(3, 2), 3);
  EXPECT_TRUE(std::isnan(larger_of(20, percentile_us(Latencies(), 500))));
  EXPECT_TRUE(std::isnan(larger_of(kNotMeasured, 20)));
  const std::vector<Figure> ours = {{1, 1}, {2, 2}, {3, 3}};
  const std::vector<Figure> ceiling = {{1, 1}, {0, 0}, {1, 1}};
  for (const double ratio : {ratio_of(3, 0), median_ratio(ours, ceiling).cpu_s_per_gb}) {
    EXPECT_FALSE((Target{"", ratio, Target::Sense::at_most, 9}.held()));
    EXPECT_FALSE((Target{"", ratio, Target::Sense::at_least, 0}.held()));
  }
}

TEST(BenchMath, target_holds_at_its_limit_and_never_without_a_number) {
  const double nan = std::numeric_limits<double>::quiet_NaN();
  EXPECT_TRUE((Target{"", 0.85, Target::Sense::at_least, 0.85}.held()));
  EXPECT_FALSE((Target{"", 0.849, Target::Sense::at_least, 0.85}.held()));
  EXPECT_TRUE((Target{"", 1.3, Target::Sense::at_most, 1.3}.held()));
  EXPECT_FALSE((Target{"", 1.31, Target::Sense::at_most, 1.3}.held()));
  EXPECT_FALSE((Target{"", nan, Target::Sense::at_least, 0}.held()));
  EXPECT_FALSE((Target{"", nan, Target::Sense::at_most, 0}.held()));
  const std::vector<Target> targets = {{"", 1, Target::Sense::at_least, 0},
                                       {"", 1, Target::Sense::at_most, 0}};
  EXPECT_FALSE(all_held(targets));
  EXPECT_TRUE(all_held(std::span(targets).first(1)));
}

constexpr const char* kFioReport = R"(fio: this is a note
{
  "fio version" : "fio-3.33",
  "jobs" : [
    {
      "jobname" : "terrace", "error" : 0, "job_runtime" : 2003,
      "read" : { "io_bytes" : 4000000000, "bw_bytes" : 2000000000, "runtime" : 2000 },
      "write" : { "io_bytes" : 0, "bw_bytes" : 0, "runtime" : 0 },
      "usr_cpu" : 1.0, "sys_cpu" : 9.0
    }
  ]
})";

TEST(BenchFio, report_gives_bytes_and_cpu_per_second) {
  const StatusOr<Figure> figure = parse_fio(kFioReport, "read");
  ASSERT_TRUE(figure.ok()) << figure.status().to_string();
  EXPECT_DOUBLE_EQ(figure->gb_per_s, 2.0);
  EXPECT_NEAR(figure->cpu_s_per_gb, 0.1 * 2.003 / 4, 1e-12);
  EXPECT_EQ(parse_fio(kFioReport, "write").status().code(), StatusCode::kInvalidArgument);
  EXPECT_EQ(parse_fio(kFioReport, "trim").status().code(), StatusCode::kInvalidArgument);
}

TEST(BenchFio, report_cut_short_or_failed_is_refused) {
  const std::string whole = kFioReport;
  for (size_t bytes = 0; bytes < whole.size(); ++bytes) {
    EXPECT_FALSE(parse_fio(std::string_view(whole).substr(0, bytes), "read").ok()) << bytes;
  }
  std::string failed = whole;
  failed.replace(failed.find("\"error\" : 0"), 11, "\"error\" : 5");
  EXPECT_FALSE(parse_fio(failed, "read").ok());
  EXPECT_FALSE(parse_fio(R"({"jobs":[1]})", "read").ok());
  EXPECT_FALSE(parse_fio(R"({"jobs":[{"error":0,"read":5}]})", "read").ok());
}

TEST(BenchPerftest, report_gives_the_average_of_its_one_line) {
  const std::string head =
      " #bytes     #iterations    BW peak[MB/sec]    BW average[MB/sec]   MsgRate[Mpps]\n";
  const StatusOr<double> figure = parse_perftest(
      head + " 1048576    128              612.41             600.00\t   0.000600\n");
  ASSERT_TRUE(figure.ok()) << figure.status().to_string();
  EXPECT_DOUBLE_EQ(*figure, 600.0 * 1048576 / 1e9);
  // Two failed clocks, another size, and no figures at all.
  EXPECT_FALSE(parse_perftest(head + " 1048576    128   inf   inf   0.0\n").ok());
  EXPECT_FALSE(parse_perftest(head + " 1048576    128   0.00   0.00   0.0\n").ok());
  EXPECT_FALSE(parse_perftest(head + " 65536    128   612.41   600.00   0.0\n").ok());
  EXPECT_FALSE(parse_perftest(head).ok());
}

TEST(BenchPerftest, the_first_ipv4_address_is_chosen) {
  char name[] = "/tmp/terrace-gids-XXXXXX";
  ASSERT_NE(::mkdtemp(name), nullptr);
  const std::string directory = name;
  const auto write = [&](int i, const char* gid) {
    std::ofstream(directory + "/" + std::to_string(i)) << gid << "\n";
  };
  EXPECT_EQ(choose_gid(directory), 0u);
  write(0, "fe80:0000:0000:0000:0001:02ff:fe03:0405");
  EXPECT_EQ(choose_gid(directory), 0u);
  write(1, "0000:0000:0000:0000:0000:ffff:c0a8:4d01");
  EXPECT_EQ(choose_gid(directory), 1u);
  std::filesystem::remove_all(directory);
}

TEST(BenchRedis, both_receivers_put_every_value_in_its_place) {
  std::vector<std::byte> content(6 * kMiB);
  fill_content(1, 0, content);
  RedisPeer redis(content, 2);
  for (const auto receiver : {RedisPeer::Receiver::direct, RedisPeer::Receiver::hiredis}) {
    std::vector<std::byte> into(content.size());
    const StatusOr<Figure> figure = redis.fetch_for(milliseconds(200), into, receiver);
    ASSERT_TRUE(figure.ok()) << figure.status().to_string();
    EXPECT_GT(figure->gb_per_s, 0);
    EXPECT_EQ(count_differences(1, 0, into), 0u);
  }
}

TEST(BenchCopy, every_kind_copies_every_byte) {
  std::vector<std::byte> from(kMiB);
  fill_content(2, 0, from);
  for (const CopyKind kind : {CopyKind::library, CopyKind::verifying, CopyKind::streaming}) {
    StatusOr<AlignedBuffer> into = AlignedBuffer::allocate(from.size());
    ASSERT_TRUE(into.ok());
    std::memset(into->data(), 0, from.size());
    while (copy_for(milliseconds(1), from, into->span(), kind).gb_per_s == 0) {
    }
    EXPECT_EQ(count_differences(2, 0, into->span()), 0u);
  }
}

TEST(BenchRounds, fields_are_kept_by_round_in_any_order) {
  Rounds rounds;
  for (const double speed : {2, 9, 4}) rounds.add("put", Figure{speed, 1});
  for (const double speed : {1, 1, 2}) {
    rounds.add("raw", Figure{speed, 1});
    rounds.add("us", 10 * speed);
  }
  EXPECT_EQ(rounds.figure("put").gb_per_s, 4);
  EXPECT_EQ(rounds.ratio("put", "raw").gb_per_s, 2);
  EXPECT_EQ(rounds.value("us"), 10);
  const nlohmann::json json = nlohmann::json::parse(rounds.to_json().text());
  ASSERT_EQ(json.size(), 3u);
  EXPECT_EQ(json[1]["round"], 2);
  EXPECT_EQ(json[1]["put"]["gb_per_s"], 9);
  EXPECT_EQ(json[2]["us"], 20);
}

BenchReport report_with(std::vector<Target> targets) {
  BenchReport report;
  report.name = "test";
  report.ours = {1, 2};
  report.ceiling = {4, 1};
  report.tier_bytes[static_cast<size_t>(Tier::nvme)] = 5;
  report.targets = std::move(targets);
  return report;
}

TEST(BenchReportJson, has_every_promised_field) {
  const Json report = report_with({{"x", 1, Target::Sense::at_least, 2}}).to_json();
  const nlohmann::json json = nlohmann::json::parse(report.text());
  for (const char* field : {"name", "gb_per_s", "ceiling_gb_per_s", "ratio", "cpu_s_per_gb",
                            "ceiling_cpu_s_per_gb", "p50_us", "p99_us", "p999_us", "bytes_verified",
                            "bytes_verified_by", "tier_bytes", "held", "bars"}) {
    EXPECT_TRUE(json.contains(field)) << field;
  }
  EXPECT_EQ(json["ratio"], 0.25);
  EXPECT_EQ(json["held"], false);
  EXPECT_EQ(json["tier_bytes"]["nvme"], 5);
  EXPECT_EQ(json["bars"][0]["held"], false);
}

TEST(BenchReportExit, check_tells_a_missed_target_from_a_missing_measurement) {
  const auto exit_of = [](BenchReport report, bool check) {
    Globals globals;
    testing::internal::CaptureStdout();
    const int code = print_report(report, globals, check);
    testing::internal::GetCapturedStdout();
    return code;
  };
  const Target good{"good", 2, Target::Sense::at_least, 1};
  const Target bad{"bad", 0, Target::Sense::at_least, 1};
  BenchReport blind = report_with({good});
  blind.unmeasured = {"something"};
  EXPECT_EQ(exit_of(report_with({good}), true), kExitOk);
  EXPECT_EQ(exit_of(report_with({bad}), true), kExitNo);
  EXPECT_EQ(exit_of(report_with({bad}), false), kExitOk);
  EXPECT_EQ(exit_of(blind, true), kExitError);
  const Target unknown{"unknown", kNotMeasured, Target::Sense::at_most, 1};
  EXPECT_EQ(exit_of(report_with({good, unknown}), true), kExitError);
  EXPECT_EQ(exit_of(report_with({unknown, bad}), true), kExitNo);
  BenchReport no_ceiling = report_with({good});
  no_ceiling.set_ceiling("fio", "never measured");
  EXPECT_EQ(exit_of(no_ceiling, true), kExitError);
  const nlohmann::json json = nlohmann::json::parse(no_ceiling.to_json().text());
  EXPECT_TRUE(json["ceiling_gb_per_s"].is_null());
  EXPECT_EQ(json["held"], false);
  EXPECT_EQ(json["unmeasured"][0], "ceiling: fio");
}

TEST(BenchProcess, programs_run_and_are_told_apart_from_missing_ones) {
  const auto said = run_program({"echo", "hello"}, milliseconds(10'000));
  ASSERT_TRUE(said.ok()) << said.status().to_string();
  EXPECT_EQ(*said, "hello\n");
  EXPECT_EQ(run_program({"false"}, milliseconds(10'000)).status().code(), StatusCode::kUnavailable);
  EXPECT_EQ(run_program({"no-such-program-here"}, milliseconds(10'000)).status().code(),
            StatusCode::kUnavailable);
  EXPECT_EQ(run_program({"cat", "/dev/zero"}, milliseconds(50)).status().code(),
            StatusCode::kDeadlineExceeded);
}

TEST(BenchProcess, kernel_counts_this_process) {
  EXPECT_GT(cpu_time_of(::getpid()).count(), 0);
  const auto rss = memory_of(::getpid(), "VmRSS");
  ASSERT_TRUE(rss.ok());
  EXPECT_GT(*rss, 100'000u);
  EXPECT_EQ(memory_of(::getpid(), "NoSuchField").status().code(), StatusCode::kNotFound);
}

TEST(BenchSocket, every_connection_puts_its_pieces_in_their_places) {
  std::vector<std::byte> from(size_t{6} << 20);
  std::vector<std::byte> into(from.size());
  for (size_t i = 0; i < from.size(); ++i) from[i] = static_cast<std::byte>(i * 31 + (i >> 20));
  // Each connection finishes its last piece, and a run this long covers every offset many times.
  const auto figure = stream_over_sockets({3, milliseconds(200)}, from, into);
  ASSERT_TRUE(figure.ok()) << figure.status().to_string();
  EXPECT_GT(figure->gb_per_s, 0);
  EXPECT_EQ(std::memcmp(from.data(), into.data(), from.size()), 0);
}

TEST(BenchSocket, ping_pong_counts_round_trips) {
  PingPongOptions options;
  options.request_bytes = 4128;
  options.reply_bytes = 3104;
  options.depth = 4;
  options.duration = milliseconds(50);
  const auto result = ping_pong_over_sockets(options);
  ASSERT_TRUE(result.ok()) << result.status().to_string();
  EXPECT_GT(result->latencies.count(), 0u);
  EXPECT_GE(result->seconds, 0.05);
}

Plot two_lines() {
  return {.title = "it's $5 {a}\nb",
          .x_label = "GB/s",
          .y_label = "s",
          .log_x = true,
          .lines = {{"load", {{0.1, 2}, {1, 0.2}}}, {"compute", {{0.1, 1}, {1, 1}}, true}}};
}

TEST(Plot, names_cannot_end_their_quotes) {
  const std::string script = gnuplot_script(two_lines(), "/tmp/o'clock.png");
  EXPECT_NE(script.find("set title 'it''s $5 {a} b'\n"), std::string::npos) << script;
  EXPECT_NE(script.find("set output '/tmp/o''clock.png'\n"), std::string::npos) << script;
}

TEST(Plot, draws_a_png_or_says_why_not) {
  const std::string path = ::testing::TempDir() + "/it's a plot.png";
  const Status drawn = draw_png(two_lines(), path);
  ASSERT_TRUE(drawn.ok()) << drawn.to_string();
  std::ifstream file(path, std::ios::binary);
  std::string magic(4, '\0');
  file.read(magic.data(), 4);
  EXPECT_EQ(magic, "\x89PNG");
  const Status refused = draw_png(two_lines(), "/no such directory/plot.png");
  EXPECT_EQ(refused.code(), StatusCode::kUnavailable);
  EXPECT_NE(refused.message().find("/no such directory/plot.png"), std::string::npos);
}
}  // namespace
}  // namespace terrace
