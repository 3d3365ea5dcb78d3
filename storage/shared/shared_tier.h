// The shared tier of a store: knows the copies in it, publishes objects, and removes copies that
// were erased, have expired, or are damaged. storage/requests/shared_loader.h loads objects from
// it. Thread-confined; blocking calls run on the threads of storage/shared/medium/shared_calls.h.
#pragma once
#include <sys/uio.h>

#include <atomic>
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <unordered_map>
#include <utility>
#include <vector>

#include "base/system/log.h"
#include "storage/catalog/store_parts.h"
#include "storage/shared/medium/shared_calls.h"
#include "storage/shared/medium/shared_object.h"
#include "storage/shared/medium/shared_owners.h"
#include "storage/shared/medium/shared_set.h"
#include "storage/types/object_name.h"

namespace terrace {

/// A copy that this node published.
struct FreshCopy {
  Nanos at{0};
  SharedGeneration generation;
  bool in_set = false;     // false: the set was full
  uint32_t expires_s = 0;  // as RetentionRecord::expires_s
};

/// An object that is to be published. Its memory must not change.
struct SharedSource {
  NamespaceId ns{};
  ObjectHeader header;
  std::vector<iovec> data;                   // its sections, laid out as for publish_shared
  std::vector<std::shared_ptr<void>> holds;  // own the memory of `data`
};

class SharedTier {
 public:
  using Then = std::function<void(Status)>;
  /// `medium` is null if the node has no shared tier.
  SharedTier(StoreParts& store, std::shared_ptr<SharedMedium> medium);
  ~SharedTier();
  /// Starts to list the tier in the background.
  void start();
  /// Stops the listings and the probes. Running calls still end.
  void stop();
  /// True if no call runs or waits, except for hanging ones.
  bool idle() const { return calls_.idle(); }

  bool present() const { return medium_ != nullptr; }
  /// Sets the digest that identifies a namespace on all nodes. Namespaces without one are not
  /// shared.
  void know(NamespaceId ns, const NamespaceDigest& digest);
  /// The newest copy that this node knows.
  std::optional<SharedGeneration> find(NamespaceId ns, const ChunkKey& key) const;
  bool has(NamespaceId ns, const ChunkKey& key) const { return find(ns, key).has_value(); }
  std::vector<ChunkKey> keys_of(NamespaceId ns, size_t limit) const {
    return set_.keys_of(ns, limit);
  }
  bool may_have(NamespaceId ns) const { return set_.may_have(ns); }
  /// The namespace has no users. The tier forgets it later, because running calls need its digest.
  void forget(NamespaceId ns);
  /// True if the namespace has a digest and the medium answers.
  bool works(NamespaceId ns) const { return !calls_.fenced() && knows(ns); }

  /// Publishes a new generation of an object. `then(OK)`: the object survives the loss of this
  /// node. If the key is already being published, the call joins that publish, and uses only the
  /// key and the namespace of `source`.
  ///
  /// Refused: kUnavailable, kResourceExhausted, kAborted (the key is being erased; try again).
  /// `then` gets kDataLoss (this source is damaged), kAborted (the key was erased meanwhile, or the
  /// source of another caller was damaged; try again), kResourceExhausted (the medium is full),
  /// kUnavailable or kDeadlineExceeded.
  Status publish(SharedSource source, SharedPriority priority, Then then);
  /// Adds a copy that was found in the medium.
  void listed(NamespaceId ns, const ChunkKey& key, SharedGeneration generation) {
    if (!erasing_.contains({ns, key})) add_to_set({ns, key}, generation);
  }
  /// The TTL of the object has expired on this node. If this node published a copy whose TTL has
  /// expired too, it forgets that copy.
  void expired_here(NamespaceId ns, const ChunkKey& key);
  const NamespaceDigest* digest_of(NamespaceId ns) const { return set_.digest_of(ns); }
  bool publishing(NamespaceId ns, const ChunkKey& key) const {
    return publishing_.contains({ns, key});
  }
  /// Whether a copy that is older than this purge is being published.
  bool publishes_before(NamespaceId ns, uint64_t purge_number) const;
  /// Lists the tier soon. `then` runs once, when the known copies are those of a listing that began
  /// after this call. It does not run after stop().
  void list_again(std::function<void()> then);
  bool knows(NamespaceId ns) const { return set_.digest_of(ns) != nullptr; }
  /// True if this node published the object so recently that no sweeper can have evicted it, and
  /// does not know of its removal.
  bool fresh(NamespaceId ns, const ChunkKey& key) const { return fresh_copy(ns, key) != nullptr; }
  /// The copy for which fresh() is true; null if it is false. Valid until the next non-const call.
  const FreshCopy* fresh_copy(NamespaceId ns, const ChunkKey& key) const;
  /// Checks in the medium whether the copy that fresh_copy() returns still exists. `then` gets the
  /// answer on a later turn. Refused as SharedCalls::start.
  Status look_for_fresh_copy(NamespaceId ns, const ChunkKey& key, SharedPriority priority,
                             std::function<void(bool there)> then);
  /// Removes all copies of a key. Its namespace must have a digest. This node does not find the
  /// object from now on. When `then(OK)` runs, no generation of it is left. kNotFound: there was
  /// none. kUnavailable, kDeadlineExceeded, kResourceExhausted: copies may be left.
  void erase(NamespaceId ns, const ChunkKey& key, SharedPriority priority, Then then);

