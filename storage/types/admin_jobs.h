// Jobs that administrators start on a tier, and their progress. Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/chunk_key.h"
#include "base/status.h"

namespace terrace {

/// Reads every byte of a tier and checks it. Owned by shared pointers; the store holds one until
/// the pass has ended.
struct VerifyPass {
  Tier tier = Tier::nvme;
  uint32_t mib_per_s = 64;  // at most
  bool cancelled = false;   // set by the administrator
  uint64_t expected = 0;    // objects at the start; for the shared tier, those that this node knew
  uint64_t objects = 0;     // checked so far
  uint64_t bytes = 0;
  uint64_t bad = 0;  // objects that were damaged, and are quarantined
  /// Not in `objects`: objects that cannot be read now. In the shared tier also files that are not
  /// Terrace's, and objects of a newer format.
  uint64_t skipped = 0;
  /// Valid once `over`: why some objects were not checked, or some damage not quarantined.
  Status result;
  bool over = false;
};

/// Applies an action to objects of the index, a few at a time.
struct IndexPass : std::enable_shared_from_this<IndexPass> {
  uint64_t done = 0;
  /// Objects that are in use, for which there is no space, or whose medium failed. Objects that
  /// were removed meanwhile do not count.
  uint64_t failed = 0;
  uint32_t next = 0;  // index id at which the next step begins
  uint32_t running = 0;
};

/// Publishes the objects that the shared tier lacks.
struct PublishPass {
  bool cancelled = false;  // set by the administrator; the node goes on publishing
  uint64_t objects = 0;    // published so far
  // These two are valid once `over`.
  uint64_t lacking = 0;  // objects of the node that the tier does not have
  Status result;         // why the pass has ended early
  bool over = false;
};

/// Writes objects that only DRAM has to NVMe.
struct DrainPass : IndexPass {
  static constexpr uint32_t kRunningMax = 32;
};

/// Moves the objects of an NVMe device to the other devices through DRAM. The device gets no new
/// objects.
struct EmptyPass : IndexPass {
  static constexpr uint32_t kRunningMax = 4;
  uint16_t device_index = 0;
};

/// Changes the size of a tier while the node runs. Owned as VerifyPass is.
struct ResizePass {
  Tier tier = Tier::dram;
  uint16_t device_index = 0;  // for NVMe: which device
  uint64_t target = 0;        // bytes; rounded at the start to a size that the tier can have
  bool cancelled = false;     // the tier keeps the size that it has then
  uint64_t bytes = 0;         // current size of the tier
  uint64_t to_leave = 0;      // bytes of objects in the space that is to be removed
  Status result;              // why the tier does not have the requested size
  bool over = false;
  std::function<void(const ResizePass&)> ended;  // set by the store; called at the end

  /// Called by the tier: the resize has ended, and the tier has `now` bytes.
  void end(uint64_t now, const Status& why) {
    bytes = now;
    to_leave = 0;
    result = why;
    over = true;
    if (ended) ended(*this);
  }
};

/// Tells the NVMe devices which of their space is free (TRIM). Owned as VerifyPass is.
struct TrimPass {
  struct OfDevice {
    uint16_t device_index = 0;
    std::string path;
    uint64_t bytes = 0;  // trimmed in this pass
    /// Why free space was left untrimmed. OK: all of it that was used since its last trim is
    /// trimmed.
    Status result;
  };
  std::optional<uint16_t> device_index;  // nullopt: all devices
  bool cancelled = false;                // set by the administrator
  std::vector<OfDevice> devices;         // set at the start
  bool over = false;
};
}  // namespace terrace
