// The views that an engine holds: where their bytes are mapped, and whether they are still valid.
// Thread-safe.
#pragma once
#include <atomic>
#include <map>
#include <memory>
#include <mutex>
#include <span>
#include <vector>

#include "client/memory/device_memory.h"
#include "client/terrace.h"
#include "transport/shm/shm_memory.h"
#include "transport/transport.h"

namespace terrace {

class Views {
 public:
  /// Keeps the memory of a view mapped, and has the values that its validity depends on.
  struct Held {
    ChunkKey key;
    std::vector<std::shared_ptr<const ShmMapping>> mappings;
    std::shared_ptr<const OpenDevice> device;  // null: the sections are in the mappings
    const std::byte* counter = nullptr;        // the view counter, inside the first mapping
    uint64_t valid_counter = 0;                // the view is valid while the counter has this value
    uint64_t remote_id = 0;                    // the node's id of the view
    std::shared_ptr<std::atomic<bool>> session_gone = std::make_shared<std::atomic<bool>>(false);
    PeerId peer{};
    std::vector<SectionSpec> specs;
    std::vector<std::span<const std::byte>> pieces;  // in order; each lies in one section
    std::vector<uint32_t> crcs;
    /// As the engine gets them.
    std::vector<ViewedSection> sections() const;
  };
  ViewId add(Held held);
  /// Whether all bytes that were read from the view before this call were the object's.
  bool valid(ViewId view) const;
  /// Reads the whole view. kDataLoss: a unit's checksum differs; kAborted: revoked; kNotFound:
  /// released; kUnavailable: the accelerator cannot read it.
  Status verify(ViewId view) const;
  /// Invalidates the views of a session that has ended.
  void session_gone(PeerId peer);
  /// Removes the view and returns it, so that the client can tell the node. Null: not held.
  std::shared_ptr<const Held> release(ViewId view);

  // As in Client. The ids ascend.
  std::vector<ViewMemory> memory() const;
  uint64_t memory_version() const;

 private:
  /// The ids of the mappings that contain views. One expires when the transport and the last view
  /// have released it; an engine's ViewMemory::held does not prevent that.
  using MappingIds = std::map<std::weak_ptr<const ShmMapping>, uint64_t, std::owner_less<>>;
  void record_memory(const Held& held);  // under mutex_
  void remove_unmapped() const;          // under mutex_
  std::shared_ptr<const Held> find(ViewId view) const;
  static bool valid(const Held& held);
  static StatusOr<std::span<const std::byte>> in_host_memory(const Held& held,
                                                             std::span<const std::byte> part,
                                                             std::span<std::byte> buffer);
  static Status check_units(const Held& held);

  mutable std::mutex mutex_;
  std::map<uint64_t, std::shared_ptr<const Held>> held_;  // guarded by mutex_
  uint64_t next_ = 1;                                     // guarded by mutex_
  uint64_t next_memory_ = 1;                              // guarded by mutex_
  mutable uint64_t mappings_ended_ = 0;                   // guarded by mutex_
  mutable MappingIds mapped_;                             // guarded by mutex_
  mutable uint64_t memory_version_ = 1;                   // guarded by mutex_
};
}  // namespace terrace
