// Stores the objects of one save from the ring. A cold part is put after its hot part, so that it
// goes to the same node and can follow it there. Pool thread.
//
// Two engines compute different bits for the same chunk. So if only one of two parts was stored
// already, the new one does not belong to it, and the pair is replaced.
#pragma once
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "client/pool/copy_queue.h"
#include "client/pool/pool_thread.h"
#include "client/pool/slot_ring.h"

namespace terrace {

/// A chunk of a save.
struct SavedChunk {
  size_t index = 0;  // among the keys of the save
  ChunkKey key;
  std::span<std::byte> slot;  // of the ring
  std::string raw_key;
  uint64_t recompute_us = 0;
  std::shared_ptr<const Retention> retention;
  std::optional<ChunkKey> parent;
  PromptPosition position;
  std::optional<uint64_t> claim_stamp;
  // In a coded namespace:
  std::shared_ptr<const NamespaceInfo> coded;
  KvForm form = KvForm::exact;
  /// 0: the slot has the whole chunk. Otherwise it has the hot part, then so many of the cold one.
  uint64_t cold_bytes = 0;
  /// Of the whole chunk, if the nodes do not know them. The save owns them.
  std::span<const SectionSpec> sections{};
};

class ObjectPuts {
 public:
  /// All outlive the object.
  struct Parts {
    Submitter* submitter;
    PoolThread* thread;
    SlotRing* ring;
    CopyQueue* copies;
  };
  /// Chunks of one namespace and one prompt's home, at most kKeysPerRequestMax / 2.
  struct Group {
    NamespaceId ns{};
    NodeId home = kAnyNode;
    std::vector<SavedChunk*> chunks{};
    /// A chunk's parts come from two writers, so the puts replace them.
    enum class Repair : uint8_t { none, replace, erased } repair = Repair::none;
  };
  /// The deadline of `options` begins now. `result` gets the codes and the bytes. `idle` runs
  /// whenever no request is left, and may destroy this object.
  ObjectPuts(const Parts& parts, const BlockOptions& options, Completion* result,
             std::function<void()> idle);
  /// The chunks outlive this object. Gives their slots back.
  void start(const Group& group);
  /// Ends what is in flight. All later requests fail for this reason.
  void stop(const Status& why);

 private:
  using Submit = std::function<StatusOr<OpId>(const OpOptions&)>;
  void request(const Group& group, const Submit& submit,
               std::function<void(const Completion&)> done);
  StatusOr<OpId> put(const Group& group, bool cold, const OpOptions& given) const;
  void end_request();
  void put_from_host(const Group& group);
  void put_cold(const Group& group);
  void check_whole(const Group& group);
  void check_mixed(const Group& group);
  void look_up(const Group& group, std::function<void(const Completion&)> done);
  void replace(Group group);
  void erase_and_put(Group group);
  void take_status(const Completion& put);
  void end(const SavedChunk& chunk, StatusCode code);

  const Parts parts_;
  const SystemClock clock_;
  const Nanos deadline_;
  const Durability durability_;
  Completion* const result_;
  const std::function<void()> idle_;
  std::vector<OpId> requests_;
  size_t open_ = 0;
  Status stopped_;
};
}  // namespace terrace
