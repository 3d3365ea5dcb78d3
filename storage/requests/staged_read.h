// A read of a header or of units from HBM or NVMe. The bytes arrive in a staging buffer, or in the
// arena for a promotion or a view. Thread-confined.
#pragma once
#include <sys/uio.h>

#include <functional>
#include <memory>
#include <span>
#include <vector>

#include "storage/catalog/store_parts.h"
#include "storage/format/unit_crcs.h"
#include "storage/nvme/staging.h"

namespace terrace {

struct StagedRead {
  explicit StagedRead(StoreParts& its_store) : store(its_store) {}
  StoreParts& store;
  Op* op = nullptr;
  uint32_t id = 0;                      // pinned until the read has ended
  uint64_t owner = 0;                   // of the staging buffer
  uint64_t offset = 0;                  // in the stored object
  uint64_t bytes = 0;                   // a multiple of 4 KiB
  std::shared_ptr<ArenaSpace> arena;    // null: the bytes arrive in a staging buffer
  uint64_t arena_begin = 0;             // the offset in the object of its first byte
  std::shared_ptr<StagingLease> lease;  // set before start(): it has space for the bytes
  std::span<std::byte> buffer;          // of the lease, at least `bytes`
  std::vector<iovec> memory;            // where the bytes arrive
  Tier from = Tier::nvme;
  Extent copy;  // for NVMe: first extent of the copy that is read
  /// For a read of units: the caller names them, and says where they begin in the bytes that are
  /// read and how long they are. The read adds their memory and checksums before `arrived`.
  UnitCrcs units;
  uint64_t units_skip = 0;
  uint64_t units_bytes = 0;
  /// Verifies and uses the bytes. Its result is the result of the read.
  std::function<Status(StagedRead&)> arrived;
  /// Gets the result before `op` does. May be empty.
  std::function<void(const Status&)> ended;
};

/// Takes a staging buffer if the read has neither one nor arena space, or waits for it. Then reads
/// from HBM if it has the bytes, else from NVMe. `op` completes on a later turn. Refused:
/// kResourceExhausted (too many reads wait).
Status start(const std::shared_ptr<StagedRead>& read);
/// Quarantines the damaged copy that was read, unless another copy has replaced it meanwhile.
void condemn(const StagedRead& read);
}  // namespace terrace
