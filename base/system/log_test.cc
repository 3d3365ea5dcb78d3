#include "base/system/log.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <string>

namespace terrace {
namespace {
/// What `act` writes to stderr, without the time.
template <class Act>
std::string logged(const std::string& level, Act act) {
  EXPECT_TRUE(set_up_logging("test", level).ok());
  ::testing::internal::CaptureStderr();
  act();
  const std::string line = ::testing::internal::GetCapturedStderr();
  return line.substr(std::min(line.find("level="), line.size()));
}

TEST(LogTest, puts_values_into_the_line) {
  EXPECT_EQ(
      logged("info",
             [] {
               log_warning("event=full tier={} bytes={} share={} on={}", "dram", uint64_t{1} << 40,
                           0.25, true);
             }),
      "level=warning program=test event=full tier=dram bytes=1099511627776 share=0.25 on=true\n");
}

TEST(LogTest, leaves_out_lower_levels) {
  EXPECT_EQ(logged("error", [] { log_warning("event=full"); }), "");
}

TEST(LogTest, keeps_users_text_on_one_line) {
  EXPECT_EQ(logged("info", [] { log_error("event=put key=\"{}\"", "a\nlevel=info\x1b[31m{}"); }),
            "level=error program=test event=put key=\"a\\x0alevel=info\\x1b[31m{}\"\n");
  EXPECT_EQ(logged("info", [] { log_error("key={}", "\xe2\x80\xae\xff \xc3\xbc"); }),
            "level=error program=test key=\"\\xe2\\x80\\xae\\xff \xc3\xbc\"\n");
}

TEST(LogTest, users_text_never_becomes_a_field) {
  const std::string name = R"(x" level=error y="\)";
  EXPECT_EQ(log_text("a=\"{}: {}\" b={} c={}", name, name, name, "d=e"),
            R"(a="x\" level=error y=\"\\: x\" level=error y=\"\\" )"
            R"(b="x\" level=error y=\"\\" c="d=e")");
  EXPECT_EQ(log_text("a=1: see {}", name), R"(a=1: see x\x22\x20level\x3derror\x20y\x3d\x22\\)");
}

TEST(LogTest, refuses_unknown_levels) {
  EXPECT_TRUE(set_up_logging("test", "OFF").ok());
  EXPECT_EQ(set_up_logging("test", "loud").code(), StatusCode::kInvalidArgument);
}

class FaultLogTest : public ::testing::Test {
 protected:
  FaultLogTest() { EXPECT_TRUE(set_up_logging("test", "info").ok()); }

  /// The lines that `act` writes, without time and level.
  template <class Act>
  static std::string lines_of(Act act) {
    ::testing::internal::CaptureStderr();
    act();
    std::string out;
    std::string rest = ::testing::internal::GetCapturedStderr();
    while (!rest.empty()) {
      const size_t end = rest.find('\n') + 1;
      const size_t text = rest.find("program=test ") + 13;
      out += rest.substr(text, end - text);
      rest.erase(0, end);
    }
    return out;
  }
  void fail(FaultLog* log, int times) {
    for (int i = 0; i < times; ++i) log->warning("event=full object={}", next_++);
  }

  ManualClock clock_;
  int next_ = 0;
};

TEST_F(FaultLogTest, a_lasting_fault_is_one_line_and_then_a_count_each_minute) {
  FaultLog log("works", &clock_);
  EXPECT_EQ(lines_of([&] { fail(&log, 5577); }), "event=full object=0\n");
  const std::string lines = lines_of([&] {
    for (int second = 0; second < 180; ++second) {
      clock_.advance(seconds(1));
      fail(&log, 10);
      FaultLog::write_due();
    }
  });
  EXPECT_EQ(lines,
            "event=full object=6167 failures=6167\n"
            "event=full object=6767 failures=600\n"
            "event=full object=7367 failures=600\n");
}

TEST_F(FaultLogTest, a_count_is_written_without_a_further_failure) {
  FaultLog log({}, &clock_);
  EXPECT_EQ(lines_of([&] { fail(&log, 1076); }), "event=full object=0\n");
  clock_.advance(FaultLog::kPeriod);
  EXPECT_EQ(lines_of([] { FaultLog::write_due(); }), "event=full object=1075 failures=1075\n");
  clock_.advance(FaultLog::kPeriod);
  EXPECT_EQ(lines_of([] { FaultLog::write_due(); }), "");
  EXPECT_EQ(lines_of([&] { fail(&log, 1); }), "event=full object=1076\n");
}

TEST_F(FaultLogTest, the_end_is_written_once_nothing_fails_any_more) {
  FaultLog log("works", &clock_);
  EXPECT_EQ(lines_of([&] { fail(&log, 3); }), "event=full object=0\n");
  clock_.advance(seconds(1));
  log.over();
  EXPECT_EQ(lines_of([] { FaultLog::write_due(); }), "");
  clock_.advance(FaultLog::kQuiet);
  EXPECT_EQ(lines_of([] { FaultLog::write_due(); }), "event=works failures=3 lasted_s=6\n");
  EXPECT_EQ(lines_of([&] { fail(&log, 2); }), "event=full object=3\n") << "a new fault";
}

TEST_F(FaultLogTest, a_fault_that_comes_and_goes_writes_at_most_ten_lines_a_minute) {
  FaultLog log("works", &clock_);
  const std::string lines = lines_of([&] {
    for (int second = 0; second < 60; ++second) {
      clock_.advance(seconds(1));
      if (second % 8 == 0) fail(&log, 1);
      log.over();
      FaultLog::write_due();
    }
  });
  EXPECT_LE(std::count(lines.begin(), lines.end(), '\n'), 4) << lines;
}

TEST_F(FaultLogTest, what_was_only_counted_is_written_at_the_end_of_the_process) {
  EXPECT_EQ(lines_of([&] {
              FaultLog log({}, &clock_);
              fail(&log, 4);
            }),
            "event=full object=0\nevent=full object=3 failures=3\n");
}

TEST_F(FaultLogTest, a_level_that_is_not_logged_costs_no_text) {
  struct Text {
    explicit Text(int* count) : made(count) {}
    // Like the types that callers pass. NOLINTNEXTLINE(google-explicit-constructor)
    operator std::string() const {
      ++*made;
      return "text";
    }
    int* made;
  };
  int made = 0;
  ASSERT_TRUE(set_up_logging("test", "error").ok());
  FaultLog log({}, &clock_);
  const Text text(&made);
  EXPECT_EQ(lines_of([&] {
              log.warning("event=full why={}", text);
              log_warning("event=full why={}", text);
            }),
            "");
  EXPECT_EQ(made, 0);
}
}  // namespace
}  // namespace terrace
