// Saves blocks of the engine's pool: the device gathers them into the ring, and the client stores
// them from there. So a slow node holds the engine's blocks only in a save in parts. In between, a
// thread of its own turns the chunks of coded namespaces into their parts.
#pragma once
#include <map>
#include <memory>
#include <optional>
#include <vector>

#include "client/pool/block_map.h"
#include "client/pool/block_operations.h"
#include "client/pool/copy_queue.h"
#include "client/pool/object_puts.h"
#include "client/pool/run_batches.h"

namespace terrace {

class BlockSaver {
 public:
  /// All outlive the saver.
  struct Parts {
    Submitter* submitter;
    BlockOperations* operations;
    const Measurements* measurements;
    ClientCounters* counters;
    PoolThread* thread;
    PoolThread* encoder;
    SlotRing* ring;
    CopyQueue* gathers;
  };
  explicit BlockSaver(const Parts& parts) : parts_(parts) {}

  /// As Client::save_blocks(), with a deadline above 0. Any thread.
  StatusOr<OpId> submit(const BlockTransfer& transfer);
  /// Pool thread. Ignores other operations.
  void cancel(OpId op);
  /// Pool thread. Continues the saves that wait for room in the ring.
  void resume();

 private:
  struct Batch {
    NamespaceId ns{};
    NodeId home = kAnyNode;
    BlockMap blocks;
    bool encodes = false;
    bool mirrored = false;   // its slots are in the ring's mirror, as far as that goes
    bool is_remote = false;  // as Submitter::is_remote() of its home
    std::vector<float> scores{};
    uint32_t score_heads = 1, score_tokens = 1;
    std::vector<SavedChunk> chunks{};
    size_t first = 0, end = 0;  // the chunks that are in the ring
  };
  struct Save {
    BlockOptions options;
    Nanos submitted{0};
    std::vector<Batch> batches;
    KeysOfChunks keys;
    size_t in_ring = 0, waiting = 0;     // chunks
    std::optional<ObjectPuts> puts;      // from the end of a gather
    std::optional<Nanos> waiting_since;  // for room
    Status stopped;
    Completion result;
  };
  StatusOr<Batch> checked(const BlockBatch& batch, size_t first_key) const;
  std::vector<CopyPiece> take_slots(Save* save) const;
  void gathered(Save* save, const Status& status);
  void encode(Batch* batch);
  void put(Save* save);
  void end_part(Save* save);
  void next_part(Save* save);
  bool waits_for_room(Save* save);

  const Parts parts_;
  const SystemClock clock_;
  std::map<OpId, std::shared_ptr<Save>> saves_;  // pool thread
  std::vector<Save*> between_parts_;             // pool thread
  std::vector<std::byte> encoded_;               // encoder thread
};
}  // namespace terrace
