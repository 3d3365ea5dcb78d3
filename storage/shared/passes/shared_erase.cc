#include "storage/shared/passes/shared_erase.h"

#include <algorithm>
#include <string>
#include <utility>

namespace terrace {
namespace {

SegmentId id_of_file(const std::shared_ptr<const SegmentIndex>& index) {
  return index->name.id;
}

Status abandoned_erase() {
  return error(StatusCode::kAborted, "the erase was late");
}
}  // namespace

SharedErase::SharedErase(std::shared_ptr<SharedMedium> medium, const NamespaceDigest& ns,
                         std::set<ChunkKey> keys, Files known_files,
                         const std::vector<SegmentCopy>& known_copies)
    : medium_(std::move(medium)),
      ns_(ns),
      keys_(std::move(keys)),
      known_files_(std::move(known_files)),
      listing_(medium_.get(), ns) {
  for (const SegmentCopy& copy : known_copies) {
    Target& target = targets_[copy.segment->name.id];
    target.index = copy.segment;
    target.members.insert(copy.member);
  }
}

Status SharedErase::step(const Clock& clock, Nanos until) {
  if (!std::exchange(is_sorted_, true)) std::ranges::sort(known_files_, {}, id_of_file);
  while (!over()) {
    if (is_abandoned_) return abandoned_erase();
    TERRACE_RETURN_IF_ERROR(advance());
    if (clock.now() >= until) break;
  }
  return ok_status();
}

Status SharedErase::advance() {
  switch (phase_) {
    case Phase::list:
      if (!unknown_.empty()) return read_unknown();
      if (!listing_.over()) return list_page();
      phase_ = Phase::erase;
      break;
    case Phase::erase:
      if (!targets_.empty()) return erase_in_file();
      phase_ = Phase::folders;
      break;
    case Phase::folders:
      phase_ = Phase::object_files;
      return list_folders();
    case Phase::object_files:
      if (!folders_.empty()) return trash_in_folder();
      phase_ = Phase::over;
      break;
    case Phase::over:
      break;
  }
  return ok_status();
}

Status SharedErase::list_page() {
  TERRACE_ASSIGN_OR_RETURN(unknown_, listing_.next());
  std::erase_if(unknown_, [this](const SegmentName& name) {
    return std::ranges::binary_search(known_files_, name.id, {}, id_of_file);
  });
  return ok_status();
}

Status SharedErase::read_unknown() {
  // Each file takes two requests.
  const size_t count = std::clamp<size_t>(medium_->requests_at_once() / 2, 1, unknown_.size());
  const std::span<const SegmentName> names = std::span(unknown_).last(count);
  const std::vector<StatusOr<SegmentRecord>> records = read_segment_records(medium_.get(), names);
  for (size_t i = 0; i < count; ++i) {
    Status read = records[i].status();
    // A manifest may still name the objects of a file whose own index is damaged.
    if (read.code() == StatusCode::kDataLoss) read = quarantine_segment(medium_.get(), names[i]);
    if (!read.ok() && read.code() != StatusCode::kNotFound) return read;
    if (!records[i].ok()) continue;
    const SegmentRecord& record = *records[i];
    for (uint32_t member = 0; member < record.index->members.size(); ++member) {
      if (!keys_.contains(record.index->members[member].key) || record.has_erased(member)) continue;
      Target& target = targets_[names[i].id];
      target.index = record.index;
      target.members.insert(member);
    }
  }
  unknown_.resize(unknown_.size() - count);
  return ok_status();
}

Status SharedErase::erase_in_file() {
  const auto entry = targets_.extract(targets_.begin());
  const SegmentIndex& index = *entry.mapped().index;
  const std::vector<uint32_t> members(entry.mapped().members.begin(), entry.mapped().members.end());
  TERRACE_ASSIGN_OR_RETURN(changes_[entry.key()],
                           erase_members(medium_.get(), index, members, EmptyFile::removed));
  for (const uint32_t member : members) erased_keys_.insert(index.members[member].key);
  return ok_status();
}

Status SharedErase::list_folders() {
  TERRACE_ASSIGN_OR_RETURN(
      const std::vector<std::string> names,
      medium_->list(std::string(kSharedObjects) + "/" + ns_.hex(), 2 * kSharedFolders));
  std::set<uint32_t> wanted;
  for (const ChunkKey& key : keys_) wanted.insert(shared_folder_of(key));
  for (const std::string& name : names) {
    const std::optional<uint32_t> folder = parse_shared_folder(name);
    if (folder && wanted.contains(*folder)) folders_.push_back(*folder);
  }
  return ok_status();
}

Status SharedErase::trash_in_folder() {
  const std::string folder = shared_folder_path(ns_, folders_.back());
  folders_.pop_back();
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names,
                           medium_->list(folder, SharedRequest::kNamesMax));
  const size_t trashed_before = trashed_.size();
  for (const std::string& name : names) {
    const std::optional<SharedLeaf> leaf = parse_shared_leaf(name);
    if (!leaf || !keys_.contains(leaf->key)) continue;
    if (is_abandoned_) return abandoned_erase();
    const SharedName copy{ns_, leaf->key, leaf->generation};
    Status gone = trash_copy(medium_.get(), copy);
    if (gone.code() == StatusCode::kNotFound) gone = medium_->check_mounted();
    TERRACE_RETURN_IF_ERROR(std::move(gone));
    trashed_.push_back(copy);
    erased_keys_.insert(copy.key);
  }
  if (names.size() >= SharedRequest::kNamesMax) {
    return error(StatusCode::kResourceExhausted,
                 folder + " has too many names to be sure that no copy is left");
  }
  if (trashed_.size() == trashed_before) return ok_status();
  Status settled = medium_->settle(folder);
  return settled.code() == StatusCode::kNotFound ? medium_->check_mounted() : settled;
}
}  // namespace terrace
