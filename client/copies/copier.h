// Copies objects from one node to another, through a buffer of the client. The client verifies the
// bytes that it reads, and the second node those that it stores.
#pragma once
#include <cstdint>
#include <memory>
#include <vector>

#include "client/routing/copy_job.h"
#include "client/terrace.h"

namespace terrace {

class Submitter;  // client/submit/submitter.h

/// An object that `from` has lost meanwhile, or that only the shared tier has, counts nowhere.
struct CopyResult {
  uint64_t copied = 0;   // objects
  uint64_t present = 0;  // that `to` had already
  uint64_t failed = 0;
  uint64_t bytes = 0;
  Status status;                        // the first failure
  std::vector<ChunkKey> failed_keys{};  // of Copier::copy()
  uint64_t left = 0;  // by hand_over(), because a full target holds only more valuable ones
  NodeId failed_node = kAnyNode;  // its failure ended the job early
};

/// Thread-confined, except for cancel().
class Copier {
 public:
  /// `submitter` outlives the copier. The engine sees no completions of the copier's operations.
  /// An object that is larger than the buffer fails, unless the buffer `grows`. Errors: those of
  /// Client::register_memory().
  static StatusOr<std::unique_ptr<Copier>> create(Submitter* submitter, uint64_t buffer_bytes,
                                                  bool grows = false);
  virtual ~Copier() = default;
  /// Blocks. A copy keeps the object's sections, raw key, worth, TTL, tags and parent.
  virtual CopyResult copy(const CopyJob& job) = 0;
  /// Ends the running job early, and all later ones at once. Thread-safe.
  virtual void cancel() = 0;
};
}  // namespace terrace
