// Leases in the shared tier: they give one of all nodes the right to do something for a limited
// time. Blocking, so call these functions on a thread of storage/shared/medium/shared_calls.h.
// Format: docs/reference/formats.md, section 5.
//
// A lease is an object whose name ends in its fencing token. A node takes over a lease by creating
// the next token, which succeeds for only one node. No clocks of different machines are compared: a
// node finds a lease expired if it saw no change of it for its whole time, by its own clock. Tokens
// are advisory: a holder that is late may still act, and that must be harmless.
#pragma once
#include <cstdint>
#include <functional>
#include <string>

#include "base/clock.h"
#include "storage/shared/medium/shared_medium.h"

namespace terrace {

struct SharedLease {
  std::string name;    // letters, digits, '-'
  uint64_t token = 0;  // higher than that of every earlier holder
};

/// What a node saw of a lease that another one has. Keep it between the attempts to claim the
/// lease: only a node that looks again can find out that the holder does not renew it.
struct LeaseSight {
  uint64_t token = 0;   // 0: none seen
  int64_t changed = 0;  // as SharedMedium::Facts::changed
  Nanos since{0};       // when this was first seen, by the own clock
};

/// Takes the lease if it is free, or if its holder did not renew it in time; that holder has then
/// lost it. `ttl`: how long the new lease is valid without renewal. Updates `seen`. kAborted:
/// another node has the lease, or was faster. Other errors: those of the medium.
StatusOr<SharedLease> claim_lease(SharedMedium* medium, const std::string& name, Nanos ttl,
                                  const Clock& clock, LeaseSight* seen);
/// Extends the lease until `ttl` after the start of this call. Do not call it after the lease has
/// expired by the holder's own clock; claim it again instead. kAborted: another node has it.
Status renew_lease(SharedMedium* medium, const SharedLease& lease);
/// Ends the lease, so that others can claim it at once. Does nothing if the lease is lost.
void release_lease(SharedMedium* medium, const SharedLease& lease);
/// Removes the files of leases that were not renewed for `age`, in one of the kSharedFolders
/// folders. Their tokens then start at 1 again. Calls `go_on` before each file, and ends if it
/// returns false. Returns the number of removed files.
StatusOr<uint64_t> forget_leases(SharedMedium* medium, uint32_t folder, Nanos age,
                                 const std::function<bool()>& go_on);
}  // namespace terrace
