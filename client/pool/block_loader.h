// Loads blocks into the engine's pool. It decides which part of which load goes next, and takes
// each part through three stages: resolve.h, acquire.h and place.h.
#pragma once
#include <functional>
#include <list>
#include <memory>
#include <set>
#include <vector>

#include "client/plan/ring_shares.h"
#include "client/pool/acquire.h"
#include "client/pool/block_operations.h"
#include "client/pool/copy_queue.h"
#include "client/pool/load_progress.h"
#include "client/pool/place.h"
#include "client/pool/pool_thread.h"
#include "client/pool/resolve.h"
#include "client/pool/run_batches.h"

namespace terrace {

class BlockLoader {
 public:
  /// All outlive the loader.
  struct Parts {
    Submitter* submitter;
    BlockOperations* operations;
    const Views* views;
    Measurements* measurements;
    ClientCounters* counters;
    EngineDevice* device;
    PoolThread* thread;
    SlotRing* ring;
    CopyQueue* scatters;
    /// Waits for the engine's work. On the stream of the scatters, each new load would make all
    /// others wait for the end of the engine's step.
    CopyQueue* gate;
  };
  explicit BlockLoader(const Parts& parts)
      : parts_(parts),
        acquirer_(parts.submitter, parts.views, parts.device, parts.ring),
        shares_(parts.ring->bytes()) {}

  /// As Client::load_blocks(), with a deadline above 0. Any thread.
  StatusOr<OpId> submit(const BlockTransfer& transfer);
  /// Pool thread. Ignores other operations.
  void cancel(OpId op);

 private:
  /// Where bytes come from: their node, and their slowest tier once that is known.
  struct Source {
    uint32_t node = 0;
    std::optional<Tier> tier{};
  };
  struct Load {
    OpId op{};
    BlockOptions options;
    LoadProgress progress;
    std::vector<LoadBatch> batches;
    KeysOfChunks keys;
    Nanos submitted{0};
    Nanos time_left{0};                                      // of the deadline, at `waiting_since`
    std::vector<Resolver> resolvers{};                       // by batch
    std::optional<Nanos> waiting_since{};                    // for a node or for room
    std::multiset<OpId> asking{};                            // its requests in flight
    uint64_t bytes_fetching = 0;                             // of their slots
    std::array<uint64_t, kLoadSteps> room_wanted{};          // by a part that did not fit the ring
    std::set<std::pair<size_t, uint32_t>> viewed_in_vain{};  // pass and chunk
    size_t parts = 0;
    bool gate_open = false;
    Nanos opened{0};                               // the gate
    std::vector<std::function<void()>> at_gate{};  // launches that wait for the engine's work
    Status stopped{};                              // why no more parts begin
    std::weak_ptr<const Load> ahead{};             // BlockOptions::behind, until this load begins
    TierBytes viewed_before{};                     // `viewed_` when the gate opened
    Source source{};                               // of its last part

    Nanos left(Nanos now) const { return time_left - (now - waiting_since.value_or(now)); }
  };
  struct Part : LoadPart {
    Load* load = nullptr;
    Resolver* resolver = nullptr;
    bool metered = false;  // its fetch advances the load's meter
    Nanos began{0};
    TierBytes viewed_before{};  // `viewed_` then
    OpId request{};
    Placement placement{};
    std::optional<RingShares::Grant> grant{};
  };
  using PartPointer = std::shared_ptr<Part>;

  StatusOr<LoadBatch> checked(const BlockBatch& batch) const;
  void open_gate(Load* load, const Status& status);
  void stop(Load* load, const Status& why);
  void advance();
  void take_turns(bool by_layer);
  void serve_urgent_loads(Nanos now);
  void count_wait(Load* load, Nanos now);
  void report(Load* load);
  static bool needs_nodes(const Load& load);
  bool begin_part(Load* load);
  bool begin_part(Load* load, LoadStep step);
  void ask(const PartPointer& part);
  void answered(const PartPointer& part, Completion answer);
  void place(const PartPointer& part);
  void copy(const PartPointer& part, std::span<const CopyPiece> pieces, std::function<void()> then);
  void decode(const PartPointer& part);
  void end_part(Part* part, const Status& placed);
  std::optional<LoadStep> next_step(Part* part, size_t index) const;
  Source source_of(const Part& part) const;
  void extend_deadlines(const Part& part, uint64_t bytes);
  void count_viewed(const Part& part, const TierBytes& bytes);

  const Parts parts_;
  const SystemClock clock_;
  // Pool thread.
  Acquirer acquirer_;
  RingShares shares_;
  Nanos wakes_at_ = Nanos::max();
  std::list<std::shared_ptr<Load>> loads_;  // the next to get a part is first
  Nanos decoded_at_{0};                     // the end of the last launch that decoded
  TierBytes viewed_{};                      // that the device has read from views so far
};
}  // namespace terrace
