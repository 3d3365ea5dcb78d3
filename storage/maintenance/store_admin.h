// The functions of a store for administrators: retention, moves and removals of objects, the size
// and the state of tiers, and explanations of where an object is. Clients use
// storage/chunk_store.h.
//
// Everything runs on the store's loop. Passes are owned by shared pointers; the store holds one
// until the pass has ended. `then` runs once, on a later turn.
#pragma once
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <vector>

#include "storage/catalog/store_parts.h"
#include "storage/maintenance/dram_resizer.h"
#include "storage/maintenance/explanation.h"
#include "storage/maintenance/nvme_resizer.h"
#include "storage/maintenance/scrubber.h"
#include "storage/nvme/nvme_device.h"
#include "storage/shared/shared_verifier.h"
#include "storage/types/admin_jobs.h"
#include "storage/types/clear_scan.h"

namespace terrace {

class StoreAdmin {
 public:
  using Then = std::function<void(Status)>;
  explicit StoreAdmin(StoreParts& store)
      : store_(store),
        dram_resizer_(store),
        nvme_resizer_(store),
        scrubber_(store),
        shared_(store) {}
  /// Ends all passes, and starts no new ones.
  void stop();
  /// As stop(), except for the pass over the shared tier, which needs further calls to end.
  void stop_local_passes();
  bool idle() const { return scrubber_.idle() && nvme_resizer_.idle(); }

  // Objects (object_admin.cc).

  /// Pins or unpins an object. A pinned object is not evicted from this node, but it may be moved
  /// from DRAM to NVMe. If the node has an NVMe tier, a pinned object and its pin are stored there,
  /// so that they survive a restart. kNotFound: the object is not on this node. kResourceExhausted:
  /// more than `quota` bytes would be pinned in the namespace.
  void set_pin(NamespaceId ns, const ChunkKey& key, bool pin, uint64_t quota, Then then);
  uint64_t pinned_bytes(NamespaceId ns) const;
  /// Copies the object to a tier. DRAM: copies in slower tiers stay. NVMe and shared: copies in
  /// faster tiers are then removed.
  ///
  /// kNotFound. kFailedPrecondition: the copy was made, but the faster copies are in use, or the
  /// object is pinned to this node. kResourceExhausted: no space. kUnavailable: there is no such
  /// tier, or it does not answer. Other errors: those of the tier.
  void move(NamespaceId ns, const ChunkKey& key, Tier to, Then then);
  /// Removes the copy in `tier`; nullopt: all copies. kNotFound: there is none.
  /// kFailedPrecondition: the object is pinned, or it is in use and has another local copy.
  void clear(NamespaceId ns, const ChunkKey& key, std::optional<Tier> tier, Then then);
  /// Runs a bounded step of clearing a whole namespace. True when it has ended.
  bool clear_step(ClearScan* scan);
  /// Explains where the object is and why, or when and why it was removed (explain.cc). O(1).
  Explanation explain(NamespaceId ns, const ChunkKey& key) const;

  // Tiers.

  /// "ok", or in a few words what is wrong with the tier. The log has the details.
  const char* health(Tier tier) const;
  /// Starts to read and verify all objects in DRAM, on NVMe, or in the shared tier; in the latter
  /// also those of other nodes. Damaged copies are quarantined. kResourceExhausted: another pass
  /// runs. kUnavailable: there is no such tier, it does not answer, or the store is closing.
  Status verify(std::shared_ptr<VerifyPass> pass);
  /// As DramResizer::run, NvmeResizer::run or HbmTier::resize. For the shared tier it sets the
  /// limit for the data of all nodes together, from the next sweep until this node ends.
  /// kInvalidArgument: the limit is below 1 MiB. kUnavailable: there is no such tier.
  Status resize(std::shared_ptr<ResizePass> pass);
  /// `listener` is called when a resize has ended, also if it failed. There is one listener;
  /// nullptr removes it.
  void on_resized(std::function<void(const ResizePass&)> listener) {
    on_resized_ = std::move(listener);
  }
  /// Runs a bounded step of writing objects that only DRAM has to NVMe. True when it has ended.
  bool drain_step(DrainPass* pass);
  /// As SharedWriteBack::drain(). kFailedPrecondition: the node has no shared tier.
  Status publish(std::shared_ptr<PublishPass> pass);

  // The devices of the NVMe tier, by device index.

  std::vector<DeviceStatus> devices() const;
  /// The device gets no new objects from now on. Its objects stay and can be read. A restart ends
  /// this state. kNotFound: no such device, or no NVMe tier. kUnavailable: the device is missing.
  Status drain_device(uint16_t device);
  Status undrain_device(uint16_t device);
  /// Runs a bounded step of moving the objects of a device to the others. True when it has ended.
  bool empty_step(EmptyPass* pass);
  /// As Trimmer::run. kUnavailable also if the store is closing or has no NVMe tier.
  Status trim(std::shared_ptr<TrimPass> pass);

 private:
  void move_local(uint32_t id, Tier to, Then then);
  void leave_faster_tiers(uint32_t id, Tier to, const Then& then);
  void clear_copy(uint32_t id, Tier tier, Then then);
  void clear_nvme_copy(uint32_t id, Then then);
  void clear_one(ClearScan* scan, const ChunkKey& key, uint64_t bytes);
  bool clear_listed(ClearScan* scan, uint32_t started);
  void refuse(Then then, Status why);
  void explain_local(uint32_t id, Explanation* out) const;
  void resized(const ResizePass& pass);
  Status resize_shared(ResizePass* pass);

  StoreParts& store_;
  DramResizer dram_resizer_;
  NvmeResizer nvme_resizer_;
  Scrubber scrubber_;  // for verify(); the store has another one for periodic passes
  SharedVerifier shared_;
  std::function<void(const ResizePass&)> on_resized_;
};
}  // namespace terrace
