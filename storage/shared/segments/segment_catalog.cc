#include "storage/shared/segments/segment_catalog.h"

#include <algorithm>

#include "base/clock.h"

namespace terrace {

uint64_t SegmentCatalog::hash_of(const NamespaceDigest& ns, const ChunkKey& key) {
  return ChunkKeyHash()(ns) ^ ChunkKeyHash()(key);
}

uint64_t SegmentCatalog::erased_in(const File& file) {
  const SegmentRecord& record = file.record;
  if (record.index == nullptr) return 0;
  const auto end = std::ranges::lower_bound(record.erased, record.index->name.objects);
  return static_cast<uint64_t>(end - record.erased.begin());
}

bool SegmentCatalog::add(SegmentId id, const SegmentRecord& record) {
  File& file = files_[id];
  ++file.references;
  if (record.is_removed) drop_file(&file);
  const bool had_index = file.record.index != nullptr;
  erased_objects_ -= erased_in(file);
  file.record.merge(record);
  erased_objects_ += erased_in(file);
  if (had_index || file.record.index == nullptr) return true;
  if (file.bytes == 0) {
    file.bytes = record.index->file_bytes();
    file.age = {record.index->name.published_s, ++arrivals_};
    bytes_ += file.bytes;
  }
  add_keys(&file);
  const bool fits = indexed_objects_ <= objects_max_;
  while (indexed_objects_ > objects_max_) drop_keys(indexed_.begin()->second);
  return fits;
}

void SegmentCatalog::release(SegmentId id) {
  File& file = files_.at(id);
  if (--file.references > 0) return;
  drop_file(&file);
  files_.erase(id);
}

void SegmentCatalog::add_keys(File* file) {
  const SegmentIndex& index = *file->record.index;
  keys_.resize(kKeyMaps);
  for (uint32_t member = 0; member < index.members.size(); ++member) {
    const uint64_t hash = hash_of(index.name.tags.ns, index.members[member].key);
    keys_[hash % kKeyMaps].emplace(hash, Reference{file, member});
  }
  indexed_.emplace(file->age, file);
  indexed_by_ns_[index.name.tags.ns].emplace(file->age, file);
  indexed_objects_ += index.members.size();
}

void SegmentCatalog::drop_keys(File* file) {
  if (file->record.index == nullptr) return;
  erased_objects_ -= erased_in(*file);
  const std::shared_ptr<const SegmentIndex> index = std::move(file->record.index);
  const NamespaceDigest& ns = index->name.tags.ns;
  for (const SegmentMember& member : index->members) {
    const uint64_t hash = hash_of(ns, member.key);
    KeyMap& map = keys_[hash % kKeyMaps];
    auto it = map.equal_range(hash).first;
    while (it->second.file != file) ++it;
    map.erase(it);
  }
  indexed_.erase(file->age);
  indexed_by_ns_.at(ns).erase(file->age);
  if (indexed_by_ns_.at(ns).empty()) indexed_by_ns_.erase(ns);
  indexed_objects_ -= index->members.size();
}

void SegmentCatalog::drop_file(File* file) {
  drop_keys(file);
  bytes_ -= std::exchange(file->bytes, 0);
}

template <class Visit>
void SegmentCatalog::visit_copies(const NamespaceDigest& ns, const ChunkKey& key,
                                  const Visit& visit) const {
  if (keys_.empty()) return;
  const uint64_t hash = hash_of(ns, key);
  auto [it, end] = keys_[hash % kKeyMaps].equal_range(hash);
  for (; it != end; ++it) {
    const SegmentIndex& index = *it->second.file->record.index;
    if (index.members[it->second.member].key == key && index.name.tags.ns == ns) visit(it->second);
  }
}

bool SegmentCatalog::is_readable(const File& file, uint32_t member) const {
  const SegmentIndex& index = *file.record.index;
  if (file.record.has_erased(member) || hidden_.contains({index.name.id, member})) return false;
  const int64_t expires_s = index.members[member].expires_s;
  if (expires_s != 0 && expires_s <= unix_seconds()) return false;
  return file.hidden_until_s == 0 || file.hidden_until_s <= unix_seconds();
}

bool SegmentCatalog::is_readable(SegmentId id, uint32_t member) const {
  const auto it = files_.find(id);
  if (it == files_.end() || it->second.record.index == nullptr) return false;
  return is_readable(it->second, member);
}

std::optional<SegmentCopy> SegmentCatalog::find(const NamespaceDigest& ns,
                                                const ChunkKey& key) const {
  const Reference* newest = nullptr;
  visit_copies(ns, key, [&](const Reference& each) {
    const bool is_newer = newest == nullptr || newest->file->age < each.file->age;
    if (is_newer && is_readable(*each.file, each.member)) newest = &each;
  });
  if (newest == nullptr) return std::nullopt;
  return SegmentCopy{newest->file->record.index, newest->member};
}

std::vector<SegmentCopy> SegmentCatalog::copies_of(const NamespaceDigest& ns,
                                                   const ChunkKey& key) const {
  std::vector<SegmentCopy> copies;
  visit_copies(ns, key, [&](const Reference& each) {
    const SegmentRecord& record = each.file->record;
    if (!record.has_erased(each.member)) copies.push_back({record.index, each.member});
  });
  return copies;
}

uint32_t SegmentCatalog::last_use_s(SegmentId id) const {
  const auto it = files_.find(id);
  if (it == files_.end() || it->second.record.index == nullptr) return 0;
  return it->second.record.last_use_s();
}

void SegmentCatalog::hide_until(SegmentId id, int64_t until_s) {
  if (const auto it = files_.find(id); it != files_.end()) it->second.hidden_until_s = until_s;
}

std::vector<std::shared_ptr<const SegmentIndex>> SegmentCatalog::files_of(
    const NamespaceDigest& ns) const {
  std::vector<std::shared_ptr<const SegmentIndex>> files;
  if (!has_namespace(ns)) return files;
  for (const auto& [age, file] : indexed_by_ns_.at(ns)) files.push_back(file->record.index);
  return files;
}

std::vector<std::shared_ptr<const SegmentIndex>> SegmentCatalog::files() const {
  std::vector<std::shared_ptr<const SegmentIndex>> files;
  files.reserve(indexed_.size());
  for (const auto& [age, file] : indexed_) files.push_back(file->record.index);
  return files;
}

std::vector<ChunkKey> SegmentCatalog::keys_of(const NamespaceDigest& ns, size_t limit) const {
  std::vector<ChunkKey> keys;
  if (!has_namespace(ns)) return keys;
  for (const auto& [age, file] : indexed_by_ns_.at(ns)) {
    const std::vector<SegmentMember>& members = file->record.index->members;
    for (uint32_t member = 0; member < members.size(); ++member) {
      if (keys.size() == limit) return keys;
      if (is_readable(*file, member)) keys.push_back(members[member].key);
    }
  }
  return keys;
}
}  // namespace terrace
