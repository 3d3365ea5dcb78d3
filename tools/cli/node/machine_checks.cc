#include "tools/cli/node/machine_checks.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <linux/capability.h>
#include <netinet/in.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/statvfs.h>
#include <sys/timex.h>
#include <sys/utsname.h>

#include <array>
#include <cerrno>
#include <cmath>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>

#include "base/clock.h"
#include "base/crc32c/choice.h"
#include "base/crc32c/store_choice.h"
#include "base/limits.h"
#include "base/loop/loop.h"
#include "base/system/buffer.h"
#include "base/system/handle.h"
#include "base/system/machine_memory.h"
#include "base/system/memory_file.h"
#include "base/version.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
constexpr uint64_t kLockedBytesWanted = kGiB;
constexpr rlim_t kOpenFilesWanted = 4096;
constexpr Nanos kFlushSlow = milliseconds(20);
constexpr Nanos kClockReadSlow = Nanos(500);
constexpr uint64_t kFreeBytesWanted = 2 * kGiB;

std::string first_line(const std::string& path) {
  std::ifstream file(path);
  std::string line;
  std::getline(file, line);
  return line;
}

uint64_t huge_page_count(const std::string& file) {
  uint64_t count = 0;
  std::ifstream(kHugePagesFolder + file) >> count;
  return count;
}

/// Root in a container usually lacks this right to exceed RLIMIT_MEMLOCK.
bool has_ipc_lock() {
  std::ifstream file("/proc/self/status");
  uint64_t effective = 0;
  for (std::string word; file >> word;) {
    if (word == "CapEff:") file >> std::hex >> effective;
  }
  return (effective >> CAP_IPC_LOCK & 1) != 0;
}

std::string limit_text(rlim_t limit) {
  return limit == RLIM_INFINITY ? "unlimited" : human_bytes(limit);
}

/// What lets this process use io_uring, as a clause.
std::string cure_of_denied_io_uring() {
  const std::string disabled = first_line("/proc/sys/kernel/io_uring_disabled");
  if (disabled == "2") return "sysctl kernel.io_uring_disabled=0";
  if (disabled == "1" && ::geteuid() != 0) {
    return "sysctl kernel.io_uring_disabled=0, or the group of kernel.io_uring_group";
  }
  return "run the container with the seccomp profile deploy/container/seccomp.json (docker run "
         "--security-opt seccomp=FILE)";
}
}  // namespace

const char* name_of(Verdict verdict) {
  switch (verdict) {
    case Verdict::ok:
      return "ok";
    case Verdict::warn:
      return "warn";
    case Verdict::fail:
      return "fail";
  }
  return "unknown";
}

Check check_io_uring() {
  const SystemClock clock;
  const StatusOr<std::unique_ptr<Loop>> loop = Loop::create({}, &clock);
  if (!loop.ok()) {
    return {"io_uring", Verdict::fail, "no event loop: " + loop.status().message(),
            "change what the message names; no node and no client can run here"};
  }
  if ((*loop)->kind() == LoopKind::epoll) {
    const std::string& refusal = (*loop)->io_uring_refusal();
    if (refusal.empty()) {
      return {"io_uring", Verdict::ok, "not used: TERRACE_EVENT_LOOP requests epoll", ""};
    }
    return {"io_uring", Verdict::warn, "denied, so programs here use epoll: " + refusal,
            "everything works, but a node reads NVMe more slowly; for full speed " +
                cure_of_denied_io_uring()};
  }
  if (!(*loop)->has_zero_copy_send()) {
    return {"io_uring", Verdict::warn, "works, without zero-copy send",
            "Linux 6.1 or newer sends with less CPU"};
  }
  return {"io_uring", Verdict::ok, "works, with zero-copy send", ""};
}

Check check_memlock() {
  rlimit limits{};
  ::getrlimit(RLIMIT_MEMLOCK, &limits);
  const rlim_t limit = limits.rlim_cur;
  const std::string found = "may lock " + limit_text(limit);
  if (limit == RLIM_INFINITY) return {"memlock", Verdict::ok, found, ""};
  if (has_ipc_lock()) return {"memlock", Verdict::ok, found + ", but has CAP_IPC_LOCK", ""};
  std::error_code failed;
  const bool has_rdma = !std::filesystem::is_empty("/sys/class/infiniband", failed) && !failed;
  if (!has_rdma && limit >= kLockedBytesWanted) return {"memlock", Verdict::ok, found, ""};
  const std::string harm = has_rdma
                               ? "each RDMA card counts all registered memory again"
                               : "the dram tier stays unlocked and unregistered, which is slower";
  return {"memlock", Verdict::warn, found,
          harm +
              ": LimitMEMLOCK=infinity in the unit (for pods: in that of the container "
              "runtime), `--ulimit memlock=-1`, or `ulimit -l unlimited`"};
}

Check check_huge_pages() {
  const uint64_t pages = huge_page_count("nr_hugepages");
  const uint64_t free_pages = huge_page_count("free_hugepages");
  const Status transparent = try_huge_page();
  const std::string found =
      std::to_string(free_pages) + " of " + std::to_string(pages) +
      " reserved pages free; transparent ones " +
      (transparent.ok() ? "work" : "are refused (" + transparent.message() + ")");
  if (free_pages > 0 || transparent.ok()) return {"huge pages", Verdict::ok, found, ""};
  std::string cure = std::string("copies from dram cost more: reserve pages in ") +
                     kHugePagesFolder + "nr_hugepages";
  if (transparent_huge_page_bytes() == kHugePageBytes) {
    cure +=
        ", or use Linux 6.1 and anything but deny in "
        "/sys/kernel/mm/transparent_hugepage/shmem_enabled";
  }
  return {"huge pages", Verdict::warn, found, cure};
}

