// Goal: a secret is read from a file as people save it, and no refusal shows it.
#include "base/system/token_file.h"

#include <gtest/gtest.h>
#include <sys/stat.h>
#include <unistd.h>

#include <array>
#include <filesystem>
#include <fstream>
#include <string>

#include "base/system/durable_file.h"
#include "base/system/handle.h"
#include "base/system/last_good.h"

namespace terrace {
namespace {

class TokenFileTest : public ::testing::Test {
 protected:
  ~TokenFileTest() override { (void)std::remove(path_.c_str()); }
  const std::string& with(const std::string& bytes) const {
    std::ofstream(path_, std::ios::binary) << bytes;
    return path_;
  }
  static std::string outcome(const StatusOr<std::string>& read) {
    return read.ok() ? *read : read.status().message();
  }
  void expect_refusal(const std::string& why) const {
    const Status refused = read_token_file(path_).status();
    EXPECT_EQ(refused.code(), StatusCode::kInvalidArgument);
    EXPECT_TRUE(refused.message().starts_with("token file " + path_ + why)) << refused.message();
    EXPECT_EQ(refused.message().find("hush"), std::string::npos);
  }

  const std::string path_ = ::testing::TempDir() + "token-" + std::to_string(::getpid());
};

TEST_F(TokenFileTest, finds_the_token) {
  for (const char* text : {"hush", "\n\nhush\n\n", " hush \t\r\n", "\xef\xbb\xbfhush\r\n",
                           "# caf\xe9\n#old\nhush\n  # end", "# a\rhush\r", "hush  # of May\n"}) {
    EXPECT_EQ(outcome(read_token_file(with(text))), "hush") << text;
  }
  EXPECT_EQ(outcome(read_token_file(with({"\xff\xfe\n\0o\0k\0\r\0\n\0", 12}))), "ok");
  EXPECT_EQ(outcome(read_token_file(with("Basic a#b\n"))), "Basic a#b");
  EXPECT_EQ(outcome(read_token_file(with("#x7\n"))), "#x7");
}

TEST_F(TokenFileTest, a_password_is_a_whole_line) {
  EXPECT_EQ(outcome(read_password_file(with("# etcd\r\ngr\xc3\xbcn #1\r\n"))), "gr\xc3\xbcn #1");
  EXPECT_FALSE(read_password_file(with("gr\xfcn\n")).ok());
}

TEST_F(TokenFileTest, refusals_name_the_line_and_not_the_token) {
  with("hush\n\nhush2\n");
  expect_refusal(":3: a second token");
  for (const char* text : {"\nhush\xc2\xa0", "\nhush\thush", "\nhush\x01"}) {
    with(text);
    expect_refusal(":2: a token has printable ASCII");
  }
  for (const char* text : {"", " \n", "# hush\n", "#hush\n#hush\n"}) {
    with(text);
    expect_refusal(": has no token");
  }
}

TEST_F(TokenFileTest, refuses_a_huge_file_a_folder_and_a_pipe_without_a_writer) {
  std::filesystem::resize_file(with("hush"), uint64_t{5} << 30);
  expect_refusal(": has more than 65536 bytes");
  std::filesystem::remove(path_);
  std::filesystem::create_directory(path_);
  expect_refusal(": is a directory");
  std::filesystem::remove(path_);
  ASSERT_EQ(::mkfifo(path_.c_str(), 0600), 0);
  expect_refusal(": is a pipe");
  EXPECT_EQ(outcome(read_whole(path_, 100)), path_ + " is a pipe, not a file");
}

TEST_F(TokenFileTest, reads_the_pipe_of_a_shell) {
  std::array<int, 2> ends{};
  ASSERT_EQ(::pipe(ends.data()), 0);
  const Fd reader(ends[0]);
  ASSERT_EQ(::write(Fd(ends[1]).get(), "hush\n", 5), 5);
  EXPECT_EQ(outcome(read_token_file("/dev/fd/" + std::to_string(reader.get()))), "hush");
}

TEST_F(TokenFileTest, the_last_good_token_stays) {
  LastGood<std::string> token;
  EXPECT_FALSE(token.update(read_token_file(with(""))).ok());
  EXPECT_EQ(outcome(token.update(read_token_file(with("old")))), "old");
  EXPECT_EQ(outcome(token.update(read_token_file(with("a\nb")))), "old");
  EXPECT_EQ(outcome(token.update(read_token_file(with("new")))), "new");
}
}  // namespace
}  // namespace terrace
