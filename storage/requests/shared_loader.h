// Loads objects from the shared tier into DRAM, verified. Thread-confined; blocking calls run on
// the threads of the tier.
#pragma once
#include <cstdint>
#include <functional>
#include <memory>
#include <unordered_map>
#include <vector>

#include "storage/catalog/store_parts.h"
#include "storage/shared/shared_tier.h"

namespace terrace {

class SharedLoader {
 public:
  using Then = std::function<void(Status)>;
  explicit SharedLoader(StoreParts& store) : store_(store) {}

  /// Loads an object into DRAM. `then(OK)`: DRAM has the object at that moment. Concurrent loads of
  /// a key are one load. Returns a number for cancel().
  ///
  /// Refused: kNotFound (this node knows of no copy there), kUnavailable (the tier does not
  /// answer), kResourceExhausted (too many loads). Ends with kNotFound, kDataLoss (the copy was
  /// quarantined), kUnavailable, kDeadlineExceeded, or kResourceExhausted (no space in DRAM). Each
  /// error except the first one is counted as a miss of the tier.
  StatusOr<uint64_t> load(NamespaceId ns, const ChunkKey& key, Then then);
  /// Ends the wait of a caller: its `then` runs with `why` on a later turn. The load continues.
  void cancel(uint64_t waiter, StatusCode why);

 private:
  static constexpr size_t kLoadsMax = 256;
  struct Waiter {
    uint64_t number = 0;
    Then then;
  };
  struct Load {
    ObjectName name;
    SharedName copy;
    uint64_t purge_stamp = 0;
    Nanos since{0};
    std::shared_ptr<SharedHeader> header;  // used by the thread until its call has ended
    std::shared_ptr<ArenaSpace> space;
    std::shared_ptr<void> reserved;  // its bytes in the quota, until the object counts itself
    uint64_t header_bytes = 0;       // of the object in DRAM
    std::vector<Waiter> waiters;
  };
  Status read_header(const std::shared_ptr<Load>& load);
  void header_read(const std::shared_ptr<Load>& load);
  Status take_space(Load* load);
  void bytes_read(const std::shared_ptr<Load>& load);
  Status publish(Load* load);
  void discard(const std::shared_ptr<Load>& load, RemovalReason reason);
  void failed(const std::shared_ptr<Load>& load, const Status& why);
  void end(const std::shared_ptr<Load>& load, const Status& result);
  void miss(const Status& why);

  StoreParts& store_;
  std::unordered_map<ObjectName, std::shared_ptr<Load>, ObjectNameHash> loads_;
  uint64_t next_waiter_ = 1;
};
}  // namespace terrace
