// Runs the other programs of a benchmark or a test, and reads the kernel's statistics of any
// process. Blocking; single-threaded.
#pragma once
#include <sys/types.h>

#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "base/system/handle.h"

namespace terrace {

/// A program that is killed when this process ends or this object is destroyed.
class ChildProcess {
 public:
  ChildProcess() = default;
  /// `argv[0]` is searched in PATH. stdout goes to `output`; -1: to /dev/null. stderr goes to
  /// `errors`; -1: with stdout. If the program does not exist, the child ends at once with exit
  /// code 127. `prepare` runs in the new process before the program.
  static StatusOr<ChildProcess> start(std::vector<std::string> argv, int output = -1,
                                      int errors = -1, const std::function<void()>& prepare = {});
  ChildProcess(ChildProcess&& other) noexcept;
  ChildProcess& operator=(ChildProcess&& other) noexcept;
  /// Kills the program if it still runs.
  ~ChildProcess();

  pid_t pid() const { return pid_; }
  /// Whether it still runs. If not, wait() returns its exit code at once.
  bool running();
  /// Waits for its end and returns its exit code, or 128 + the signal. There is no time limit, so
  /// the caller should first read its output to the end.
  int wait();
  /// Does nothing after wait(). After SIGSTOP it waits until all threads have stopped, which can
  /// take 100 ms.
  void signal(int number) const;
  /// Waits until it has stopped or ended. True: stopped.
  bool wait_for_stop() const;
  /// Sends SIGKILL, and waits.
  void kill();

 private:
  pid_t pid_ = -1;  // -1: none
  int exit_code_ = 0;
};

/// Runs `argv` to its end and returns its output, at most 16 MiB. kUnavailable: it could not be
/// started, or its exit code was not 0; the message quotes its output. kDeadlineExceeded: it took
/// longer than `timeout`.
StatusOr<std::string> run_program(std::vector<std::string> argv, milliseconds timeout);

/// The path of `program` in the directory of this executable. kNotFound: it does not exist; the
/// message has the path.
StatusOr<std::string> find_beside(const std::string& program);

/// CPU time of all threads of a process so far; 0 if there is no such process.
Nanos cpu_time_of(pid_t pid);
/// The value in bytes of a field of /proc/PID/status, such as "VmRSS", or of /proc/PID/io, such as
/// "read_bytes". kNotFound: there is no such field or process.
StatusOr<uint64_t> memory_of(pid_t pid, const std::string& field);
StatusOr<uint64_t> io_of(pid_t pid, const std::string& field);
/// Bytes of the file that are in the page cache (mincore). Does not read the file.
StatusOr<uint64_t> cached_bytes(const std::string& path);
/// Waits until the file has no holes and no blocks that are preallocated but unwritten, so that the
/// file system need not convert blocks at later writes. kDeadlineExceeded: not within `timeout`.
Status wait_written(const std::string& path, milliseconds timeout);
/// Blocks the thread. Only for tools; loops use timers.
void pause_for(milliseconds duration);

/// While this object exists, the calling thread has real-time priority (SCHED_RR) if the system
/// permits it. A load generator that waits for a core would measure its own delay. Threads that the
/// calling thread starts do not inherit the priority.
class PromptThread {
 public:
  PromptThread();
  ~PromptThread();
  PromptThread(const PromptThread&) = delete;
  PromptThread& operator=(const PromptThread&) = delete;
  /// False: not permitted, so the figures may include the thread's own delay.
  bool prompt() const { return prompt_; }

 private:
  bool prompt_ = false;
};
/// Finds a free TCP port on loopback. Another process may take it before the caller does.
StatusOr<uint16_t> free_port();
}  // namespace terrace
