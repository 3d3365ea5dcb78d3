// The file or block device that holds the data of the NVMe tier: its identity, its creation, and
// the zeroes that are written before first use. docs/reference/formats.md specifies the identity
// block.
//
// The first write to a preallocated extent is slower than later writes. So a new file is filled
// with zeroes: a small file before it is used, a larger one by a thread in the background. That
// thread never writes where data was written or is about to be. The filling only saves time.
#pragma once
#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <thread>

#include "base/clock.h"
#include "base/limits.h"
#include "base/status.h"
#include "base/system/handle.h"

namespace terrace {

using Uuid = std::array<std::byte, 16>;

/// The first 4 KiB of a data file.
struct DataFileIdentity {
  static constexpr uint32_t kMagic = 0x54414454;  // "TDAT" in memory order
  static constexpr uint16_t kVersion = 1;         // of the device with index 0
  /// Of other devices. Builds that support only one device refuse this version.
  static constexpr uint16_t kVersionWithDeviceIndex = 2;
  static constexpr uint16_t kDeviceIndexMax = 254;
  static constexpr size_t kBytes = 4096;
  uint16_t device_index = 0;    // index of the device in its directory; extents refer to it
  Uuid device{};                // of this file
  Uuid directory{};             // of the data directory that owns the file
  uint64_t bytes = 0;           // of the file, this block included
  int64_t created_seconds = 0;  // wall clock, since 1970
  bool operator==(const DataFileIdentity&) const = default;
};
/// Writes the block into `into` (kBytes long).
void encode(const DataFileIdentity& identity, std::span<std::byte> into);
/// kDataLoss: not an identity block, or its checksum differs. kFailedPrecondition: a newer version.
StatusOr<DataFileIdentity> decode_identity(std::span<const std::byte> bytes);

/// Reads the identity block of a file or device. kNotFound: no such file. kDataLoss,
/// kFailedPrecondition: as decode_identity. Other errors: the file cannot be read.
StatusOr<DataFileIdentity> read_identity(const std::string& path);

/// Ensures that one process uses a data directory. Holds a flock on `LOCK` while it exists.
/// Move-only.
class DirectoryLock {
 public:
  /// Creates the directory if it is missing and gives it an id. kUnavailable: another process uses
  /// it. kDataLoss: its `IDENTITY` file is damaged.
  static StatusOr<DirectoryLock> acquire(const std::string& directory);
  const std::string& directory() const { return directory_; }
  const Uuid& uuid() const { return uuid_; }

 private:
  DirectoryLock(std::string directory, Fd lock)
      : directory_(std::move(directory)), lock_(std::move(lock)) {}
  std::string directory_;
  Fd lock_;
  Uuid uuid_{};
};

/// Records which MiB of a file the loop has written and which one the filler is writing, so that
/// the filler's thread never writes to the same MiB as the loop. Lock-free.
class FillGuard {
 public:
  explicit FillGuard(uint64_t bytes);
  /// Called by the loop before it writes. From now on the filler does not write these bytes. False
  /// if the filler is writing there at this moment: the loop must claim again before it starts the
  /// write.
  bool claim(uint64_t offset, uint64_t bytes);
  /// Called by the filler. True: it may write this MiB and must then call leave(). False: the loop
  /// has claimed the MiB.
  bool enter(uint64_t mib);
  void leave() { current_.store(kNone); }

