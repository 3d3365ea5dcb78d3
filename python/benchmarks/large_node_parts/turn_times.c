// For LD_PRELOAD: measures the turns of a node's loop, which is the main thread of the process. A
// turn ends where the loop asks io_uring for completions. The first one begins where the node
// prints that it is ready. The file that TERRACE_TURN_TIMES names has the struct below.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <liburing.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

struct TurnTimes {
  int64_t turns;
  int64_t longest_cpu_ns;
};

static volatile struct TurnTimes* times;
static __thread int is_main_thread;
static int64_t turn_began_ns;  // 0: the node is not ready

#define ORIGINAL(function)               \
  static __typeof__(function)* original; \
  if (original == NULL) original = dlsym(RTLD_NEXT, #function)

__attribute__((constructor)) static void begin(void) {
  const int file = open(getenv("TERRACE_TURN_TIMES"), O_RDWR | O_CLOEXEC);
  times = mmap(NULL, sizeof(*times), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (times == MAP_FAILED) abort();
  close(file);
  is_main_thread = 1;
}

static int64_t thread_cpu_ns(void) {
  struct timespec now;
  clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
  return now.tv_sec * 1000000000 + now.tv_nsec;
}

static void end_turn(void) {
  if (!is_main_thread || turn_began_ns == 0) return;
  const int64_t now_ns = thread_cpu_ns();
  const int64_t turn_ns = now_ns - turn_began_ns;
  if (turn_ns > times->longest_cpu_ns) times->longest_cpu_ns = turn_ns;
  ++times->turns;
  turn_began_ns = now_ns;
}

int fflush(FILE* stream) {
  ORIGINAL(fflush);
  if (is_main_thread && stream == stdout && turn_began_ns == 0) turn_began_ns = thread_cpu_ns();
  return original(stream);
}

int io_uring_submit_and_wait_timeout(struct io_uring* ring, struct io_uring_cqe** first,
                                     unsigned count, struct __kernel_timespec* timeout,
                                     sigset_t* signals) {
  ORIGINAL(io_uring_submit_and_wait_timeout);
  end_turn();
  return original(ring, first, count, timeout, signals);
}

int io_uring_submit_and_get_events(struct io_uring* ring) {
  ORIGINAL(io_uring_submit_and_get_events);
  end_turn();
  return original(ring);
}
