// For LD_PRELOAD: measures the turns of a node's loop, which is the main thread of the process. A
// turn lasts from one call into io_uring to the next. The file that TERRACE_TURN_TIMES names has
// the struct below, and its reader resets it.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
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
static int (*real_wait)(void*, void*, unsigned, void*, void*);
static int (*real_get_events)(void*);
static int (*real_submit)(void*);

__attribute__((constructor)) static void begin(void) {
  const int file = open(getenv("TERRACE_TURN_TIMES"), O_RDWR | O_CLOEXEC);
  times = mmap(NULL, sizeof(*times), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (times == MAP_FAILED) abort();
  close(file);
  is_main_thread = 1;
  real_wait = dlsym(RTLD_NEXT, "io_uring_submit_and_wait_timeout");
  real_get_events = dlsym(RTLD_NEXT, "io_uring_submit_and_get_events");
  real_submit = dlsym(RTLD_NEXT, "io_uring_submit");
}

static void end_turn(void) {
  static int64_t began_ns;
  if (!is_main_thread) return;
  struct timespec now;
  clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
  const int64_t now_ns = now.tv_sec * 1000000000 + now.tv_nsec;
  const int64_t turn_ns = began_ns == 0 ? 0 : now_ns - began_ns;
  if (turn_ns > times->longest_cpu_ns) times->longest_cpu_ns = turn_ns;
  ++times->turns;
  began_ns = now_ns;
}

int io_uring_submit_and_wait_timeout(void* ring, void* first, unsigned count, void* timeout,
                                     void* signals) {
  end_turn();
  return real_wait(ring, first, count, timeout, signals);
}

int io_uring_submit_and_get_events(void* ring) {
  end_turn();
  return real_get_events(ring);
}

int io_uring_submit(void* ring) {
  end_turn();
  return real_submit(ring);
}
