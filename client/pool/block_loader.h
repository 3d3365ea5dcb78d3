// Loads blocks into the engine's pool: decides which part of which load goes next, asks the nodes
// for it, and lets the device scatter it. A part keeps its views or its slots of the ring until the
// device has read them.
#pragma once
#include <functional>
#include <list>
#include <memory>
#include <set>
#include <vector>

#include "client/pool/copy_queue.h"
#include "client/pool/load_progress.h"
#include "client/pool/pool_thread.h"
#include "client/pool/slot_ring.h"
#include "client/pool/view_mappings.h"

namespace terrace {

class BlockLoader {
 public:
  /// All outlive the loader.
  struct Parts {
    Client* client;
    PoolContext* context;
    EngineDevice* device;
    PoolThread* thread;
    SlotRing* ring;
    CopyQueue* scatters;
    /// Waits for the engine's work. On the stream of the scatters, each new load would make all
    /// others wait for the end of the engine's step.
    CopyQueue* gate;
  };
  explicit BlockLoader(const Parts& parts) : parts_(parts), mappings_(parts.client, parts.device) {}

  /// As Client::load_blocks(), with a deadline above 0. Any thread.
  StatusOr<OpId> submit(std::span<const BlockBatch> batches, const BlockOptions& options);
  /// Pool thread. Ignores other operations.
  void cancel(OpId op);

 private:
  struct Load {
    OpId op{};
    uint64_t user_tag = 0;
    bool by_layer = false;
    LoadProgress progress;
    Nanos submitted{0};
    Nanos time_left{0};  // of the deadline, at `asking_since`
    Nanos asking_since{0};
    std::multiset<OpId> asking{};  // its requests in flight
    uint64_t bytes_fetching = 0;   // of their slots
    size_t parts = 0;
    bool gate_open = false;
    Nanos opened{0};                               // the gate
    std::vector<std::function<void()>> at_gate{};  // launches that wait for the engine's work
    Status stopped{};                              // why no more parts begin
    LoadMeter* meter = nullptr;
  };
  struct Part {
    Load* load = nullptr;
    LoadPart work;
    Nanos began{0};
    OpId request{};
    std::span<std::byte> slot{};  // of the ring, for all objects
    Completion answer{};
    std::vector<DecodeJob> jobs{};  // of LoadSource::parts
    uint64_t views_released = 0;    // by the loader, when the part began
    bool waits_for_quota = false;   // of views: what the node refused fits once others are released
    std::span<std::byte> slot_of(size_t index) const {
      return slot.subspan(index * work.bytes_each(), work.bytes_each());
    }
    /// The tier that had most of its bytes.
    Tier tier() const;
  };
  using PartPointer = std::shared_ptr<Part>;

  void open_gate(Load* load, const Status& status);
  void stop(Load* load, const Status& why);
  void advance();
  bool begin_part(Load* load);
  bool begin_views(Load* load, LoadSource source);
  bool begin_fetch(Load* load, LoadSource source);
  StatusOr<OpId> fetch(const Part& part, const OpOptions& given) const;
  void ask(const PartPointer& part, const std::function<StatusOr<OpId>(const OpOptions&)>& submit);
  void answered(const PartPointer& part, Completion answer);
  void check_views(Part* part);
  void scatter(const PartPointer& part);
  void end_part(const Part& part, const Status& copied);
  void settle(const Part& part, size_t index, const Status& copied);
  void report(Load* load);
  // client/pool/block_loader_coded.cc
  bool begin_find(Load* load, LoadSource source);
  void route(const Part& part);
  void decode(const PartPointer& part);
  void erase_useless(const LoadPart& work) const;

  const Parts parts_;
  const SystemClock clock_;
  // Pool thread.
  ViewMappings mappings_;
  std::list<std::shared_ptr<Load>> loads_;  // the next to get a part is first
  size_t view_parts_ = 0, ring_parts_ = 0;
  uint64_t views_granted_ = 0, views_released_ = 0;
  bool view_quota_full_ = false;
  Nanos decoded_at_{0};  // the end of the last launch that decoded
  Nanos hbm_again_{0};   // the HBM tier had nothing, so it is not asked before this time
};
}  // namespace terrace
