// Loads objects from the shared tier into DRAM, verified. After that an object is like any other
// one in DRAM. Thread-confined; blocking calls run on the threads of the tier.
//
// Loads wait in a queue: the files in the order of their first load, and each file from its
// beginning. One request reads a whole range of a file. That includes the prompt's other objects
// there, such as the shards for which the other ranks are about to ask.
#pragma once
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <unordered_map>
#include <utility>
#include <vector>

#include "storage/catalog/store_parts.h"
#include "storage/shared/segments/range_reads.h"
#include "storage/shared/shared_tier.h"
#include "storage/shared/transfer_window.h"

namespace terrace {

class SharedLoader {
 public:
  using Then = std::function<void(Status)>;
  explicit SharedLoader(StoreParts& store) : store_(store) {}
  ~SharedLoader() { store_.loop->disarm(&timer_); }

  /// Loads an object into DRAM. `then(OK)`: DRAM has the object at that moment. Concurrent loads of
  /// a key are one load. Returns a number for cancel().
  ///
  /// Refused: kNotFound (this node knows of no copy there), kUnavailable (the tier does not
  /// answer). Ends with kNotFound, kDataLoss (the copy was quarantined), kUnavailable,
  /// kDeadlineExceeded, or kResourceExhausted (DRAM has had no space for two seconds, or never
  /// will). Each error except the first one is counted as a miss of the tier.
  StatusOr<uint64_t> load(NamespaceId ns, const ChunkKey& key, Then then);
  /// Ends the wait of a caller: its `then` runs with `why` on a later turn. A load that has begun
  /// continues.
  void cancel(uint64_t waiter, StatusCode why);

 private:
  using Place = std::pair<uint64_t, uint32_t>;  // in the queue: the file's arrival, then the member
  struct Load {
    ObjectName name;
    SharedCopy copy;
    uint64_t shared_bytes = 0;  // in the file, with its header. 0: that was not read yet
    StoredSizes sizes;          // in DRAM
    Nanos since{0};
    std::optional<Place> place;  // while it is in the queue
    std::shared_ptr<ArenaSpace> space;
    std::shared_ptr<void> reserved;  // its bytes in the quota, until the object counts itself
    uint32_t unit = kNoEntry;        // reserved
    std::map<uint64_t, Then> waiters;
    bool was_asked_for = false;  // otherwise it is only read ahead
  };
  using Loads = std::vector<std::shared_ptr<Load>>;
  /// The ranges of one call.
  struct Batch {
    std::vector<Loads> loads;
    std::shared_ptr<std::vector<RangeRead>> reads = std::make_shared<std::vector<RangeRead>>();
    uint64_t bytes = 0;
    size_t requests = 0;
    Nanos began{0};
  };
  enum class Space : uint8_t { taken, later, never };

  std::shared_ptr<Load> make_load(NamespaceId ns, SharedCopy copy);
  void enqueue(const std::shared_ptr<Load>& load);
  void dequeue(Load* load);
  void pump_soon();
  void pump();
  uint32_t calls_max() const;
  void read_header(const std::shared_ptr<Load>& load);
  bool add_range(Batch* batch);
  bool take_waiting(Place first, Place end, Loads* range);
  void read_ahead(const Load& first, MemberRange members, Loads* range);
  Space take_space(Load* load, Status* why);
  void wait_for_space();
  void start(const std::shared_ptr<Batch>& batch);
  void batch_read(const Batch& batch, const Status& result);
  void range_read(const Loads& loads, RangeRead* read);
  std::optional<RemovalReason> reason_to_discard(const Load& load, const ObjectHeader& header);
  Status publish(Load* load, ObjectHeader* header);
  void fail(const std::shared_ptr<Load>& load, const Status& why);
  void end(const std::shared_ptr<Load>& load, const Status& result);
  void tell_queue_time();

  StoreParts& store_;
  std::unordered_map<ObjectName, std::shared_ptr<Load>, ObjectNameHash> loads_;
  std::unordered_map<uint64_t, std::shared_ptr<Load>> loads_by_waiter_;
  std::deque<std::shared_ptr<Load>> without_header_;  // of object files; only that has their size
  std::map<Place, std::shared_ptr<Load>> queue_;
  std::map<std::pair<NamespaceId, SegmentId>, uint64_t> arrivals_;  // of the files in the queue
  uint64_t next_arrival_ = 0;
  uint64_t next_waiter_ = 1;
  uint64_t queued_bytes_ = 0;
  uint32_t running_calls_ = 0;
  TransferWindow window_{milliseconds(500)};
  double bytes_per_s_ = 1e9;             // of all running loads together
  std::optional<Nanos> no_space_since_;  // for the first load of the queue
  Timer timer_{[this] { pump(); }};
};
}  // namespace terrace
