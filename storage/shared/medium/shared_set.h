// The copies in the shared tier that this node knows: from listings, and from its own operations.
// Needs about 70 bytes per object. Thread-confined.
//
// The set may lag behind the operations of other nodes. Whether a copy still exists is certain only
// after opening it.
#pragma once
#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <unordered_map>
#include <vector>

#include "base/chunk_key.h"
#include "storage/shared/medium/shared_names.h"

namespace terrace {

class SharedSet {
 public:
  /// One folder of a namespace. Any thread may build it from a listing.
  struct Folder {
    /// The highest generation of each key.
    std::unordered_map<ChunkKey, SharedGeneration, ChunkKeyHash> names;
    uint64_t bytes = 0;
    void add(const ChunkKey& key, SharedGeneration generation);
    /// Removes exactly this generation. False: the folder does not have it.
    bool remove(const ChunkKey& key, SharedGeneration generation);
  };
  explicit SharedSet(uint64_t objects_max) : objects_max_(objects_max) {}

  /// Adds a namespace. The set has no copies of unknown namespaces.
  void know(NamespaceId ns, const NamespaceDigest& digest);
  void forget(NamespaceId ns);
  /// A listing of all its folders has ended.
  void set_listed(NamespaceId ns);
  /// Whether the namespace is known, and has copies or was never listed.
  bool may_have(NamespaceId ns) const;
  /// Null if the namespace is unknown.
  const NamespaceDigest* digest_of(NamespaceId ns) const;
  /// The namespaces with this digest. Searches all namespaces, so do not call it for every read.
  std::vector<NamespaceId> namespaces_of(const NamespaceDigest& digest) const;
  std::vector<NamespaceId> namespaces() const;

  std::optional<SharedGeneration> find(NamespaceId ns, const ChunkKey& key) const;
  /// At most `limit` keys, in no order.
  std::vector<ChunkKey> keys_of(NamespaceId ns, size_t limit) const;
  /// False: the namespace is unknown, or the set is full and does not have the key yet.
  bool add(NamespaceId ns, const ChunkKey& key, SharedGeneration generation);
  /// Removes exactly this generation. Another one stays.
  void remove(NamespaceId ns, const ChunkKey& key, SharedGeneration generation);

  /// Call it when a listing starts. replace() then repeats later add() and remove() calls on the
  /// result of the listing.
  void listing_begins() { changes_.clear(); }
  /// Replaces the contents of the folder by `listed` and the changes since listing_begins(). False:
  /// the set would exceed objects_max, and the folder is unchanged.
  bool replace(NamespaceId ns, uint32_t folder, Folder listed);
  /// Removes all folders of the namespace except `folders` (sorted) and those with new copies since
  /// listing_begins().
  void keep_only(NamespaceId ns, const std::vector<uint32_t>& folders);

  uint64_t objects() const { return objects_; }
  uint64_t bytes() const { return bytes_; }

 private:
  static constexpr size_t kChangesMax = 16384;  // older changes are lost until the next listing
  struct Names {
    NamespaceDigest digest;
    std::unordered_map<uint32_t, Folder> folders;
    bool listed = false;
  };
  struct Change {
    NamespaceId ns{};
    ChunkKey key;
    SharedGeneration generation;
    bool added = false;
  };
  void count(const Folder& folder, bool in);
  void record(const Change& change);

  const uint64_t objects_max_;
  uint64_t objects_ = 0;
  uint64_t bytes_ = 0;
  std::unordered_map<uint32_t, Names> namespaces_;
  std::deque<Change> changes_;  // since listing_begins()
};
}  // namespace terrace