Check check_open_files() {
  rlimit limit{};
  ::getrlimit(RLIMIT_NOFILE, &limit);
  const std::string found = std::to_string(limit.rlim_cur) + " files may be open";
  if (limit.rlim_cur >= kOpenFilesWanted) return {"open files", Verdict::ok, found, ""};
  return {"open files", Verdict::warn, found,
          "many clients need more: LimitNOFILE=65536 in the unit, or `ulimit -n 65536`"};
}

Check check_direct_io(const std::string& directory) {
  const std::string name = "O_DIRECT in " + directory;
  const Fd file(::open(directory.c_str(), O_TMPFILE | O_RDWR | O_DIRECT | O_CLOEXEC, 0600));
  if (!file) {
    return {name, Verdict::fail, std::strerror(errno),
            "the nvme tier needs a writable directory on a file system with O_DIRECT (ext4, xfs), "
            "not tmpfs: choose one with --directory and data_directory"};
  }
  StatusOr<AlignedBuffer> buffer = AlignedBuffer::allocate(kMiB);
  if (!buffer.ok()) return {name, Verdict::fail, buffer.status().message(), "free some memory"};
  const SystemClock clock;
  const Nanos start = clock.now();
  if (::pwrite(file.get(), buffer->data(), kMiB, 0) != static_cast<ssize_t>(kMiB)) {
    return {name, Verdict::fail, std::string("write: ") + std::strerror(errno), "check the disk"};
  }
  const Nanos written = clock.now();
  if (::fdatasync(file.get()) != 0) {
    return {name, Verdict::fail, std::string("flush: ") + std::strerror(errno), "check the disk"};
  }
  const Nanos flushed = clock.now();
  struct statvfs space {};
  ::fstatvfs(file.get(), &space);
  const uint64_t free_bytes = uint64_t{space.f_bavail} * space.f_frsize;
  const std::string found = "1 MiB written in " + human_duration(written - start) +
                            ", flushed in " + human_duration(flushed - written) + ", " +
                            human_bytes(free_bytes) + " free";
  if (free_bytes < kFreeBytesWanted) {
    return {name, Verdict::warn, found, "the disk is nearly full: set nvme_bytes to what it has"};
  }
  if (flushed - written > kFlushSlow) {
    return {name, Verdict::warn, found,
            "flushes are slow: puts with durability nvme will wait; a disk with power-loss "
            "protection helps"};
  }
  return {name, Verdict::ok, found, ""};
}

Check check_port(uint16_t port, bool ours) {
  const std::string name = "port " + std::to_string(port);
  const Fd socket(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  const int on = 1;
  ::setsockopt(socket.get(), SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on));
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_port = htons(port);
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  if (::bind(socket.get(), reinterpret_cast<sockaddr*>(&address), sizeof(address)) == 0) {
    return {name, Verdict::ok, "free", ""};
  }
  if (ours) return {name, Verdict::ok, "a node listens", ""};
  return {name, Verdict::warn, std::strerror(errno),
          "another program has it: `ss -ltnp | grep " + std::to_string(port) +
              "`; or give the node another port"};
}

Check check_clock() {
  constexpr int kReads = 1000;
  const SystemClock clock;
  const Nanos start = clock.now();
  Nanos last = start;
  for (int i = 0; i < kReads; ++i) {
    const Nanos now = clock.now();
    if (now < last) {
      return {"clock", Verdict::fail, "the monotonic clock went back", "do not use this machine"};
    }
    last = now;
  }
  const Nanos each = (last - start) / kReads;
  timex state{};
  const bool synchronised = ::adjtimex(&state) != TIME_ERROR && (state.status & STA_UNSYNC) == 0;
  const std::string source =
      first_line("/sys/devices/system/clocksource/clocksource0/current_clocksource");
  const std::string found = (source.empty() ? "unknown" : source) + " source, " +
                            std::to_string(each.count()) + " ns a reading, wall clock " +
                            (synchronised ? "synchronised" : "not synchronised");
  if (each > kClockReadSlow) {
    return {"clock", Verdict::warn, found, "slow to read: prefer the tsc or kvm-clock source"};
  }
  if (!synchronised) {
    return {"clock", Verdict::warn, found,
            "only log times suffer; run chrony or systemd-timesyncd"};
  }
  return {"clock", Verdict::ok, found, ""};
}

Check check_versions() {
  utsname system{};
  ::uname(&system);
  int major = 0;
  int minor = 0;
  std::sscanf(system.release, "%d.%d", &major, &minor);
  const std::string found =
      std::string("terrace ") + kVersion + ", " + system.sysname + " " + system.release;
  if (major > 5 || (major == 5 && minor >= 15)) return {"versions", Verdict::ok, found, ""};
  return {"versions", Verdict::warn, found, "tested with Linux 6.1 and newer"};
}

Check check_cpu() {
#if defined(__x86_64__)
  if (__builtin_cpu_supports("sse4.2") == 0) {
    return {"cpu", Verdict::warn, "no CRC32C instruction", "checksums will be slow"};
  }
#endif
  const Crc32cChoice& choice = crc32c_choice();
  return {"cpu", Verdict::ok,
          std::string("CRC32C by ") + choice.sum.name + ", " +
              std::to_string(std::lround(choice.sum_gb_per_s)) + " GB/s; copies by " +
              choice.copy.name + " with " + name_of_stores() + " stores",
          ""};
}
}  // namespace terrace
