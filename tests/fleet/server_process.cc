#include "tests/fleet/server_process.h"

#include <fcntl.h>
#include <signal.h>
#include <unistd.h>

#include <chrono>
#include <cstdlib>
#include <fstream>
#include <sstream>
#include <thread>
#include <utility>

#include "base/check.h"
#include "server/controller/stores/etcd_client.h"
#include "tests/e2e/harness.h"

namespace terrace::e2e {
namespace {
constexpr int kPatienceMs = 30'000;
constexpr int kPollMs = 20;
constexpr char kEtcdProgram[] = "/usr/bin/etcd";
}  // namespace

ServerProcess::ServerProcess(std::vector<std::string> words, std::string log)
    : log_(std::move(log)) {
  const int out = ::open(log_.c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
  TERRACE_CHECK(out >= 0);
  ChildProcess::operator=(*start(std::move(words), out));
  ::close(out);
}

std::string ServerProcess::output() const {
  std::ifstream file(log_);
  std::ostringstream text;
  text << file.rdbuf();
  return text.str();
}

std::string ServerProcess::line_with(const std::string& text) const {
  for (int waited = 0; waited < kPatienceMs; waited += kPollMs) {
    std::istringstream lines(output());
    for (std::string line; std::getline(lines, line);) {
      if (line.find(text) != std::string::npos && !lines.eof()) return line;
    }
    std::this_thread::sleep_for(std::chrono::milliseconds(kPollMs));
  }
  std::fprintf(stderr, "no \"%s\" in:\n%s", text.c_str(), output().c_str());
  std::abort();
}

ControllerProcess::ControllerProcess(const std::string& directory,
                                     const std::vector<std::string>& flags) {
  std::vector<std::string> words = {
      program_path("terrace-controller"), "--dev", "--control-port", "0", "--metrics-port", "0"};
  words.insert(words.end(), flags.begin(), flags.end());
  static int number = 0;
  process_ = std::make_unique<ServerProcess>(
      std::move(words), directory + "/controller-" + std::to_string(number++) + ".log");
  const std::string ready = process_->line_with("\"ready\"");
  control_port_ = port_in(ready, "control_port");
  metrics_port_ = port_in(ready, "metrics_port");
}

bool EtcdProcess::installed() {
  return ::access(kEtcdProgram, X_OK) == 0;
}

EtcdProcess::EtcdProcess(std::string directory) : directory_(std::move(directory)) {
  start();
}

EtcdConfig EtcdProcess::config() const {
  EtcdConfig config;
  config.endpoints = "127.0.0.1:" + port_.text();
  return config;
}

void EtcdProcess::start() {
  const std::string client = "http://127.0.0.1:" + port_.text();
  const std::string peer = "http://127.0.0.1:" + peer_port_.text();
  process_ = std::make_unique<ServerProcess>(
      std::vector<std::string>{kEtcdProgram, "--data-dir", directory_ + "/etcd",
                               "--listen-client-urls", client, "--advertise-client-urls", client,
                               "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
                               "--initial-cluster", "default=" + peer},
      directory_ + "/etcd.log");
  EtcdClient asks(config(), {config().endpoints}, std::chrono::seconds(3));
  for (int waited = 0; !asks.get("anything").ok(); waited += kPollMs) {
    TERRACE_CHECK(waited < kPatienceMs);
    std::this_thread::sleep_for(std::chrono::milliseconds(kPollMs));
  }
}

void EtcdProcess::stop() {
  process_->end(SIGTERM);
}
}  // namespace terrace::e2e
