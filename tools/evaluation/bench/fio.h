// Measures the ceiling of a disk with fio: blocks of 1 MiB, io_uring, O_DIRECT, eight in flight, on
// a separate file in which every block was written before. Blocking.
#pragma once
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "tools/evaluation/bench/math.h"

namespace terrace {

class FioFile {
 public:
  enum class Content { zeroes, noise };
  /// Writes every block of a new file of `bytes` in `directory`, where the file stays. If that
  /// fails, the measurements return the error. kUnavailable: fio is not installed, or could not
  /// write there.
  void create(const std::string& directory, uint64_t bytes, Content content);

  /// Sequential reads into registered buffers.
  StatusOr<Figure> read_for(Nanos duration) const;
  /// Sequential overwrites with one fdatasync per 32 MiB, for the durability of a put with `nvme`.
  StatusOr<Figure> write_for(Nanos duration) const;
  /// Random overwrites of 4 KiB, 32 in flight, no fdatasync.
  StatusOr<Figure> write_small_for(Nanos duration) const;

 private:
  StatusOr<std::string> run(const std::vector<std::string>& arguments, milliseconds timeout) const;
  StatusOr<Figure> timed(std::vector<std::string> arguments, Nanos duration,
                         const std::string& direction) const;

  std::string path_;
  uint64_t bytes_ = 0;
  Status created_;
};
}  // namespace terrace