  /// Moves a copy that was found damaged twice to the quarantine, where it is retained for
  /// analysis. The copy may be of any namespace. No node finds it there, and this node forgets it
  /// at once. `then` runs on a later turn. kNotFound: the copy was already removed. Other errors,
  /// from the medium or SharedCalls::start: the copy was not moved, and the next listing finds it
  /// again.
  void set_aside(const SharedName& copy, Then then);

  // For storage/requests/shared_loader.h.

  /// Tells the sweeper that the copy is used. `age`: time since its last use, if known.
  void touch(const SharedName& copy, std::optional<Nanos> age);
  /// Moves a copy whose TTL has expired to the trash, for all nodes.
  void discard(const SharedName& copy);
  /// Records why a copy is removed. Call it before the removal.
  void log_removal(NamespaceId ns, const ChunkKey& key, uint64_t bytes, RemovalReason reason);
  /// This node forgets exactly this copy. A later one stays.
  void forget(const SharedName& copy, RemovalReason why);
  /// Records the duration of a load, for load_us().
  void count_load(Nanos took);
  /// Expected microseconds until an object is in DRAM.
  uint32_t load_us() const { return static_cast<uint32_t>(load_us_); }

  /// The capacity for all nodes together. A change applies from the next sweep on.
  uint64_t bytes_max() const { return bytes_max_; }
  void set_bytes_max(uint64_t bytes) { bytes_max_ = bytes; }
  /// `listener` is called for each object that this node has published.
  void on_published(std::function<void(NamespaceId ns, const ChunkKey& key)> listener) {
    on_published_ = std::move(listener);
  }
  /// What the medium was short of when it refused an object of this node. none: it has room, as far
  /// as the node knows.
  SharedShortage shortage() const { return shortage_; }
  /// After a sweep, or when no object was refused for some time.
  void forget_shortage() { set_shortage(SharedShortage::none); }
  /// `listener` is called for each object that the medium refuses because it is full.
  void on_full(std::function<void()> listener) { on_full_ = std::move(listener); }
  bool has_room(SharedPriority priority) const { return calls_.has_room(priority); }
  size_t hanging() const { return calls_.hanging(); }
  SharedCalls& calls() { return calls_; }
  const std::shared_ptr<SharedMedium>& medium() const { return medium_; }
  void update_gauges();

 private:
  struct Listing;
  static constexpr size_t kFreshMax = 65536;
  static constexpr size_t kFoldersPerCall = 32;
  static constexpr size_t kNamesPerFolderMax = 65536;
  // shared_listing.cc
  void begin_pass();
  void list_namespace();
  void list_folders();
  void pass_over();

  void published(const ObjectName& name, SharedGeneration generation, uint64_t bytes,
                 const Status& said);
  void move_away(const SharedName& copy, SharedCall call, Then then);
  /// The work that writes the record of the namespace's owner, if that is due. For any thread.
  std::function<Status()> owner_writer(NamespaceId ns);
  void set_shortage(SharedShortage now);
  bool add_to_set(const ObjectName& name, SharedGeneration generation);
  void trash_all(const ObjectName& name, SharedPriority priority, Then then);
  /// SharedCall::bytes for a call that moves or touches an object of this size.
  uint64_t moved_bytes(uint64_t logical) const { return medium_->copies() ? logical : 0; }

  StoreParts& store_;
  const std::shared_ptr<SharedMedium> medium_;
  std::deque<std::pair<Nanos, NamespaceId>> forgotten_;  // when forget() was called
  SharedSet set_;
  std::unordered_map<NamespaceId, std::shared_ptr<OwnerRecord>> owners_;
  SharedCalls calls_;
  double load_us_ = 2000;
  using Erased = std::atomic<bool>;
  struct Publishing {
    std::shared_ptr<Erased> erased;  // the key was erased meanwhile; the thread removes the copy
    uint32_t expires_s = 0;          // as RetentionRecord::expires_s
    uint64_t purge_stamp = 0;
    std::vector<Then> waiting;  // the callers; the source is that of the first one
    /// Erases that start when the publish has ended.
    std::vector<std::function<void()>> erases;
  };
  std::unordered_map<ObjectName, Publishing, ObjectNameHash> publishing_;
  /// Publishes that exceeded their deadline. A thread that hangs may still create the copy.
  std::vector<std::pair<ObjectName, std::weak_ptr<Erased>>> late_;
  /// Number of running erases per object.
  std::unordered_map<ObjectName, uint32_t, ObjectNameHash> erasing_;
  /// Copies on their way to the trash or the quarantine. Listings see them until they are there.
  std::unordered_multimap<ChunkKey, SharedName, ChunkKeyHash> leaving_;
  std::unordered_map<ObjectName, FreshCopy, ObjectNameHash> fresh_;
  std::deque<ObjectName> fresh_order_;
  std::unique_ptr<Listing> listing_;
  std::vector<std::function<void()>> await_listing_;  // for the next one
  uint64_t bytes_max_;
  std::function<void(NamespaceId, const ChunkKey&)> on_published_;
  SharedShortage shortage_ = SharedShortage::none;
  std::function<void()> on_full_;
  bool stopped_ = true;
  Timer next_pass_;
  FaultLog publish_log_{"shared_publish_works"};
  FaultLog quarantines_;
};

/// The reason under which an error is counted.
SharedFailure failure_of(const Status& why);
}  // namespace terrace
