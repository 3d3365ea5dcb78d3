// For LD_PRELOAD: makes the reads and writes of some files slow, or lets writes fail. The file that
// TERRACE_FILE_FAULT names has the fault while it exists: "MICROSECONDS ERRNO PREFIX_OF_PATHS".
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

// A node then uses the calls below.
int io_uring_queue_init(unsigned entries, void* ring, unsigned flags) {
  return -EPERM;
}

// Returns the error for a write.
static int suffer(int fd) {
  FILE* fault = fopen(getenv("TERRACE_FILE_FAULT"), "re");
  if (fault == NULL) return 0;
  char link[40], path[1000] = "", prefix[1000];
  int delay_us = 0, failure = 0;
  const int fields = fscanf(fault, "%d %d %999[^\n]", &delay_us, &failure, prefix);
  fclose(fault);
  snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
  if (fields != 3 || readlink(link, path, sizeof path - 1) < 0) return 0;
  if (strncmp(path, prefix, strlen(prefix)) != 0) return 0;
  usleep(delay_us);
  return failure;
}

ssize_t pread(int fd, void* into, size_t bytes, off_t at) {
  if (at > 0) suffer(fd);  // a node reads the headers of shared objects for its lookups
  return syscall(SYS_pread64, fd, into, bytes, at);
}

ssize_t pwrite(int fd, const void* from, size_t bytes, off_t at) {
  const int failure = suffer(fd);
  if (failure == 0) return syscall(SYS_pwrite64, fd, from, bytes, at);
  errno = failure;
  return -1;
}
