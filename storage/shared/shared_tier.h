// The shared tier of a store: knows the copies in it, publishes objects, and removes copies that
// were erased, have expired, or are damaged. storage/requests/shared_loader.h loads objects from
// it. Thread-confined; blocking calls run on the threads of storage/shared/medium/shared_calls.h.
#pragma once
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <span>
#include <unordered_map>
#include <utility>
#include <vector>

#include "base/system/log.h"
#include "storage/catalog/store_parts.h"
#include "storage/shared/manifest_writer.h"
#include "storage/shared/medium/shared_owners.h"
#include "storage/shared/object_file_listing.h"
#include "storage/shared/segment_writer.h"
#include "storage/shared/segments/shared_copy.h"
#include "storage/shared/shared_eraser.h"

namespace terrace {

/// Why the tier needs a sweep before its period is over.
enum class SweepNeed : uint8_t {
  full,           // the medium has refused a file
  over_capacity,  // the files have more than bytes_max(), and this node writes more
  repair,         // a manifest was damaged
};

class SharedTier {
 public:
  using Then = std::function<void(Status)>;
  /// `medium` is null if the node has no shared tier.
  SharedTier(StoreParts& store, std::shared_ptr<SharedMedium> medium);
  /// Starts to read the manifests in the background.
  void start();
  /// Stops the listings and the probes. Running calls still end, and publishes still work.
  void stop();
  /// True if no call runs or waits, except for hanging ones.
  bool idle() const {
    return calls_.idle() && writer_.idle() && eraser_.idle() && manifests_.idle();
  }
  bool present() const { return medium_ != nullptr; }

  // Namespaces.

  /// Sets the digest that identifies a namespace on all nodes. Namespaces without one are not
  /// shared.
  void know(NamespaceId ns, const NamespaceDigest& digest);
  /// The namespace has no users. The tier forgets it later, because running calls need its digest.
  void forget(NamespaceId ns);
  const NamespaceDigest* digest_of(NamespaceId ns) const { return object_files_.digest_of(ns); }
  bool knows(NamespaceId ns) const { return digest_of(ns) != nullptr; }
  /// True if the namespace has a digest and the medium answers.
  bool works(NamespaceId ns) const { return !calls_.fenced() && knows(ns); }
  /// Whether the namespace has copies, or the node has not yet read whether it has any.
  bool may_have(NamespaceId ns) const;

  // What the node knows of the copies.

  /// The newest copy that this node knows.
  std::optional<SharedCopy> copy_of(NamespaceId ns, const ChunkKey& key) const;
  std::optional<SharedGeneration> find(NamespaceId ns, const ChunkKey& key) const;
  bool has(NamespaceId ns, const ChunkKey& key) const { return copy_of(ns, key).has_value(); }
  /// Whether this copy may still be served.
  bool is_readable(NamespaceId ns, const SharedCopy& copy) const;
  /// At most `limit` keys. A key may come more than once.
  std::vector<ChunkKey> keys_of(NamespaceId ns, size_t limit) const;
  const SegmentCatalog& catalog() const { return catalog_; }
  /// As ManifestReader::refresh().
  void read_manifests(ManifestReader::Then then) { reader_.refresh(std::move(then)); }
  uint64_t manifest_bytes() const { return reader_.manifest_bytes(); }
  /// Lists the tier soon. `then` runs once, when the known copies are those of a listing that began
  /// after this call. It does not run after stop().
  void list_again(Task then);
  /// Adds an object file that was found in the medium.
  void listed(NamespaceId ns, const ChunkKey& key, SharedGeneration generation);
  /// This node has changed segment files, or has found out about them. Other nodes learn it soon.
  void record(const Manifest& changes);
  /// As ManifestWriter::flush().
  void write_manifest(ManifestWriter::Then then) { manifests_.flush(std::move(then)); }

  // Publishing.

  /// Publishes a new generation of each object, as SegmentWriter::add(). In the background, the
  /// objects of one call share files, in this order.
  void publish(std::vector<SharedSource> sources, SharedPriority priority);
  bool publishing(NamespaceId ns, const ChunkKey& key) const {
    return writer_.is_publishing({ns, key});
  }
  bool publishing_durably(NamespaceId ns, const ChunkKey& key) const {
    return writer_.is_publishing_durably({ns, key});
  }
  bool publishes_before(NamespaceId ns, uint64_t purge_number) const {
    return writer_.publishes_before(ns, purge_number);
  }
  /// A durable copy that is so young that no sweeper evicts it soon.
  std::optional<SharedCopy> fresh_copy(NamespaceId ns, const ChunkKey& key) const;
  /// Checks in the medium whether such a copy still exists. `then` gets the answer on a later turn.
  /// Refused as SharedCalls::start.
  Status look_for(const SharedCopy& copy, std::function<void(bool there)> then);
  /// `listener` is called for each object that this node has published.
  void on_published(std::function<void(NamespaceId ns, const ChunkKey& key)> listener) {
    on_published_ = std::move(listener);
  }

