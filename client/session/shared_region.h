// The one region that nodes of this host may map to read: the save ring. Its file has the number of
// the region. Loop thread.
#pragma once
#include <fcntl.h>

#include <cerrno>
#include <utility>

#include "transport/shm/shm_peer.h"

namespace terrace {

class SharedRegion final : public ShmExporter {
 public:
  /// `file` is from move_to_sealed_file(). The region stays until the client closes.
  void set(RegionId region, std::span<std::byte> memory, Fd file) {
    region_ = region;
    memory_ = {memory.data(), memory.size()};
    file_ = std::move(file);
  }
  bool is(RegionId region) const { return file_ && region == region_; }
  std::span<const iovec> memory() const { return {&memory_, 1}; }

  std::optional<ShmPiece> locate(PeerId /*peer*/, std::span<const std::byte> memory) override {
    if (memory.data() != memory_.iov_base) return std::nullopt;
    return ShmPiece{static_cast<uint64_t>(region_), 0, memory.size()};
  }
  StatusOr<File> open(uint64_t /*file*/) override {
    Fd copy(::fcntl(file_.get(), F_DUPFD_CLOEXEC, 0));
    if (!copy) return errno_status(errno, "a descriptor of the save ring");
    return File{std::move(copy), {0, memory_.iov_len}};
  }

 private:
  RegionId region_{};
  iovec memory_{};
  Fd file_;
};
}  // namespace terrace
