// The second stage of a load: makes bytes of objects readable for the device, as views of a node's
// memory or in the ring. A part keeps them until the device has read them. Pool thread.
#pragma once
#include "client/pool/load_part.h"
#include "client/pool/slot_ring.h"
#include "client/pool/view_mappings.h"

namespace terrace {

/// The room in the ring that a chunk needs at this step.
uint64_t ring_bytes_of(const ChunkRead& read, LoadStep step);

class Acquirer {
 public:
  /// All outlive the acquirer.
  Acquirer(Submitter* submitter, const Views* views, EngineDevice* device, SlotRing* ring)
      : submitter_(submitter),
        views_(views),
        ring_(ring),
        reads_dram_(device->reads_views()),
        reads_hbm_(device->reads_hbm_views()),
        mappings_(views, device, submitter->fallbacks()) {}

  /// Whether a new load should ask the nodes of this host for views. Any thread.
  bool tries_views() const { return reads_dram_ || (reads_hbm_ && !hbm_is_paused()); }
  /// Whether a part that needs so many bytes of the ring may begin now.
  bool has_room(LoadStep step, uint64_t ring_bytes) const;
  /// After has_room(). Each part that begins must be released.
  void begin(LoadPart* part, uint64_t ring_bytes);
  /// `arrived`: as FetchOptions::bytes_arrived.
  StatusOr<OpId> request(LoadPart* part, const OpOptions& given,
                         std::atomic<uint64_t>* arrived) const;
  /// True if the answer says that a node does not reach the ring's mirror. The part then has the
  /// host's ring, and needs a new request().
  bool leave_mirror(LoadPart* part, const Completion& answer) const;
  /// Takes LoadPart::answer. The code of an object is then kOk only if the device can read it.
  void answered(LoadPart* part);
  /// Call it after the device has read the chunk. Nullopt: the chunk's code is final.
  std::optional<LoadStep> next_source(const LoadPart& part, const ChunkRead& read) const;
  void release(const LoadPart& part);

 private:
  void check_views(LoadPart* part);
  bool hbm_is_paused() const { return clock_.now() < hbm_again_.load(); }

  Submitter* const submitter_;
  const Views* const views_;
  SlotRing* const ring_;
  const bool reads_dram_, reads_hbm_;
  const SystemClock clock_;
  ViewMappings mappings_;
  size_t view_parts_ = 0, ring_parts_ = 0;
  size_t nvme_parts_ = 0;               // of view_parts_
  uint64_t viewed_ = 0, released_ = 0;  // chunks
  bool view_quota_full_ = false;
  bool nvme_room_taken_ = false;  // in the DRAM of a node
  /// The HBM tier had nothing, so it is not asked before this time.
  std::atomic<Nanos> hbm_again_{Nanos(0)};
};
}  // namespace terrace