  // Removing.

  /// Removes all copies of a key. Its namespace must have a digest. This node does not find the
  /// object meanwhile. When `then(OK)` runs, no node can load a generation of it. kNotFound: there
  /// was none. kUnavailable, kDeadlineExceeded, kResourceExhausted: copies may be left.
  void erase(NamespaceId ns, const ChunkKey& key, SharedPriority priority, Then then) {
    eraser_.erase({ns, key}, priority, std::move(then));
  }
  /// Removes exactly these copies of one file for all nodes, in the order of the file. They may be
  /// of any namespace. This node does not find them meanwhile. With RemovalReason::quarantined, a
  /// file without other copies is retained for analysis. `then` runs on a later turn, and may be
  /// empty. After an error of the medium or of SharedCalls::start, the node finds the copies again.
  void remove(std::span<const SharedCopy> copies, RemovalReason reason, Then then);
  /// The same for a whole file whose index is damaged.
  void quarantine(const SegmentName& file, Then then);
  /// A read has found that another node has removed the copy's file, or erased the copy.
  void note_absence(const SharedCopy& copy, bool is_erased);
  /// Records why a copy is removed. Call it before the removal.
  void log_removal(NamespaceId ns, const ChunkKey& key, uint64_t bytes, RemovalReason reason);

  // Eviction and load times.

  /// Tells the sweepers that the copy is used.
  void note_use(const SharedCopy& copy);
  /// The time until the loads that wait or run now have ended.
  void set_load_queue(Nanos time) { load_queue_ = time; }
  /// Expected microseconds until the first byte of a further load.
  uint32_t load_us() const;
  /// The capacity for all nodes together. A change applies from the next sweep on.
  uint64_t bytes_max() const { return bytes_max_; }
  void set_bytes_max(uint64_t bytes) { bytes_max_ = bytes; }
  /// True if the sweepers are so far behind that only durable objects may be published.
  bool is_overfull();
  /// False if the tier is half full, and other nodes do not know yet what this one writes. A
  /// burst on several nodes would otherwise exceed the limit. `running_bytes`: of its publishes.
  bool may_grow(uint64_t running_bytes) const;
  /// What the medium was short of when it refused an object of this node. none: it has room, as far
  /// as the node knows.
  SharedShortage shortage() const { return shortage_; }
  /// After a sweep, or when no object was refused for some time.
  void forget_shortage() { set_shortage(SharedShortage::none); }
  void on_sweep_need(std::function<void(SweepNeed)> listener) {
    on_sweep_need_ = std::move(listener);
  }

  bool has_room(SharedPriority priority) const { return calls_.has_room(priority); }
  size_t hanging() const { return calls_.hanging(); }
  SharedCalls& calls() { return calls_; }
  const std::shared_ptr<SharedMedium>& medium() const { return medium_; }
  void update_gauges();

 private:
  /// The work that writes the record of the namespace's owner, if that is due. For any thread.
  std::function<Status()> owner_writer(NamespaceId ns);
  void forget_old_namespaces();
  void file_written(uint64_t bytes);
  void manifests_read();
  void refused(SharedShortage shortage);
  void need_sweep(SweepNeed need);
  void set_shortage(SharedShortage now);
  // shared_copies.cc
  void set_leaving(const SharedCopy& copy, bool is_leaving);
  void forget_object_file(const SharedName& copy);
  void touch_object_file(const SharedName& copy);
  void log_removal(const SharedCopy& copy, RemovalReason reason);
  /// `then` also gets a refusal, on a later turn.
  void start_call(SharedCall call);

  StoreParts& store_;
  const std::shared_ptr<SharedMedium> medium_;
  std::deque<std::pair<Nanos, NamespaceId>> forgotten_;  // when forget() was called
  std::unordered_map<NamespaceId, std::shared_ptr<OwnerRecord>> owners_;
  SharedSet object_files_;
  SegmentCatalog catalog_;
  SharedCalls calls_;
  ManifestReader reader_;
  ManifestWriter manifests_;
  SegmentWriter writer_;
  SharedEraser eraser_;
  ObjectFileListing listing_;
  /// Object files on their way to the trash or the quarantine. Listings see them until then.
  std::unordered_multimap<ChunkKey, SharedName, ChunkKeyHash> leaving_;
  uint64_t bytes_max_;
  uint64_t bytes_since_refresh_ = 0;  // that this node has written
  uint32_t running_refreshes_ = 0;    // that its writes have caused
  bool wants_space_ = true;           // since the last refresh
  Nanos load_queue_{0};
  SharedShortage shortage_ = SharedShortage::none;
  std::function<void(NamespaceId, const ChunkKey&)> on_published_;
  std::function<void(SweepNeed)> on_sweep_need_;
  FaultLog quarantines_;
};
}  // namespace terrace
