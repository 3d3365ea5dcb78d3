#include "tests/e2e/harness.h"

#include <fcntl.h>
#include <grpcpp/grpcpp.h>
#include <gtest/gtest.h>
#include <signal.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <optional>
#include <sstream>
#include <thread>

#include "base/clock.h"
#include "proto/control.grpc.pb.h"
#include "tests/e2e/raw_client.h"

namespace terrace::e2e {
namespace {

std::string read_line(int fd) {
  std::string line;
  char c = 0;
  while (::read(fd, &c, 1) == 1 && c != '\n') line += c;
  return line;
}

using Counters = google::protobuf::Map<std::string, uint64_t>;

grpc::Status read_counters(const std::string& endpoint, Counters* out) {
  const auto stub =
      proto::Admin::NewStub(grpc::CreateChannel(endpoint, grpc::InsecureChannelCredentials()));
  grpc::ClientContext context;
  proto::NodeStatusReply reply;
  grpc::Status status = stub->NodeStatus(&context, {}, &reply);
  *out = reply.counters();
  return status;
}
}  // namespace

ScratchDirectory::ScratchDirectory() {
  std::string pattern = (std::filesystem::temp_directory_path() / "terrace-test-XXXXXX").string();
  TERRACE_CHECK(::mkdtemp(pattern.data()) != nullptr);
  path_ = pattern;
}
ScratchDirectory::~ScratchDirectory() {
  std::error_code ignored;
  std::filesystem::remove_all(path_, ignored);
}

std::string program_path(const std::string& name) {
  return *find_beside(name);
}

uint16_t port_in(const std::string& line, const std::string& name) {
  const size_t at = line.find("\"" + name + "\":");
  TERRACE_CHECK(at != std::string::npos);
  return static_cast<uint16_t>(std::stoul(line.substr(at + name.size() + 3)));
}

ClientProcess::ClientProcess(const NodeProcess& node) {
  const ::testing::TestInfo& test = *::testing::UnitTest::GetInstance()->current_test_info();
  const std::string program = std::filesystem::read_symlink("/proc/self/exe");
  const std::string filter =
      std::string("--gtest_filter=") + test.test_suite_name() + "." + test.name();
  const std::string variable = "TERRACE_TEST_ENDPOINT=" + node.endpoint();
  ChildProcess::operator=(*start({"env", variable, program, filter}, STDOUT_FILENO, STDERR_FILENO));
  succeeded_ = wait_for_stop();
  signal(SIGCONT);
}

const char* ClientProcess::endpoint() {
  return ::secure_getenv("TERRACE_TEST_ENDPOINT");
}

void ClientProcess::report_and_pause(bool succeeded) {
  if (!succeeded) std::_Exit(1);
  ::kill(::getpid(), SIGSTOP);
  while (true) ::pause();
}

NodeProcess::NodeProcess(std::vector<std::string> words, const std::vector<std::string>& flags,
                         const std::function<void()>& prepare) {
  words.insert(words.end(),
               {"--dev", "--control-port", "0", "--metrics-port", "0", "--log-level", "warn"});
  const auto has = [&](const char* flag) { return std::ranges::count(flags, flag) > 0; };
  if (words.size() > 1 && words[1] == "--data-port" && !has("--dram-bytes") && !has("--config")) {
    // Populating the default of 1 GiB would take longer than most tests.
    words.insert(words.end(), {"--dram-bytes", "256MiB"});
    if (!has("--slab-bytes")) words.insert(words.end(), {"--slab-bytes", "64MiB"});
  }
  words.insert(words.end(), flags.begin(), flags.end());
  int pipe_fds[2];
  TERRACE_CHECK(::pipe2(pipe_fds, O_CLOEXEC) == 0);
  ChildProcess::operator=(*start(std::move(words), pipe_fds[1], STDERR_FILENO, prepare));
  ::close(pipe_fds[1]);
  out_.reset(pipe_fds[0]);
  const std::string ready = read_line(out_.get());
  TERRACE_CHECK(ready.find("\"ready\"") != std::string::npos);
  control_port_ = port_in(ready, "control_port");
  if (ready.find("data_port") != std::string::npos) data_port_ = port_in(ready, "data_port");
  metrics_port_ = port_in(ready, "metrics_port");
  // Until then no slab moves to another tenant, and page faults delay puts.
  const auto populated = [this] {
    Counters counters;
    return !read_counters(endpoint(), &counters).ok() || counters["slabs_populating"] == 0;
  };
  if (data_port_ != 0) holds_within(std::chrono::seconds(30), populated);
}

uint64_t NodeProcess::counter(const std::string& name) const {
  Counters counters;
  const grpc::Status status = read_counters(endpoint(), &counters);
  EXPECT_TRUE(status.ok()) << status.error_message();
  return counters[name];
}

bool NodeProcess::damage_dram(std::span<const std::byte> known) const {
  bool found = false;
  for (const auto& file :
       std::filesystem::directory_iterator("/proc/" + std::to_string(pid()) + "/fd")) {
    std::error_code closed;
    if (!read_symlink(file.path(), closed).string().starts_with("/memfd:terrace")) continue;
    const Fd memory(::open(file.path().c_str(), O_RDWR | O_CLOEXEC));
    const size_t bytes = file.file_size(closed);
    void* const mapped =
        ::mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, memory.get(), 0);
    if (mapped == MAP_FAILED) continue;
    while (void* const at = ::memmem(mapped, bytes, known.data(), known.size())) {
      *static_cast<std::byte*>(at) ^= std::byte{1};
      found = true;
    }
    ::munmap(mapped, bytes);
  }
  return found;
}

