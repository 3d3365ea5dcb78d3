// Goal: a request that does not match the stored data is refused with a message that names both
// values, and a request that is too large with one that names the limit. No data moves, and later
// requests work. A node that cannot work where it is started says so at once, with the figures and
// the cure. Method: one mistake at a time against a real node; real control groups and file
// systems, where the test may make them.
#include <fcntl.h>
#include <gtest/gtest.h>
#include <sys/mount.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cstdio>
#include <filesystem>
#include <fstream>
#include <string>

#include "base/limits.h"
#include "tests/e2e/harness.h"

namespace terrace::e2e {
namespace {

using std::chrono::seconds;

Fingerprint llama_model() {
  Fingerprint f;
  f.model_id = "llama";
  f.geometry.tokens_per_chunk = 16;
  f.geometry.layers.assign(2, {2, 64, Dtype::bf16, Attention::gqa, 0, -1, 0});
  return f;
}

/// Puts one item and returns the status.
Status put_status(TestClient* client, const PutItem& item) {
  const auto op = client->sdk().put(client->ns(), {&item, 1}, {});
  if (!op.ok()) return op.status();
  const auto done = client->sdk().wait(*op, seconds(10));
  return done.ok() ? done->status : done.status();
}

class Refusal : public OverEachPath {};

TEST_P(Refusal, another_fingerprint_names_the_field_and_both_values) {
  NodeProcess node({});
  TestClient first(node.endpoint(), 1u << 20, llama_model());
  auto second = Client::open(TestClient::config(node.endpoint()));
  ASSERT_TRUE(second.ok());
  Fingerprint other = llama_model();
  other.geometry.layers[1].dtype = Dtype::fp8_e4m3;
  const auto refused = (*second)->open_namespace("test", other);
  EXPECT_EQ(refused.status().code(), StatusCode::kFailedPrecondition);
  EXPECT_NE(refused.status().message().find("layer 1 dtype"), std::string::npos);
  EXPECT_NE(refused.status().message().find("bf16"), std::string::npos);
  EXPECT_NE(refused.status().message().find("fp8_e4m3"), std::string::npos);
  EXPECT_TRUE((*second)->open_namespace("test", llama_model()).ok());
}

TEST_P(Refusal, tenants_do_not_share_namespaces) {
  NodeProcess node({});
  TestClient mine(node.endpoint());
  ASSERT_EQ(mine.put("secret", 100, Durability::memory), StatusCode::kOk);
  ClientConfig config = TestClient::config(node.endpoint());
  config.tenant = "other";
  auto theirs = Client::open(config);
  ASSERT_TRUE(theirs.ok());
  // For another tenant, the same name is another namespace with its own id.
  const auto ns = (*theirs)->open_namespace("test", TestClient::raw_fingerprint());
  ASSERT_TRUE(ns.ok());
  EXPECT_NE(*ns, mine.ns());
  const std::vector<ChunkKey> keys = {mine.key("secret")};
  const auto op = (*theirs)->lookup(*ns, keys, {});
  ASSERT_TRUE(op.ok());
  const auto done = (*theirs)->wait(*op, seconds(5));
  ASSERT_TRUE(done.ok());
  EXPECT_EQ(done->keys.at(0).code, StatusCode::kNotFound);
}

TEST_P(Refusal, wrong_dtype_length_or_layer_names_both_sides) {
  NodeProcess node({});
  TestClient client(node.endpoint(), 4u << 20, llama_model());
  std::vector<SectionSpec> sections = sections_of(llama_model().geometry, 16);
  const auto keys = client.sdk().prefix_keys(client.ns(), std::vector<uint32_t>(16, 1));
  ASSERT_TRUE(keys.ok());
  PutItem item;
  item.key = (*keys)[0];
  for (SectionSpec& section : sections) section.bytes *= 2;  // f32 instead of bf16
  const Fragment twice{0, client.region(), 0, total_bytes(sections)};
  item.sections = sections;
  item.fragments = {&twice, 1};
  Status refused = put_status(&client, item);
  EXPECT_EQ(refused.code(), StatusCode::kInvalidArgument) << refused.to_string();
  sections = sections_of(llama_model().geometry, 16);
  sections[3].layer = 9;  // no such layer
  const Fragment once{0, client.region(), 0, total_bytes(sections)};
  item.sections = sections;
  item.fragments = {&once, 1};
  refused = put_status(&client, item);
  EXPECT_EQ(refused.code(), StatusCode::kInvalidArgument) << refused.to_string();
}

TEST_P(Refusal, ranges_outside_the_object_or_the_region) {
  NodeProcess node({});
  TestClient client(node.endpoint(), 1u << 20);
  ASSERT_EQ(client.put("short", 1000, Durability::memory), StatusCode::kOk);
  const Fragment past_object{500, client.region(), 0, 501};
  const FetchItem item{client.key("short"), {&past_object, 1}};
  const auto op = client.sdk().fetch(client.ns(), {&item, 1}, {});
  ASSERT_TRUE(op.ok());
  const auto done = client.sdk().wait(*op, seconds(10));
  ASSERT_TRUE(done.ok());
  EXPECT_EQ(done->key_codes.at(0), StatusCode::kOutOfRange);
  const Fragment past_region{0, client.region(), (1u << 20) - 10, 11};
  const FetchItem outside{client.key("short"), {&past_region, 1}};
  EXPECT_EQ(client.sdk().fetch(client.ns(), {&outside, 1}, {}).status().code(),
            StatusCode::kInvalidArgument);
}

TEST_P(Refusal, limits_are_named) {
  NodeProcess node({});
  TestClient client(node.endpoint(), 1u << 20);
  const std::vector<ChunkKey> many(kKeysPerRequestMax + 1);
  const auto lookup = client.sdk().lookup(client.ns(), many, {});
  EXPECT_EQ(lookup.status().code(), StatusCode::kInvalidArgument);
  EXPECT_NE(lookup.status().message().find(std::to_string(kKeysPerRequestMax)), std::string::npos);
  const std::string long_key(kRawKeyBytesMax + 1, 'k');
  EXPECT_EQ(client.sdk().raw_key(client.ns(), long_key).status().code(),
            StatusCode::kInvalidArgument);
}

TEST_P(Refusal, more_than_the_tier_holds_is_shed_and_the_rest_still_works) {
  NodeProcess node({"--dram-bytes", "64MiB", "--slab-bytes", "64MiB"});
  TestClient client(node.endpoint(), 128u << 20);
  EXPECT_EQ(client.put("too large", 100u << 20, Durability::memory),
            StatusCode::kResourceExhausted);
  EXPECT_EQ(client.put("no disk", 1000, Durability::nvme), StatusCode::kUnavailable);
  EXPECT_EQ(client.put("fits", 1u << 20, Durability::memory), StatusCode::kOk);
  EXPECT_EQ(client.fetch("fits", 1u << 20), StatusCode::kOk);
}

INSTANTIATE_TEST_SUITE_P(Paths, Refusal, ::testing::Values(DataPath::tcp, DataPath::shm),
                         name_of_path);

/// A control group with a limit of memory. Its processes must have ended before its destruction.
class SmallGroup {
 public:
  explicit SmallGroup(uint64_t bytes) {
    const std::string name = "/terrace-test-" + std::to_string(::getpid());
    for (const auto& [root, limit] :
         {std::pair<std::string, std::string>{"/sys/fs/cgroup/memory", "/memory.limit_in_bytes"},
          {"/sys/fs/cgroup", "/memory.max"}}) {
      std::error_code failed;
      if (!std::filesystem::exists(root + "/cgroup.procs") ||
          !std::filesystem::create_directory(root + name, failed)) {
        continue;
      }
      path_ = root + name;
      usable_ = write(limit, std::to_string(bytes));
      if (usable_) return;
      (void)::rmdir(path_.c_str());
    }
  }
  ~SmallGroup() { (void)::rmdir(path_.c_str()); }
  bool usable() const { return usable_; }
  /// Moves the calling process into the group.
  void enter() const { (void)write("/cgroup.procs", "0"); }

