// Handles for reading: the open object, and the bytes of one read.
#pragma once
#include <sys/uio.h>

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "base/chunk_key.h"
#include "storage/format/object_format.h"
#include "storage/requests/kept_objects.h"

namespace terrace {

class ArenaSpace;
class ObjectReads;
class ReadPromotion;
class StagingLease;
struct ReaderGroup;

/// The verified bytes of one read. They stay at their address until release() or destruction.
/// Move-only.
class ReadBuffer {
 public:
  std::span<const iovec> pieces() const { return pieces_; }  // the requested units, in order
  Tier tier() const { return tier_; }
  /// Whether this read has just checked the bytes. Those of a DRAM copy were checked long ago.
  bool just_verified() const { return just_verified_; }
  void release() {
    just_verified_ = false;
    pieces_.clear();
    lease_.reset();
    arena_.reset();
  }

 private:
  friend class ObjectReads;
  std::vector<iovec> pieces_;
  Tier tier_ = Tier::dram;
  bool just_verified_ = false;
  // Owners of the bytes. Both are null for resident bytes, which the reader's pin protects.
  std::shared_ptr<StagingLease> lease_;
  std::shared_ptr<ArenaSpace> arena_;  // of a DRAM copy that is being made
};

/// An object that is open for reading, and pinned until the reader is destroyed. The caller owns
/// the reader, keeps it at one address, and must not destroy it while a read is in progress.
class ChunkReader {
 public:
  ChunkReader();
  ChunkReader(const ChunkReader&) = delete;
  ChunkReader& operator=(const ChunkReader&) = delete;
  ~ChunkReader();
  /// Unpins the object. The reader is then as new, except that it cannot be opened again.
  void close();
  /// Call it before opening. The store then reads no more than the header from a device, and
  /// prepares no promotion.
  void want_header_only() { header_only_ = true; }
  /// Call it before opening. If only NVMe has the object, the store then refuses to open it with
  /// kFailedPrecondition. `from_nvme`: it makes a transient copy instead (transient_copies.h).
  void want_view(bool from_nvme) {
    header_only_ = for_view_ = true;
    wants_transient_ = from_nvme;
  }
  /// As want_view(false), but the store also refuses an object that only the shared tier has.
  void want_device_view() {
    want_view(false);
    for_device_ = true;
  }
  /// Logical bytes of the object.
  struct Range {
    uint64_t offset = 0, bytes = 0;
  };
  /// Instead of want_view(true): the transient copy needs only the units of this range.
  void want_view_of(Range range) {
    want_view(true);
    wanted_range_ = range;
  }
  /// The whole units that the transient copy has. 0 bytes: the reader has all of the object.
  Range range() const { return range_; }
  /// Call it before opening, if the reader may need only a part of the object's logical bytes.
  /// Readers of different parts are no reason for a promotion.
  void want_bytes(uint64_t bytes) { bytes_wanted_ = bytes; }
  const ObjectHeader& header() const { return *header_; }
  const ObjectLayout& layout() const { return *layout_; }
  Tier tier() const { return tier_; }
  /// While it is being opened: the object comes from the shared tier, which queues its loads.
  bool waits_for_shared_tier() const { return waits_ != 0; }
  /// The object is small, so opening it has read all of it from the device.
  bool read_whole() const { return kept_.lease() != nullptr; }

 private:
  friend class ObjectReads;
  friend class Prefetcher;
  /// Null: reads use staging buffers.
  ReadPromotion* promotion() const;

  std::optional<ObjectHeader> header_;
  std::optional<ObjectLayout> layout_;
  Tier tier_ = Tier::dram;
  bool header_only_ = false;
  bool for_view_ = false;
  bool for_device_ = false;
  bool wants_transient_ = false;
  std::shared_ptr<const ArenaSpace> transient_;
  Range wanted_range_, range_;
  uint64_t range_skip_ = 0;  // bytes of `transient_` before `range_`
  bool prefetches_ = false;
  uint64_t bytes_wanted_ = ~uint64_t{0};
  uint64_t waits_ = 0;            // number of its wait for the shared tier; 0: none
  ObjectReads* reads_ = nullptr;  // null: not open, and the members below are unset
  uint32_t id_ = 0;               // pinned
  uint64_t owner_ = 0;            // of its staging buffers
  KeptObject kept_;               // all of its bytes, unless they were too many
  uint64_t bytes_staged_ = 0;
  bool counted_ = false;          // its reads counted as a hit for promotion
  ReaderGroup* group_ = nullptr;  // null: it was opened in DRAM, or for the header only
};
}  // namespace terrace
