// A node's store in this process, with its index on the disk, for millions of objects. Its device
// drops what is written, because ten million objects would take 80 GB. Blocking; single-threaded.
#pragma once
#include <cstdint>
#include <memory>
#include <string>

#include "base/loop/loop.h"
#include "base/system/prng.h"

namespace terrace {

class FilledStore {
 public:
  /// Opens an empty store with room for `objects`. `loop` outlives it, and runs only inside its
  /// calls. Errors as ChunkStore::open().
  static StatusOr<std::unique_ptr<FilledStore>> open(Loop* loop, uint32_t objects,
                                                     const std::string& directory);
  virtual ~FilledStore() = default;
  /// Puts the objects with durability nvme. Returns the first error. `talk`: show progress.
  virtual Status fill(bool talk) = 0;
  /// The time for one key of a batch, with the calls of a node's lookup. The keys are random, so
  /// that CPU caches do not help. kFailedPrecondition: an object is missing.
  virtual StatusOr<double> lookup_ns(uint32_t batch, Nanos duration, Prng* prng) = 0;
};
}  // namespace terrace
