// Goal: with I/O threads in node and client, every byte arrives, operations can be
// cancelled while threads move their bytes, and the I/O threads move all of them. Method: a
// real node, and the CPU time of its threads.
#include <gtest/gtest.h>

#include <algorithm>
#include <csignal>
#include <filesystem>
#include <fstream>
#include <thread>

#include "base/system/cpu.h"
#include "client/ops/checksum_thread.h"
#include "tests/e2e/harness.h"

namespace terrace::e2e {
namespace {

constexpr uint64_t kObject = 4u << 20;

ClientConfig with_io_threads(const NodeProcess& node) {
  ClientConfig config = TestClient::config(node.endpoint());
  config.io_threads = 2;
  return config;
}

/// CPU time of the I/O threads of a process.
Nanos io_time(pid_t pid) {
  Nanos sum{0};
  const std::string process = "/proc/" + std::to_string(pid) + "/task";
  for (const auto& task : std::filesystem::directory_iterator(process)) {
    std::string name;
    std::getline(std::ifstream(task.path() / "comm"), name);
    int64_t ran_ns = 0;
    std::ifstream(task.path() / "schedstat") >> ran_ns;
    if (name == "terrace-io") sum += Nanos(ran_ns);
  }
  return sum;
}

class WithIoThreads : public OverEachPath {};

TEST_P(WithIoThreads, they_move_the_bytes) {
  NodeProcess node({"--io-threads", "2", "--dram-bytes", "256MiB"});
  TestClient client(with_io_threads(node), 64u << 20);
  for (const uint64_t bytes : {uint64_t{1}, uint64_t{65537}, uint64_t{5000001}, kObject}) {
    const std::string name = "object-" + std::to_string(bytes);
    ASSERT_EQ(put_surely(&client, name, bytes), StatusCode::kOk) << bytes;
    ASSERT_EQ(client.fetch(name, bytes), StatusCode::kOk) << bytes;
  }
  constexpr int kFetches = 80;
  const pid_t copier = GetParam() == DataPath::tcp ? node.pid() : ::getpid();
  const Nanos before = io_time(copier);
  for (int i = 0; i < kFetches; ++i) {
    ASSERT_EQ(client.fetch("object-" + std::to_string(kObject), kObject), StatusCode::kOk);
  }
  // No core copies more than 20 bytes per ns into a socket, or 100 into memory.
  const uint64_t bytes_per_ns = GetParam() == DataPath::tcp ? 20 : 100;
  EXPECT_GT(io_time(copier) - before, Nanos(kFetches * kObject / bytes_per_ns));
}

TEST_P(WithIoThreads, a_cancelled_fetch_gives_its_memory_back) {
  NodeProcess node({"--io-threads", "2", "--dram-bytes", "256MiB"});
  TestClient client(with_io_threads(node), 64u << 20);
  ASSERT_EQ(put_surely(&client, "o", kObject), StatusCode::kOk);
  const std::vector<Fragment> whole{{0, client.region(), 0, kObject}};
  const FetchItem item{client.key("o"), whole};
  int cancelled = 0;
  for (int i = 0; i < 30; ++i) {
    const auto op = client.sdk().fetch(client.ns(), {&item, 1}, {});
    ASSERT_TRUE(op.ok()) << op.status().to_string();
    Prng prng(static_cast<uint64_t>(i));
    (void)client.sdk().wait(*op, std::chrono::milliseconds(prng.below(4)));
    client.sdk().cancel(*op);
    const auto done = client.sdk().wait(*op, std::chrono::seconds(10));
    if (!done.ok()) continue;  // the first wait() took the completion
    cancelled += done->status.code() == StatusCode::kCancelled ? 1 : 0;
    // From now on the client writes nothing to the memory.
    std::fill_n(client.memory().begin(), kObject, std::byte{0x5A});
    std::this_thread::sleep_for(std::chrono::milliseconds(2));
    ASSERT_TRUE(std::all_of(client.memory().begin(), client.memory().begin() + kObject,
                            [](std::byte b) { return b == std::byte{0x5A}; }));
  }
  EXPECT_GT(cancelled, 0);
  EXPECT_EQ(client.fetch("o", kObject), StatusCode::kOk);
}

TEST_P(WithIoThreads, a_cancelled_put_is_whole_or_absent) {
  NodeProcess node({"--io-threads", "2", "--dram-bytes", "256MiB"});
  TestClient client(with_io_threads(node), 64u << 20);
  ASSERT_EQ(put_surely(&client, "first", kObject), StatusCode::kOk);
  for (int i = 0; i < 12; ++i) {
    const std::string name = "put-" + std::to_string(i);
    const auto op = client.start_put(name, kObject, Durability::memory, 0);
    ASSERT_TRUE(op.ok()) << op.status().to_string();
    std::this_thread::sleep_for(microseconds(300 * i));
    client.sdk().cancel(*op);
    ASSERT_TRUE(client.sdk().wait(*op, std::chrono::seconds(10)).ok());
    const StatusCode code = client.fetch(name, kObject);
    EXPECT_TRUE(code == StatusCode::kOk || code == StatusCode::kNotFound) << name_of(code);
  }
  node.signal(SIGTERM);
  EXPECT_EQ(node.wait(), 0);
}

/// A client that has no I/O threads, as on a host with few CPUs.
class WithChecksumThread : public ::testing::Test {
 protected:
  static constexpr uint64_t kLongPut = 2 * ChecksumThread::kPutBytesMin + 1;
  WithChecksumThread() { cpus.resize(std::min<size_t>(cpus.size(), 2)); }
  ClientConfig config(uint32_t io_threads) const {
    ClientConfig config = TestClient::config(node.endpoint());
    config.data_path = DataPath::tcp;
    config.io_threads = io_threads;
    config.cpus = format_cpu_list(cpus);
    return config;
  }
  std::vector<uint32_t> cpus = cpus_of_this_thread();
  NodeProcess node{{"--dram-bytes", "512MiB"}};
};

TEST_F(WithChecksumThread, it_starts_for_the_first_long_put) {
  TestClient client(config(0), 64u << 20);
  ASSERT_EQ(put_surely(&client, "short", kObject), StatusCode::kOk);
  EXPECT_EQ(io_time(::getpid()), Nanos(0));
  ASSERT_EQ(put_surely(&client, "long", kLongPut), StatusCode::kOk);
  EXPECT_EQ(io_time(::getpid()) > Nanos(0), count_cpus(cpus) > 1);
  EXPECT_EQ(client.fetch("long", kLongPut), StatusCode::kOk);
}

TEST_F(WithChecksumThread, a_client_that_asks_for_one_thread_gets_none) {
  TestClient client(config(1), 64u << 20);
  ASSERT_EQ(put_surely(&client, "long", kLongPut), StatusCode::kOk);
  EXPECT_EQ(io_time(::getpid()), Nanos(0));
}

TEST_F(WithChecksumThread, a_cancelled_put_is_whole_or_absent) {
  TestClient client(config(0), 64u << 20);
  for (int i = 0; i < 12; ++i) {
    const std::string name = "put-" + std::to_string(i);
    const auto op = client.start_put(name, kLongPut, Durability::memory, 0);
    ASSERT_TRUE(op.ok()) << op.status().to_string();
    std::this_thread::sleep_for(microseconds(300 * i));
    client.sdk().cancel(*op);
    ASSERT_TRUE(client.sdk().wait(*op, std::chrono::seconds(10)).ok());
    const StatusCode code = client.fetch(name, kLongPut);
    EXPECT_TRUE(code == StatusCode::kOk || code == StatusCode::kNotFound) << name_of(code);
  }
}

/// Changes the first byte of `pattern` in the file.
void damage_in_file(const std::string& path, std::span<const std::byte> pattern) {
  std::fstream file(path, std::ios::in | std::ios::out | std::ios::binary);
  std::string bytes(std::filesystem::file_size(path), '\0');
  file.read(bytes.data(), static_cast<std::streamsize>(bytes.size()));
  const size_t at = bytes.find(reinterpret_cast<const char*>(pattern.data()), 0, pattern.size());
  ASSERT_NE(at, std::string::npos);
  file.seekp(static_cast<std::streamoff>(at)).put(static_cast<char>(~bytes[at]));
}

TEST_P(WithIoThreads, the_node_finds_damage_on_nvme) {
  const ScratchDirectory scratch;
  const std::string file = scratch.path() + "/objects";
  const std::vector<std::string> flags = {"--io-threads",     "2",
                                          "--dram-bytes",     "64MiB",
                                          "--nvme-bytes",     "64MiB",
                                          "--data-file",      file,
                                          "--data-directory", scratch.path() + "/data"};
  {
    NodeProcess first(flags);
    TestClient writer(with_io_threads(first));
    ASSERT_EQ(put_surely(&writer, "first", kObject), StatusCode::kOk);
    ASSERT_EQ(writer.put("whole", kObject + 5, Durability::nvme, 3), StatusCode::kOk);
    ASSERT_EQ(writer.put("damaged", kObject, Durability::nvme), StatusCode::kOk);
  }
  const std::vector<std::byte> content = TestClient::content("damaged", kObject);
  damage_in_file(file, std::span(content).subspan(kObject / 2 + 100, 32));
  NodeProcess node(flags);
  TestClient client(with_io_threads(node));
  EXPECT_EQ(client.fetch("whole", kObject + 5), StatusCode::kOk);
  EXPECT_NE(client.fetch("damaged", kObject), StatusCode::kOk);
  EXPECT_EQ(client.sdk().statistics().crc_failures, 0U) << "the node must not send damaged bytes";
}

/// Sections that are longer or shorter than a job, and end anywhere in it.
TEST_P(WithIoThreads, puts_of_any_shape_have_the_right_checksums) {
  NodeProcess node({"--io-threads", "2", "--dram-bytes", "256MiB"});
  TestClient client(with_io_threads(node), 64u << 20);
  ASSERT_EQ(put_surely(&client, "first", kObject), StatusCode::kOk);
  for (const uint32_t sections : {1U, 2U, 7U, 40U, 500U}) {
    const std::string name = "sections-" + std::to_string(sections);
    ASSERT_EQ(client.put(name, 12'345'678, Durability::memory, sections), StatusCode::kOk) << name;
    EXPECT_EQ(client.fetch(name, 12'345'678), StatusCode::kOk) << name;
  }
}

INSTANTIATE_TEST_SUITE_P(Paths, WithIoThreads, ::testing::Values(DataPath::tcp, DataPath::shm),
                         name_of_path);
}  // namespace
}  // namespace terrace::e2e
