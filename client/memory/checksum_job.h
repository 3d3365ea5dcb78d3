// Checksums of bytes in the engine's memory. The loop says which bytes, and any thread computes
// them. For one thread at a time.
#pragma once
#include <cstddef>
#include <cstdint>
#include <functional>
#include <span>
#include <vector>

#include "client/memory/regions.h"

namespace terrace {

class ChecksumJob {
 public:
  /// Adds one checksum: the CRC32C of the logical bytes `range`, continued from `seed`. The map
  /// must cover the range. The regions must stay in use until compute() has returned.
  void add(const FragmentMap& map, ByteRange range, const RegionUses& memory, uint32_t seed);
  /// Reads the bytes. Call it once, and only if device() is null.
  void compute();

  /// Not null: the bytes are in the memory of this device.
  ChecksumDevice* device() const { return device_; }
  struct Piece {
    std::span<const std::byte> bytes;
    size_t crc = 0;  // index in crcs()
  };
  std::span<const Piece> pieces() const { return pieces_; }
  /// In place of compute(), for each piece in order: `crc` is the CRC32C of its bytes.
  void join(const Piece& piece, uint32_t crc);

  /// After compute(): the checksums, in the order of add().
  std::span<const uint32_t> crcs() const { return crcs_; }
  /// The bytes that compute() reads.
  uint64_t bytes() const { return bytes_; }

 private:
  std::vector<RemoteSpan> spans_;  // scratch of add()
  std::vector<Piece> pieces_;
  std::vector<uint32_t> crcs_;
  uint64_t bytes_ = 0;
  ChecksumDevice* device_ = nullptr;
};

/// Computes checksums of memory that no CPU can read.
class ChecksumDevice {
 public:
  using Done = std::function<void(const Status&)>;
  /// Loop thread. `job` stays until `done` runs, later and on the loop.
  virtual void compute(ChecksumJob* job, Done done) = 0;

 protected:
  ~ChecksumDevice() = default;
};
}  // namespace terrace
