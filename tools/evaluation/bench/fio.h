// Measures the ceiling of a disk with fio: blocks of 1 MiB, io_uring, O_DIRECT, eight in flight, on
// a separate file in which every block was written before. Blocking.
#pragma once
#include <string>

#include "base/clock.h"
#include "base/status.h"
#include "tools/evaluation/bench/math.h"

namespace terrace {

class FioFile {
 public:
  enum class Content { zeroes, noise };
  /// Creates a file of `bytes` in `directory` and writes every block. The destructor deletes it.
  /// kUnavailable: fio is not installed, or could not write there.
  static StatusOr<FioFile> create(const std::string& directory, uint64_t bytes, Content content);
  FioFile(FioFile&& other) noexcept : path_(std::move(other.path_)), bytes_(other.bytes_) {
    other.path_.clear();
  }
  FioFile& operator=(FioFile&&) = delete;
  ~FioFile();

  /// Sequential reads into registered buffers.
  StatusOr<Figure> read_for(Nanos duration);
  /// Sequential overwrites with one fdatasync per 32 MiB, for the durability of a put with `nvme`.
  StatusOr<Figure> write_for(Nanos duration);
  /// Random overwrites of 4 KiB, 32 in flight, no fdatasync.
  StatusOr<Figure> write_small_for(Nanos duration);

 private:
  explicit FioFile(std::string path) : path_(std::move(path)) {}
  std::string path_;
  uint64_t bytes_ = 0;
};
}  // namespace terrace
