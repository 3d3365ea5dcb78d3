// A library that the fleet benchmark preloads into itself and its nodes. Terrace's unchanged code
// then reads one simulated clock, and each thread belongs to a simulated host. Other libraries keep
// the real clock. So do waits on condition variables, except for the controller's periodic work.
#include <dlfcn.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <chrono>
#include <csignal>
#include <cstdint>
#include <cstdlib>
#include <cstring>
#include <ctime>
#include <memory>
#include <string_view>

namespace {

constexpr int64_t kSecond = 1'000'000'000;
constexpr size_t kLoopsMax = 1024;
constexpr int kWakeSignal = SIGURG;
// Of a real sleep. The signal is lost if it comes just before the sleep begins.
constexpr timespec kLongestSleep{1, 0};
constexpr timespec kPauseBeforeStart{0, 5'000'000};
constexpr std::array<std::string_view, 3> kPeriodicThreads{"controller-link", "merge-reports",
                                                           "store-members"};

/// A file that all processes map.
struct SharedClock {
  struct Loop {
    std::atomic<int64_t> due;  // 0: it is awake
    pid_t process;
    pid_t thread;
  };
  std::atomic<int64_t> now;  // 0: the real clock still counts
  std::atomic<size_t> loop_count;
  std::array<Loop, kLoopsMax> loops;
};

SharedClock* shared_clock = nullptr;
thread_local int own_host = 0;

template <class Function>
Function* original(const char* name, void* library = RTLD_NEXT) {
  return reinterpret_cast<Function*>(::dlsym(library, name));
}

int64_t simulated_now() {
  return shared_clock == nullptr ? 0 : shared_clock->now.load();
}

bool is_terrace(void* caller) {
  struct Known {
    void* caller;
    bool is_terrace;
  };
  constexpr size_t kKnownCallers = 61;  // dladdr() is slow
  thread_local std::array<Known, kKnownCallers> cache{};
  Known& known = cache[reinterpret_cast<uintptr_t>(caller) % kKnownCallers];
  if (known.caller != caller) {
    Dl_info info{};
    const bool found = ::dladdr(caller, &info) != 0;
    known = {caller, found && std::strstr(::basename(info.dli_fname), "terrace") != nullptr};
  }
  return known.is_terrace;
}

SharedClock::Loop* register_loop() {
  SharedClock::Loop* const loop = &shared_clock->loops.at(shared_clock->loop_count++);
  loop->process = ::getpid();
  loop->thread = static_cast<pid_t>(::syscall(SYS_gettid));
  sigset_t signals;
  ::sigemptyset(&signals);
  ::sigaddset(&signals, kWakeSignal);
  ::pthread_sigmask(SIG_UNBLOCK, &signals, nullptr);
  return loop;
}

/// Calls `wait`, which simulation_advance() interrupts once `timeout` has passed.
template <class Wait>
int sleep_in_simulated_time(const timespec& timeout, const Wait& wait) {
  thread_local SharedClock::Loop* const loop = register_loop();
  loop->due = simulated_now() + timeout.tv_sec * kSecond + timeout.tv_nsec;
  const int result = wait();
  loop->due = 0;
  return result;
}

bool is_periodic_thread() {
  thread_local const bool is_periodic = [] {
    std::array<char, 16> name{};
    ::pthread_getname_np(::pthread_self(), name.data(), name.size());
    return std::ranges::count(kPeriodicThreads, std::string_view(name.data())) != 0;
  }();
  return is_periodic;
}

/// For at most a simulated second. `due` is in nanoseconds.
void sleep_towards(int64_t due) {
  const int64_t now = simulated_now();
  if (now == 0) {
    ::nanosleep(&kPauseBeforeStart, nullptr);
  } else if (now < due) {
    const timespec timeout{0, std::min(due - now, kSecond - 1)};
    sleep_in_simulated_time(timeout, [] { return ::nanosleep(&kLongestSleep, nullptr); });
  }
}

bool is_awake(int stat_file) {
  std::array<char, 64> buffer{};
  const ssize_t bytes = ::pread(stat_file, buffer.data(), buffer.size(), 0);
  const std::string_view text(buffer.data(), bytes > 0 ? static_cast<size_t>(bytes) : 0);
  return text.find(") R") != std::string_view::npos || text.find(") D") != std::string_view::npos;
}

struct ThreadStart {
  void* (*function)(void*);
  void* argument;
  int host;
};

void* start_on_host(void* given) {
  const ThreadStart start = *std::unique_ptr<ThreadStart>(static_cast<ThreadStart*>(given));
  own_host = start.host;
  return start.function(start.argument);
}
}  // namespace

#pragma GCC visibility push(default)
std::chrono::steady_clock::time_point std::chrono::steady_clock::now() noexcept {
  const int64_t simulated = simulated_now();
  if (simulated != 0 && is_periodic_thread() && is_terrace(__builtin_return_address(0))) {
    return time_point(nanoseconds(simulated));
  }
  timespec real{};
  ::clock_gettime(CLOCK_MONOTONIC, &real);
  return time_point(seconds(real.tv_sec) + nanoseconds(real.tv_nsec));
}