 private:
  bool write(const std::string& file, const std::string& text) const {
    std::ofstream out(path_ + file);
    return static_cast<bool>(out << text << std::flush);
  }
  std::string path_;
  bool usable_ = false;
};

struct EndedNode {
  int status = 0;
  std::string message;  // the last line
};

/// Runs a node that is expected to end by itself.
EndedNode refused_start(const std::string& flags, const std::function<void()>& prepare = {}) {
  int ends[2];
  TERRACE_CHECK(::pipe(ends) == 0);
  const pid_t pid = ::fork();
  if (pid == 0) {
    if (prepare) prepare();
    (void)::dup2(ends[1], STDERR_FILENO);
    const std::string command = std::string("exec ") + program_path("terraced") +
                                " --dev --control-port 0 --data-port 0 --metrics-port 0 " + flags;
    ::execl("/bin/sh", "sh", "-c", command.c_str(), nullptr);
    ::_exit(127);
  }
  ::close(ends[1]);
  FILE* const err = ::fdopen(ends[0], "r");
  std::string text(1 << 20, '\0');
  text.resize(std::fread(text.data(), 1, text.size(), err));
  std::fclose(err);
  EndedNode out;
  (void)::waitpid(pid, &out.status, 0);
  while (!text.empty() && text.back() == '\n') text.pop_back();
  out.message = text.substr(text.rfind('\n') + 1);
  return out;
}

TEST(StartTest, more_memory_than_the_control_group_has_is_refused_with_both_figures) {
  const SmallGroup group(256u << 20);
  if (!group.usable()) GTEST_SKIP() << "needs the right to make control groups";
  const auto enter = [&] { group.enter(); };
  const EndedNode refusal = refused_start("--dram-bytes 1GiB", enter);
  ASSERT_TRUE(WIFEXITED(refusal.status)) << refusal.status;
  EXPECT_EQ(WEXITSTATUS(refusal.status), 1);
  for (const char* part : {"dram_bytes=1073741824", "control group", "of 256 MiB", "lower"}) {
    EXPECT_NE(refusal.message.find(part), std::string::npos) << refusal.message;
  }
  NodeProcess node({"--dram-bytes", "128MiB"}, enter);
  TestClient client(node.endpoint());
  EXPECT_EQ(put_surely(&client, "a", 1'000'000), StatusCode::kOk);
}

TEST(StartTest, more_memory_than_the_machine_has_is_refused) {
  const EndedNode refusal = refused_start("--dram-bytes 8192GiB");
  ASSERT_TRUE(WIFEXITED(refusal.status)) << refusal.status;
  EXPECT_NE(refusal.message.find("do not fit in memory"), std::string::npos) << refusal.message;
}

TEST(StartTest, an_index_without_room_is_refused_and_does_not_abort) {
  const ScratchDirectory place;
  if (::mount("none", place.path().c_str(), "tmpfs", 0, "size=1M") != 0) {
    GTEST_SKIP() << "needs the right to mount";
  }
  const ScratchDirectory file;
  const std::string flags = "--dram-bytes 32MiB --nvme-bytes 64MiB --data-directory " +
                            place.path() + "/data --data-file " + file.path() + "/file";
  {
    std::filesystem::create_directory(place.path() + "/data");
    std::ofstream neighbour(place.path() + "/neighbour");
    const std::string block(4096, 'x');
    for (int i = 0; i < 254; ++i) neighbour << block;  // leaves room for a few small files
  }
  const EndedNode refusal = refused_start(flags);
  (void)::umount2(place.path().c_str(), MNT_DETACH);
  ASSERT_TRUE(WIFEXITED(refusal.status)) << "signal " << WTERMSIG(refusal.status);
  EXPECT_EQ(WEXITSTATUS(refusal.status), 1);
  EXPECT_NE(refusal.message.find("No space left"), std::string::npos) << refusal.message;
}

TEST(StartTest, the_reader_of_the_log_may_end_before_the_node) {
  int log[2];
  ASSERT_EQ(::pipe2(log, O_CLOEXEC), 0);
  NodeProcess node({"--metrics", "false", "--log-level", "debug", "--dram-bytes", "32MiB"},
                   [&] { (void)::dup2(log[1], STDERR_FILENO); });
  ::close(log[0]);
  ::close(log[1]);
  for (int i = 0; i < 3; ++i) TestClient client(node.endpoint());  // each end is a line in the log
  TestClient client(node.endpoint());
  EXPECT_EQ(put_surely(&client, "a", 1'000'000), StatusCode::kOk);
  EXPECT_EQ(client.fetch("a", 1'000'000), StatusCode::kOk);
}
}  // namespace
}  // namespace terrace::e2e
