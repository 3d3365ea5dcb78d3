// The handle with which a caller holds the right to compute a chunk.
#pragma once
#include <cstdint>

#include "base/chunk_key.h"

namespace terrace {

class SingleFlight;

/// The right to compute one chunk. Of all callers on all nodes, one has it at a time. The
/// destructor releases it for the next caller. Move-only. Must not outlive the store.
class HeldRight {
 public:
  HeldRight() = default;
  HeldRight(HeldRight&& other) noexcept;
  HeldRight& operator=(HeldRight&& other) noexcept;
  ~HeldRight();
  explicit operator bool() const { return from_ != nullptr; }
  /// The fencing token: higher than those of all earlier holders.
  uint64_t token() const { return token_; }

 private:
  friend class SingleFlight;
  SingleFlight* from_ = nullptr;
  NamespaceId ns_{};
  ChunkKey key_;
  uint64_t token_ = 0;
};
}  // namespace terrace
