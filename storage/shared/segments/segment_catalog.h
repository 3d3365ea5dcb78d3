// The segment files that this node knows, of all namespaces: the merge of the manifests that it has
// read, and of its own changes. Needs about 130 bytes per object. Thread-confined.
//
// The catalog may lag behind other nodes. Whether a copy still exists is certain only after a read.
#pragma once
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <unordered_map>
#include <utility>
#include <vector>

#include "storage/shared/segments/manifest.h"

namespace terrace {

struct SegmentCopy {
  std::shared_ptr<const SegmentIndex> segment;
  uint32_t member = 0;
  const SegmentMember& object() const { return segment->members[member]; }
  SharedGeneration generation() const {
    return SharedGeneration::of(segment->name.published_s, object().logical_bytes);
  }
};

class SegmentCatalog {
 public:
  /// Beyond `objects_max`, the catalog forgets the objects of its oldest files.
  explicit SegmentCatalog(uint64_t objects_max) : objects_max_(objects_max) {}

  /// Merges a record. The catalog keeps the file's state until each call has had its release().
  /// False: the catalog was full.
  bool add(SegmentId id, const SegmentRecord& record);
  /// The manifest that had such a record is gone.
  void release(SegmentId id);

  /// The newest copy that is not erased, expired or hidden.
  std::optional<SegmentCopy> find(const NamespaceDigest& ns, const ChunkKey& key) const;
  /// All copies that are not erased.
  std::vector<SegmentCopy> copies_of(const NamespaceDigest& ns, const ChunkKey& key) const;
  /// Whether find() may return this copy.
  bool is_readable(SegmentId id, uint32_t member) const;
  /// 0 for an unknown file.
  uint32_t last_use_s(SegmentId id) const;
  /// Hides the copy from find(), until show() has been called as often.
  void hide(SegmentId id, uint32_t member) { hidden_.emplace(id, member); }
  void show(SegmentId id, uint32_t member) { hidden_.erase(hidden_.find({id, member})); }
  /// Hides a whole file until this time since 1970.
  void hide_until(SegmentId id, int64_t until_s);

  bool has_namespace(const NamespaceDigest& ns) const { return indexed_by_ns_.contains(ns); }
  /// The files of the namespace whose objects the catalog has, the oldest first.
  std::vector<std::shared_ptr<const SegmentIndex>> files_of(const NamespaceDigest& ns) const;
  std::vector<std::shared_ptr<const SegmentIndex>> files() const;
  /// At most `limit` keys that find() returns, in the order of their files.
  std::vector<ChunkKey> keys_of(const NamespaceDigest& ns, size_t limit) const;

  /// Of all files, also those whose objects the catalog has forgotten.
  uint64_t bytes() const { return bytes_; }
  /// Without erased and forgotten ones.
  uint64_t objects() const { return indexed_objects_ - erased_objects_; }

 private:
  /// A map grows by rehashing, which for one large map would stop the loop.
  static constexpr size_t kKeyMaps = 1024;
  using Age = std::pair<uint32_t, uint64_t>;  // the publication, then the order of arrival
  struct File {
    SegmentRecord record;
    uint64_t bytes = 0;  // 0: it is removed, or no record had its index
    Age age{};
    uint32_t references = 0;
    int64_t hidden_until_s = 0;
  };
  struct Reference {
    const File* file = nullptr;
    uint32_t member = 0;
  };
  using KeyMap = std::unordered_multimap<uint64_t, Reference>;
  static uint64_t hash_of(const NamespaceDigest& ns, const ChunkKey& key);
  template <class Visit>
  void visit_copies(const NamespaceDigest& ns, const ChunkKey& key, const Visit& visit) const;
  bool is_readable(const File& file, uint32_t member) const;
  void add_keys(File* file);
  void drop_keys(File* file);
  void drop_file(File* file);
  static uint64_t erased_in(const File& file);

  const uint64_t objects_max_;
  std::map<SegmentId, File> files_;
  std::map<Age, File*> indexed_;
  std::map<NamespaceDigest, std::map<Age, const File*>> indexed_by_ns_;
  std::vector<KeyMap> keys_;  // empty before the first file
  std::multiset<std::pair<SegmentId, uint32_t>> hidden_;
  uint64_t arrivals_ = 0;
  uint64_t bytes_ = 0;
  uint64_t indexed_objects_ = 0;
  uint64_t erased_objects_ = 0;  // of those
};
}  // namespace terrace
