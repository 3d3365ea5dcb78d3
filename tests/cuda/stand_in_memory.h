// The memory that the stand-in driver knows: pinned host memory, and device memory in memory files,
// which other processes can open. For one thread at a time. Functions return a CUresult.
#pragma once
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cstring>
#include <map>
#include <string>
#include <utility>

#include "kernels/cuda_driver.h"
#include "tests/cuda/stand_in_kernels.h"

namespace terrace::stand_in {

enum Code : int {
  kOk = 0,
  kInvalidValue = 1,
  kOutOfMemory = 2,
  kInvalidDevice = 101,
  kInvalidImage = 200,
  kInvalidContext = 201,
  kUnsupportedPtx = 222,
  kNotFound = 500,
  kNotReady = 600,
  kIllegalAddress = 700,
  kAlreadyRegistered = 712,
  kNotRegistered = 713,
  kLaunchFailed = 719,
  kNotSupported = 801,
  kCaptureUnsupported = 900,
};

class Memory {
 public:
  enum class Kind : uint8_t { pinned, pinned_read_only, device };
  struct Range {
    size_t bytes = 0;
    Kind kind = Kind::pinned;
    int file = -1;  // of device memory
  };

  /// The range that has all of these bytes, or null.
  const Range* find(const void* address, size_t bytes) const {
    const CudaAddress at = cuda_address(address);
    auto found = ranges_.upper_bound(at);
    if (found == ranges_.begin()) return nullptr;
    --found;
    return at + bytes <= found->first + found->second.bytes ? &found->second : nullptr;
  }
  bool allows(const Move& move) const {
    const Range* const to = find(move.to, move.bytes);
    if (to != nullptr) return to->kind != Kind::pinned_read_only;
    return move.bytes == 0 || find(move.from, move.bytes) != nullptr;
  }
  int64_t bytes_of(Kind kind) const {
    size_t bytes = 0;
    for (const auto& [at, range] : ranges_) bytes += range.kind == kind ? range.bytes : 0;
    return static_cast<int64_t>(bytes);
  }

  int pin(void* address, size_t bytes, Kind kind) {
    const auto next = ranges_.lower_bound(cuda_address(address));
    const bool overlaps = next != ranges_.end() && next->first < cuda_address(address) + bytes;
    if (overlaps || find(address, 1) != nullptr) return kAlreadyRegistered;
    ranges_[cuda_address(address)] = {bytes, kind};
    return kOk;
  }
  int unpin(void* address) {
    return ranges_.erase(cuda_address(address)) > 0 ? kOk : kNotRegistered;
  }
  void unpin_all() {
    std::erase_if(ranges_, [](const auto& each) { return each.second.kind != Kind::device; });
  }

  /// The driver does not clear new memory.
  int allocate(size_t bytes, CudaAddress* out) {
    const int file = ::memfd_create("stand-in-device", MFD_CLOEXEC);
    if (file < 0 || ::ftruncate(file, static_cast<off_t>(bytes)) != 0) return kOutOfMemory;
    const char junk = 'x';
    return ::pwrite(file, &junk, 1, 0) == 1 ? map(file, out) : kOutOfMemory;
  }
  int free(CudaAddress at) {
    const auto found = ranges_.find(at);
    if (found == ranges_.end() || found->second.kind != Kind::device) return kInvalidValue;
    (void)::munmap(pointer_of(at), found->second.bytes);
    (void)::close(found->second.file);
    ranges_.erase(found);
    return kOk;
  }
  /// The file of an allocation that begins at `at`, or -1.
  int file_of(CudaAddress at) const { return ranges_.contains(at) ? ranges_.at(at).file : -1; }
  int handle(CudaAddress at, CudaIpcHandle* out) const {
    if (file_of(at) < 0) return kInvalidValue;
    const std::array<int, 2> owner = {::getpid(), file_of(at)};
    *out = {};
    std::memcpy(out->bytes.data(), owner.data(), sizeof owner);
    return kOk;
  }
  int open(const CudaIpcHandle& handle, CudaAddress* out) {
    std::array<int, 2> owner{};
    std::memcpy(owner.data(), handle.bytes.data(), sizeof owner);
    if (owner[0] == ::getpid()) return kInvalidContext;
    const std::string path =
        "/proc/" + std::to_string(owner[0]) + "/fd/" + std::to_string(owner[1]);
    const int file = ::open(path.c_str(), O_RDWR | O_CLOEXEC);
    return file < 0 ? kInvalidValue : map(file, out);
  }

  /// Whether a CPU may access device memory from now on.
  void set_accessible(bool accessible) {
    if (std::exchange(accessible_, accessible) == accessible) return;
    for (const auto& [at, range] : ranges_) {
      if (range.kind == Kind::device) (void)::mprotect(pointer_of(at), range.bytes, rights());
    }
  }

 private:
  int rights() const { return accessible_ ? PROT_READ | PROT_WRITE : PROT_NONE; }
  int map(int file, CudaAddress* out) {
    struct stat status {};
    (void)::fstat(file, &status);
    const auto bytes = static_cast<size_t>(status.st_size);
    const void* const at = ::mmap(nullptr, bytes, rights(), MAP_SHARED, file, 0);
    if (at == MAP_FAILED) return kInvalidValue;
    *out = cuda_address(at);
    ranges_[*out] = {bytes, Kind::device, file};
    return kOk;
  }

  std::map<CudaAddress, Range> ranges_;
  bool accessible_ = true;
};
}  // namespace terrace::stand_in
