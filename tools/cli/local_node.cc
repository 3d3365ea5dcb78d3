#include "tools/cli/local_node.h"

#include <fcntl.h>
#include <poll.h>

#include <array>
#include <cerrno>
#include <csignal>
#include <fstream>
#include <nlohmann/json.hpp>

namespace terrace {
namespace {
constexpr size_t kBytesBeforeReadyMax = size_t{1} << 20;  // that are read before the ready line
constexpr size_t kLogTailBytes = 800;

std::string log_tail(const std::string& path) {
  std::ifstream log(path, std::ios::binary | std::ios::ate);
  if (path.empty() || !log) return {};
  const auto size = static_cast<size_t>(log.tellg());
  std::string tail(std::min(size, kLogTailBytes), '\0');
  log.seekg(static_cast<std::streamoff>(size - tail.size()));
  log.read(tail.data(), static_cast<std::streamsize>(tail.size()));
  return "; its log ends:\n" + tail;
}

/// `code`: of ChildProcess::wait().
std::string how_it_ended(int code) {
  return code > 128 ? "killed by signal " + std::to_string(code - 128)
                    : "exit code " + std::to_string(code);
}

std::vector<std::string> arguments_of(const std::string& program, const LocalNodeOptions& options) {
  std::vector<std::string> arguments = {
      program,          "--dev", "--listen-host", "127.0.0.1",
      "--control-port", "0",     "--data-port",   "0",
      "--metrics-port", "0",     "--dram-bytes",  std::to_string(options.dram_bytes)};
  if (!options.data_directory.empty()) {
    arguments.insert(arguments.end(), {"--data-directory", options.data_directory, "--nvme-bytes",
                                       std::to_string(options.nvme_bytes)});
  }
  arguments.insert(arguments.end(), options.flags.begin(), options.flags.end());
  return arguments;
}
}  // namespace

StatusOr<LocalNode> LocalNode::start(const LocalNodeOptions& options) {
  if (!options.program.empty()) return run(arguments_of(options.program, options), options);
  const StatusOr<std::string> program = find_beside("terraced");
  if (!program.ok()) {
    return error(program.status().code(),
                 program.status().message() + "; build it, or name a node with --node");
  }
  return run(arguments_of(*program, options), options);
}

StatusOr<LocalNode> LocalNode::start_controller(const std::string& log_file) {
  TERRACE_ASSIGN_OR_RETURN(const std::string program, find_beside("terrace-controller"));
  LocalNodeOptions options;
  options.log_file = log_file;
  return run({program, "--dev", "--listen-host", "127.0.0.1", "--control-port", "0",
              "--metrics-port", "0"},
             options);
}

StatusOr<LocalNode> LocalNode::run(std::vector<std::string> arguments,
                                   const LocalNodeOptions& options) {
  LocalNode node;
  node.name_ = arguments[0].substr(arguments[0].rfind('/') + 1);
  TERRACE_RETURN_IF_ERROR(node.spawn(std::move(arguments), options));
  if (Status ready = node.wait_ready(options); !ready.ok()) {
    const bool ended = ready.code() == StatusCode::kUnavailable && node.ends_within(seconds(1));
    const std::string how = ended ? " (" + how_it_ended(node.process_.wait()) + ")" : "";
    node.kill();
    return error(ready.code(), ready.message() + how + log_tail(options.log_file));
  }
  return node;
}

Status LocalNode::spawn(std::vector<std::string> arguments, const LocalNodeOptions& options) {
  const std::string log_path = options.log_file.empty() ? "/dev/null" : options.log_file;
  const Fd log(::open(log_path.c_str(), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644));
  if (!log) return errno_status(errno, "open " + log_path);
  std::array<int, 2> pipe{};
  if (::pipe2(pipe.data(), O_CLOEXEC) != 0) return errno_status(errno, "pipe");
  output_.reset(pipe[0]);
  const Fd write_end(pipe[1]);
  TERRACE_ASSIGN_OR_RETURN(process_,
                           ChildProcess::start(std::move(arguments), write_end.get(), log.get()));
  return ok_status();
}

Status LocalNode::wait_ready(const LocalNodeOptions& options) {
  const SystemClock clock;
  const Nanos deadline = clock.now() + options.ready_timeout;
  std::string text;
  std::array<char, 4096> chunk{};
  while (text.size() < kBytesBeforeReadyMax) {
    const auto left = std::chrono::duration_cast<milliseconds>(deadline - clock.now());
    if (left.count() <= 0) {
      return error(
          StatusCode::kDeadlineExceeded,
          name_ + " was not ready after " + std::to_string(options.ready_timeout.count()) + " ms");
    }
    pollfd poll{output_.get(), POLLIN, 0};
    if (::poll(&poll, 1, static_cast<int>(left.count()) + 1) <= 0) continue;
    const ssize_t n = ::read(output_.get(), chunk.data(), chunk.size());
    if (n < 0 && errno == EINTR) continue;
    if (n <= 0) return error(StatusCode::kUnavailable, name_ + " ended before it was ready");
    text.append(chunk.data(), static_cast<size_t>(n));
    for (size_t end = text.find('\n'); end != std::string::npos; end = text.find('\n')) {
      const std::string line = text.substr(0, end);
      text.erase(0, end + 1);
      if (line.find("\"ready\"") != std::string::npos) return parse_ready(line);
    }
  }
  return error(StatusCode::kInternal, name_ + " wrote a line without end");
}

Status LocalNode::parse_ready(const std::string& line) {
  const auto ready = nlohmann::json::parse(line, nullptr, false);
  const auto port = ready.find("control_port");
  if (port != ready.end() && port->is_number_unsigned()) {
    control_port_ = port->get<uint16_t>();
    return ok_status();
  }
  return error(StatusCode::kInternal, name_ + "'s ready line is not understood: " + line);
}

bool LocalNode::ends_within(milliseconds timeout) {
  const SystemClock clock;
  const Nanos deadline = clock.now() + timeout;
  while (process_.running() && clock.now() < deadline) pause_for(milliseconds(5));
  return !process_.running();
}

Status LocalNode::stop(milliseconds timeout) {
  if (pid() < 0) return ok_status();
  signal(SIGTERM);
  if (!ends_within(timeout)) {
    kill();
    return error(
        StatusCode::kDeadlineExceeded,
        name_ + " did not stop within " + std::to_string(timeout.count()) + " ms and was killed");
  }
  if (process_.wait() == 0) return ok_status();
  return error(StatusCode::kUnavailable, name_ + ": " + how_it_ended(process_.wait()));
}
}  // namespace terrace