extern "C" {

/// Maps the clock's file, and creates it if necessary. Ends the process if that fails.
void simulation_open(const char* path) {
  const int file = ::open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
  if (file < 0 || ::ftruncate(file, sizeof(SharedClock)) != 0) std::abort();
  void* const memory =
      ::mmap(nullptr, sizeof(SharedClock), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (memory == MAP_FAILED) std::abort();
  ::close(file);
  shared_clock = static_cast<SharedClock*>(memory);
  std::signal(kWakeSignal, [](int) {});
}

/// For the calling thread, and the threads that it starts from now on.
void simulation_enter_host(int host) {
  own_host = host;
}

/// Sets the clock, in nanoseconds, and wakes the event loops whose timers are due.
void simulation_advance(int64_t now) {
  shared_clock->now = now;
  for (size_t i = 0; i < shared_clock->loop_count; ++i) {
    SharedClock::Loop& loop = shared_clock->loops.at(i);
    const int64_t due = loop.due;
    if (due != 0 && due <= now) ::syscall(SYS_tgkill, loop.process, loop.thread, kWakeSignal);
  }
}

/// Returns 1 when the threads of these /proc/.../stat files have all been asleep twice in a row,
/// or 0 after about a minute.
int simulation_settle(const int* stat_files, int count) {
  constexpr useconds_t kPauseUs = 100;
  constexpr int kPausesMax = 400'000;
  int pauses = 0;
  for (int next = 0, asleep = 0; asleep < 2 * count;) {
    if (!is_awake(stat_files[next])) {
      ++asleep;
      next = (next + 1) % count;
      continue;
    }
    if (++pauses > kPausesMax) return 0;
    asleep = 0;
    ::usleep(kPauseUs);
  }
  return 1;
}

__attribute__((constructor)) void simulation_join() {
  if (const char* const path = std::getenv("SIMULATED_CLOCK")) simulation_open(path);
  if (const char* const host = std::getenv("SIMULATED_HOST")) own_host = std::atoi(host);
}

int clock_gettime(clockid_t id, timespec* time) noexcept {
  static auto* const real = original<int(clockid_t, timespec*)>("clock_gettime");
  const int64_t now = simulated_now();
  if (id != CLOCK_MONOTONIC || now == 0 || !is_terrace(__builtin_return_address(0))) {
    return real(id, time);
  }
  *time = {now / kSecond, now % kSecond};
  return 0;
}

int io_uring_submit_and_wait_timeout(void* ring, void* first, unsigned count,
                                     const timespec* timeout, void* mask) {
  static auto* const real = original<decltype(io_uring_submit_and_wait_timeout)>(
      "io_uring_submit_and_wait_timeout", ::dlopen("liburing.so.2", RTLD_NOW));
  if (simulated_now() == 0 || timeout == nullptr) return real(ring, first, count, timeout, mask);
  return sleep_in_simulated_time(*timeout,
                                 [&] { return real(ring, first, count, &kLongestSleep, mask); });
}

int ppoll(pollfd* files, nfds_t count, const timespec* timeout, const sigset_t* mask) {
  static auto* const real =
      original<int(pollfd*, nfds_t, const timespec*, const sigset_t*)>("ppoll");
  if (simulated_now() == 0 || timeout == nullptr || !is_terrace(__builtin_return_address(0))) {
    return real(files, count, timeout, mask);
  }
  return sleep_in_simulated_time(*timeout,
                                 [&] { return real(files, count, &kLongestSleep, mask); });
}

/// No signal ends a real wait. So a periodic thread sleeps instead, and wakes spuriously. It sees a
/// notification up to a simulated second late.
int pthread_cond_clockwait(pthread_cond_t* condition, pthread_mutex_t* mutex, clockid_t clock,
                           const timespec* due) {
  static auto* const real =
      original<int(pthread_cond_t*, pthread_mutex_t*, clockid_t, const timespec*)>(
          "pthread_cond_clockwait");
  if (!is_periodic_thread() || !is_terrace(__builtin_return_address(0))) {
    return real(condition, mutex, clock, due);
  }
  ::pthread_mutex_unlock(mutex);
  sleep_towards(due->tv_sec * kSecond + due->tv_nsec);
  return ::pthread_mutex_lock(mutex);
}

/// A client takes a node for its host's if both report the same network namespace.
int stat(const char* path, struct stat* facts) noexcept {
  static auto* const real = original<int(const char*, struct stat*)>("stat");
  const int result = real(path, facts);
  if (result == 0 && std::strcmp(path, "/proc/self/ns/net") == 0) {
    facts->st_ino += static_cast<ino_t>(own_host);
  }
  return result;
}

int pthread_create(pthread_t* thread, const pthread_attr_t* attributes, void* (*function)(void*),
                   void* argument) noexcept {
  static auto* const real =
      original<int(pthread_t*, const pthread_attr_t*, void* (*)(void*), void*)>("pthread_create");
  auto* const start = new ThreadStart{function, argument, own_host};
  const int error = real(thread, attributes, start_on_host, start);
  if (error != 0) delete start;
  return error;
}
}
#pragma GCC visibility pop
