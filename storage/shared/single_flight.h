// Single flight over all nodes: selects the caller that computes a chunk that no node has. One
// caller gets the right, as a lease in the shared tier. The others wait until the chunk is
// published or the right becomes free. Thread-confined.
#pragma once
#include <cstdint>
#include <deque>
#include <memory>
#include <unordered_map>

#include "base/loop/loop.h"
#include "storage/catalog/store_parts.h"
#include "storage/shared/held_right.h"
#include "storage/shared/medium/shared_lease.h"
#include "storage/shared/shared_tier.h"
#include "storage/types/object_name.h"

namespace terrace {

class SingleFlight {
 public:
  explicit SingleFlight(StoreParts& store);
  ~SingleFlight();
  /// Subscribes to the objects that this node publishes.
  void start();
  /// As ChunkStore::generate_or_wait.
  Status wait(NamespaceId ns, const ChunkKey& key, Nanos patience, Nanos hold_max, HeldRight* right,
              Op* op);
  /// Ends the wait() that `right` was passed to: its Op completes with `why` on a later turn. Does
  /// nothing if none waits.
  void cancel(const HeldRight* right, StatusCode why);
  /// Releases a right.
  void drop(NamespaceId ns, const ChunkKey& key, uint64_t token);
  /// Called when this node has published a chunk. Ends the waits for it.
  void published(NamespaceId ns, const ChunkKey& key);
  /// Ends all waits with kUnavailable, releases all rights, and refuses new waits.
  void stop();

 private:
  static constexpr size_t kWaitersMax = 16384;
  static constexpr size_t kPollsMax = 8;  // running polls of the medium
  static constexpr size_t kSeenMax = 16384;
  static constexpr Nanos kTick = milliseconds(10);
  static constexpr Nanos kPollFirst = milliseconds(20);
  static constexpr Nanos kPollLongest = milliseconds(500);
  struct Waiter {
    Nanos until{0};
    Nanos hold_max{0};
    HeldRight* right = nullptr;
    Op* op = nullptr;
  };
  struct Key {
    std::deque<Waiter> waiters;
    Nanos poll_at{0};
    Nanos pause = kPollFirst;
    bool polling = false;
    uint64_t token = 0;  // of the right that a caller of this node holds; 0: none
    SharedLease lease;
    Nanos lease_until{0};  // by our clock
    Nanos hold_until{0};
    bool renewing = false;
  };
  struct Poll;
  using Keys = std::unordered_map<ObjectName, Key, ObjectNameHash>;
  void tick();
  void expire(Key* key);
  void poll(const ObjectName& name, Key* key);
  void polled(const ObjectName& name, const Poll& poll, const Status& claimed,
              const Status& looked);
  void grant(const ObjectName& name, Key* key, SharedLease lease, Nanos since);
  void renew(const ObjectName& name, Key* key);
  void give_up(Key* key, const Status& why);
  void found(Key* key);
  void release(Key* key);
  static std::string lease_name(const NamespaceDigest& ns, const ChunkKey& key);

  StoreParts& store_;
  Keys keys_;
  /// The leases of other nodes that this node has waited for, at most kSeenMax. They outlive the
  /// waits: several short ones together must find out that a node died.
  std::unordered_map<ObjectName, LeaseSight, ObjectNameHash> seen_;
  size_t waiters_ = 0;
  size_t polls_ = 0;
  bool stopped_ = false;
  Timer timer_;
};
}  // namespace terrace