double NodeProcess::metric(const std::string& name) const {
  RawConnection scrape(metrics_port_);
  scrape.send(std::as_bytes(std::span(std::string_view("GET /metrics HTTP/1.0\r\n\r\n"))));
  std::string page;
  EXPECT_TRUE(scrape.closed_by_peer(10'000, &page));
  std::optional<double> sum;
  std::istringstream lines(page);
  for (std::string line; std::getline(lines, line);) {
    if (!line.starts_with(name + " ") && !line.starts_with(name + "{")) continue;
    sum = sum.value_or(0) + std::stod(line.substr(line.rfind(' ')));
  }
  return sum.value_or(-1);
}

Fingerprint TestClient::raw_fingerprint() {
  Fingerprint fingerprint;
  fingerprint.model_id = "raw";
  return fingerprint;
}

DataPath& OverEachPath::path() {
  static DataPath path = DataPath::automatic;
  return path;
}

std::string name_of_path(const ::testing::TestParamInfo<DataPath>& info) {
  return info.param == DataPath::tcp ? "tcp" : "shm";
}

ClientConfig TestClient::config(const std::string& endpoint) {
  ClientConfig config;
  config.endpoints = {endpoint};
  config.data_path = OverEachPath::path();
  return config;
}

TestClient::TestClient(const std::vector<std::string>& endpoints, uint64_t memory_bytes,
                       const Fingerprint& fingerprint)
    : TestClient(
          [&endpoints] {
            ClientConfig several = config(endpoints.at(0));
            several.endpoints = endpoints;
            return several;
          }(),
          memory_bytes, fingerprint) {}

TestClient::TestClient(const ClientConfig& config, uint64_t memory_bytes,
                       const Fingerprint& fingerprint) {
  auto memory = AlignedBuffer::allocate(memory_bytes);
  TERRACE_CHECK(memory.ok());
  memory_ = *std::move(memory);
  auto client = Client::open(config);
  if (!client.ok()) std::fprintf(stderr, "%s\n", client.status().to_string().c_str());
  TERRACE_CHECK(client.ok());
  client_ = *std::move(client);
  auto ns = client_->open_namespace("test", fingerprint);
  if (!ns.ok()) std::fprintf(stderr, "%s\n", ns.status().to_string().c_str());
  TERRACE_CHECK(ns.ok());
  ns_ = *ns;
  const DataPath wanted = OverEachPath::path();
  for (const NodeInfo& node : client_->nodes()) {
    TERRACE_CHECK(wanted == DataPath::automatic || node.data_path == wanted);
  }
  auto region = client_->register_memory(memory_.span());
  TERRACE_CHECK(region.ok());
  region_ = *region;
}

ChunkKey TestClient::key(const std::string& name) {
  auto key = client_->raw_key(ns_, name);
  TERRACE_CHECK(key.ok());
  return *key;
}

std::vector<std::byte> TestClient::content(const std::string& name, uint64_t bytes) {
  uint64_t seed = 0;
  const ChunkKey digest = sha256(name);
  std::memcpy(&seed, digest.digest.data(), sizeof(seed));
  std::vector<std::byte> out(bytes);
  Prng(seed).fill(out);
  return out;
}

StatusCode TestClient::put(const std::string& name, uint64_t bytes, Durability durability,
                           uint32_t sections) {
  const std::vector<std::byte> wanted = content(name, bytes);
  std::copy(wanted.begin(), wanted.end(), memory().begin());
  std::vector<SectionSpec> specs;
  const uint64_t each = bytes / sections;
  for (uint32_t s = 0; s < sections; ++s) {
    const uint64_t length = s + 1 == sections ? bytes - each * (sections - 1) : each;
    specs.push_back({SectionKind::raw, Codec::identity, static_cast<uint16_t>(s), length});
  }
  const Fragment whole{0, region_, 0, bytes};
  PutItem item;
  item.key = key(name);
  item.sections = specs;
  item.fragments = {&whole, 1};
  item.raw_key = name;
  PutOptions options;
  options.durability = durability;
  auto op = client_->put(ns_, {&item, 1}, options);
  if (!op.ok()) return op.status().code();
  auto done = client_->wait(*op, std::chrono::seconds(20));
  if (!done.ok()) return done.status().code();
  return done->key_codes.empty() ? done->status.code() : done->key_codes[0];
}

StatusOr<OpId> TestClient::start_put(const std::string& name, uint64_t bytes, Durability durability,
                                     uint64_t at) {
  const std::vector<std::byte> wanted = content(name, bytes);
  std::copy(wanted.begin(), wanted.end(), memory().begin() + static_cast<long>(at));
  const SectionSpec section{SectionKind::raw, Codec::identity, 0, bytes};
  const Fragment whole{0, region_, at, bytes};
  PutItem item;
  item.key = key(name);
  item.sections = {&section, 1};
  item.fragments = {&whole, 1};
  item.raw_key = name;
  PutOptions options;
  options.durability = durability;
  options.deadline = std::chrono::seconds(5);
  return client_->put(ns_, {&item, 1}, options);
}

StatusCode TestClient::fetch(const std::string& name, uint64_t bytes, Completion* completion) {
  std::fill_n(memory().begin(), bytes, std::byte{0xA5});
  const Fragment whole{0, region_, 0, bytes};
  const FetchItem item{key(name), {&whole, 1}};
  auto op = client_->fetch(ns_, {&item, 1}, {});
  if (!op.ok()) return op.status().code();
  auto done = client_->wait(*op, std::chrono::seconds(20));
  if (!done.ok()) return done.status().code();
  const StatusCode code = done->key_codes.empty() ? done->status.code() : done->key_codes[0];
  if (completion != nullptr) *completion = *done;
  if (code != StatusCode::kOk) return code;
  const std::vector<std::byte> wanted = content(name, bytes);
  const bool same = std::memcmp(wanted.data(), memory().data(), wanted.size()) == 0;
  EXPECT_TRUE(same) << "wrong bytes were served for " << name;
  return same ? StatusCode::kOk : StatusCode::kDataLoss;
}

StatusCode put_surely(TestClient* client, const std::string& name, uint64_t bytes,
                      uint32_t sections) {
  StatusCode code = StatusCode::kResourceExhausted;
  for (int i = 0; i < 500 && code == StatusCode::kResourceExhausted; ++i) {
    if (i > 0) std::this_thread::sleep_for(std::chrono::milliseconds(20));
    code = client->put(name, bytes, Durability::memory, sections);
  }
  return code;
}

bool holds_within(std::chrono::seconds limit, const std::function<bool()>& condition) {
  const SystemClock clock{};
  const Nanos until = clock.now() + limit;
  while (!condition()) {
    if (clock.now() > until) return false;
    std::this_thread::sleep_for(milliseconds(20));
  }
  return true;
}

bool comes_to(const NodeProcess& node, const std::string& counter, uint64_t value) {
  return holds_within(seconds(10), [&] { return node.counter(counter) == value; });
}

std::vector<std::byte> bytes_of(const ObjectView& view) {
  std::vector<std::byte> out;
  for (const ViewedSection& section : view.sections) {
    for (const auto& piece : section.pieces) out.insert(out.end(), piece.begin(), piece.end());
  }
  return out;
}
}  // namespace terrace::e2e