 private:
  static constexpr uint64_t kNone = ~uint64_t{0};
  std::unique_ptr<std::atomic<uint64_t>[]> claimed_;  // one bit per MiB
  std::atomic<uint64_t> current_{kNone};
};

/// Used by one thread at a time, except zeroed_bytes().
class DataFile {
 public:
  /// Called with bytes written and bytes to write, on the thread that runs open().
  using Progress = std::function<void(uint64_t done, uint64_t total)>;
  using GoOn = std::function<bool()>;
  struct Options {
    std::string path;                      // a file, created when missing, or a block device
    uint64_t bytes = 0;                    // size of a new file or device, a multiple of 4 KiB
    uint16_t device_index = 0;             // of a new file or device
    uint64_t zero_at_creation_max = kGiB;  // larger files are filled in the background
    bool fill = true;                      // false: leave the rest of the file unwritten
    bool format_block_device = false;      // take over a block device that has no identity block
    bool make = true;                      // false: do not create a file or take over a device
    Nanos busy_patience = seconds(5);  // how long to wait for a program that uses the block device
    Progress progress;
  };
  /// Opens the file or device, or creates it. `directory` is the id of the data directory
  /// (DirectoryLock::uuid). An existing file or device keeps its size, whatever `options.bytes`
  /// says. If the creation fails, no file is left behind.
  ///
  /// kInvalidArgument: `options.bytes` is not a multiple of 4 KiB, is 0 for a new file, or more
  /// than 16 TiB of a new device would be used. kResourceExhausted: not enough space. kDataLoss:
  /// the identity block is damaged, or the file is shorter than it says. kFailedPrecondition: the
  /// file belongs to another directory, was written by a newer build, or is a block device that was
  /// not released for use or that something else uses. kNotFound: the file or device would have to
  /// be created, and `options.make` is false.
  static StatusOr<std::unique_ptr<DataFile>> open(const Options& options, const Uuid& directory);
  /// Stops the filler.
  ~DataFile();

  /// Changes the size to `bytes`, a multiple of 4 KiB. Blocks; any one thread may call it. To grow,
  /// it reserves space first and then writes the identity block. To shrink, it does so in the
  /// opposite order. So a crash leaves a file of the old or the new size, and the next open() cuts
  /// off what is too long. On a block device only the used size changes. The filler stops until the
  /// next open(). If at most 1 GiB is new, it is filled with zeroes; if the file system cannot
  /// reserve space, the new part always is.
  ///
  /// `go_on` is called on this thread after each MiB of zeroes and before the new size takes
  /// effect; false cancels the resize. It may be empty. Errors that change nothing:
  /// kResourceExhausted (not enough space), kCancelled (`go_on` returned false). After kDataLoss
  /// the file may have either size, so the caller may not store anything beyond the smaller one.
  Status resize(uint64_t bytes, const GoOn& go_on = nullptr);

  int fd() const { return fd_.get(); }
  const DataFileIdentity& identity() const { return identity_; }
  uint64_t size_bytes() const { return identity_.bytes; }
  /// False if the file system does not support O_DIRECT: reads and writes use the page cache.
  bool direct() const { return direct_; }
  bool block_device() const { return block_device_; }
  /// Null if there is no background filling.
  FillGuard* fill_guard() const { return guard_.get(); }
  /// Position of the filler; size_bytes() when it has finished. Any thread.
  uint64_t zeroed_bytes() const { return zeroed_.load(std::memory_order_relaxed); }

 private:
  DataFile(std::string path, Fd fd, bool direct)
      : path_(std::move(path)), fd_(std::move(fd)), direct_(direct) {}
  static StatusOr<std::unique_ptr<DataFile>> open_existing(const Options& options);
  static StatusOr<std::unique_ptr<DataFile>> create(const Options& options, const Uuid& directory);
  static StatusOr<std::unique_ptr<DataFile>> adopt(const Options& options, const Uuid& directory);
  void start_filler();
  void fill();
  Status lengthen(uint64_t bytes, const GoOn& go_on);

  std::string path_;
  Fd fd_;
  bool direct_ = false;
  bool block_device_ = false;
  DataFileIdentity identity_;
  /// The largest size that a failed write may have left in the identity block.
  uint64_t said_bytes_ = 0;
  std::unique_ptr<FillGuard> guard_;
  std::atomic<uint64_t> zeroed_{0};
  std::atomic<bool> stop_{false};
  std::thread filler_;
};
}  // namespace terrace
