#include "storage/shared/passes/shared_purge.h"

#include <algorithm>
#include <utility>

#include "storage/format/object_hints.h"
#include "storage/shared/medium/shared_object.h"
#include "storage/shared/medium/shared_owners.h"

namespace terrace {
namespace {

std::string objects_of(const NamespaceDigest& ns) {
  return std::string(kSharedObjects) + "/" + ns.hex();
}
}  // namespace

SharedPurge::SharedPurge(std::shared_ptr<SharedMedium> medium, std::vector<Purge> purges,
                         Owners opened)
    : medium_(std::move(medium)), purges_(std::move(purges)), opened_(std::move(opened)) {}

Status SharedPurge::step(const Clock& clock, Nanos until) {
  while (!over()) {
    Status advanced = advance();
    if (!advanced.ok()) {
      // NFS answers ESTALE for a file that another node has removed. A second look finds that out.
      if (retried_ || advanced.code() != StatusCode::kUnavailable) return advanced;
      retried_ = true;
    }
    if (clock.now() >= until) break;
  }
  return ok_status();
}

uint64_t SharedPurge::removed(const Purge& purge) const {
  const auto found = removed_.find(purge);
  return found == removed_.end() ? 0 : found->second;
}

Status SharedPurge::advance() {
  if (folders_.empty()) return next_phase();
  const bool is_batch_ready = doomed_.size() >= medium_->requests_at_once() || names_.empty();
  if (!doomed_.empty() && is_batch_ready) return remove_doomed();
  if (names_.empty()) return pages_ != nullptr && pages_->over() ? leave_folder() : list_page();
  Status looked = look_at(names_.back());
  if (looked.code() == StatusCode::kNotFound) looked = medium_->check_mounted();
  if (!looked.ok()) return looked;
  names_.pop_back();
  if (!listing_failed_) retried_ = false;
  return ok_status();
}

Status SharedPurge::list_page() {
  if (pages_ == nullptr) {
    TERRACE_ASSIGN_OR_RETURN(pages_, medium_->list_pages(folders_.back()));
  }
  StatusOr<std::vector<std::string>> page = pages_->next();
  if (!page.ok()) {
    pages_.reset();
    listing_failed_ = true;
    return page.status();
  }
  names_ = std::move(*page);
  return ok_status();
}

Status SharedPurge::leave_folder() {
  if (folder_changed_) {
    Status settled = medium_->settle(folders_.back());
    if (settled.code() == StatusCode::kNotFound) settled = medium_->check_mounted();
    if (!settled.ok()) return settled;
  }
  folder_changed_ = false;
  listing_failed_ = false;
  retried_ = false;
  pages_.reset();
  folders_.pop_back();
  if (phase_ == Phase::copies && !needs_visit(targets_.back())) folders_.clear();
  return ok_status();
}

Status SharedPurge::next_phase() {
  switch (phase_) {
    case Phase::namespaces:
      index_purges();
      folders_ = {kSharedOwners};
      phase_ = Phase::records;
      break;
    case Phase::records:
      for (const NamespaceDigest& ns : unrecorded_) targets_.push_back({ns});
      for (const auto& [ns, owner] : opened_) add_target(ns, owner);
      next_target();
      break;
    case Phase::folders:
      folders_.assign(target_folders_.begin(), target_folders_.end());
      target_folders_.clear();
      if (needs_visit(targets_.back())) folders_.push_back(segment_folder(targets_.back().ns));
      phase_ = Phase::copies;
      break;
    case Phase::copies:
      has_overwritten_ |= targets_.back().overwrite;
      finished_.emplace(targets_.back().ns, targets_.back());
      targets_.pop_back();
      next_target();
      break;
    case Phase::leftovers:
      // Last, because an administrator can enable versioning during the pass.
      TERRACE_RETURN_IF_ERROR(medium_->check_unversioned());
      phase_ = Phase::over;
      break;
    case Phase::over:
      break;
  }
  return ok_status();
}

void SharedPurge::index_purges() {
  for (Purge purge : purges_) {
    index_.add(purge);
    sessions_[session_tag_of(purge.session)] = purge.session;
    record_prefixes_.insert(owner_record_prefix(purge.tenant));
    purge.tenant = purge.ns = {};
    of_any_owner_.add(purge);
  }
}

/// One folder without an owner is enough for the message.
bool SharedPurge::needs_visit(const Target& target) const {
  return target.owner || unowned_folder_.empty();
}

/// The trash follows all other folders with copies, because copies move there meanwhile.
void SharedPurge::next_target() {
  if (!targets_.empty()) {
    if (needs_visit(targets_.back())) folders_ = {objects_of(targets_.back().ns)};
    phase_ = Phase::folders;
    return;
  }
  if (has_overwritten_) {
    folders_ = {kSharedOwners, kSharedTrash, kSharedQuarantine, kSharedTemporaries};
  }
  phase_ = Phase::leftovers;
}

Status SharedPurge::look_at(const std::string& name) {
  if (phase_ == Phase::records) return look_at_record(name);
  if (phase_ == Phase::copies && folders_.back().starts_with(kSharedSegments)) {
    look_at_segment(name, &targets_.back());
    return ok_status();
  }
  if (phase_ == Phase::copies) return look_at_copy(name, &targets_.back());
  if (phase_ == Phase::leftovers) return look_at_leftover(name);
  if (phase_ == Phase::namespaces) {
    const std::optional<NamespaceDigest> ns = parse_shared_namespace(name);
    if (ns && !opened_.contains(*ns)) unrecorded_.insert(*ns);
  } else if (const std::optional<uint32_t> folder = parse_shared_folder(name)) {
    target_folders_.insert(shared_folder_path(targets_.back().ns, *folder));
  }
  return ok_status();
}

Status SharedPurge::look_at_record(const std::string& name) {
  const std::optional<NamespaceDigest> ns = namespace_of_record(name);
  if (!ns || opened_.contains(*ns)) return ok_status();
  unrecorded_.erase(*ns);
  if (!record_prefixes_.contains(name.substr(0, name.find('.') + 1))) return ok_status();
  const StatusOr<NamespaceOwner> owner = read_owner_record(medium_.get(), name);
  if (owner.ok()) {
    add_target(*ns, *owner);
  } else if (owner.status().code() == StatusCode::kDataLoss) {
    targets_.push_back({*ns});
  } else {
    return owner.status();
  }
  return ok_status();
}

void SharedPurge::add_target(const NamespaceDigest& ns, const NamespaceOwner& owner) {
  bool concerned = false, overwrite = false;
  for (const Purge& purge : purges_) {
    if (!owner.concerns(purge)) continue;
    concerned = true;
    overwrite |= purge.overwrite;
  }
  if (concerned) targets_.push_back({ns, owner, overwrite});
}

const Purge* SharedPurge::selecting(const Target& target, const ObjectHeader& header) const {
  const ObjectHints hints = hints_of(header);
  const RetentionRecord kept = hints.kept.value_or(RetentionRecord());
  const uint64_t stamp =
      hints.purge_stamp.value_or(purge_stamp_at(SharedGeneration{header.generation}.published_s()));
  return selecting(target, kept, stamp);
}

const Purge* SharedPurge::selecting(const Target& target, const SegmentTags& tags) const {
  RetentionRecord kept;
  kept.salt_tag = tags.salt_tag;
  if (const auto it = sessions_.find(tags.session_tag); it != sessions_.end()) {
    kept.session = it->second;
  }
  return selecting(target, kept, tags.purge_stamp);
}

const Purge* SharedPurge::selecting(const Target& target, const RetentionRecord& kept,
                                    uint64_t stamp) const {
  if (target.owner) return index_.forbidding(target.owner->tags(kept), stamp);
  return of_any_owner_.forbidding(NamespaceOwner().tags(kept), stamp);
}

void SharedPurge::look_at_segment(const std::string& name, Target* target) {
  const std::optional<SegmentName> file = parse_segment_name(target->ns, name);
  if (!file || !needs_visit(*target)) return;
  const Purge* const purge = selecting(*target, file->tags);
  if (purge == nullptr) {
    target->has_copies = true;
  } else if (target->owner) {
    doomed_.push_back({*file, *purge});
  } else {  // the file may be another tenant's
    unowned_folder_ = segment_folder(target->ns);
  }
}

/// The files whose removal fails stay in `doomed_`.
Status SharedPurge::remove_doomed() {
  using Kind = SharedRequest::Kind;
  const Kind kind = targets_.back().overwrite ? Kind::destroy : Kind::remove;
  std::vector<SharedRequest> removals;
  removals.reserve(doomed_.size());
  for (const Doomed& file : doomed_) removals.push_back({kind, segment_path(file.name)});
  folder_changed_ = true;
  medium_->run(removals);
  std::vector<Doomed> files = std::exchange(doomed_, {});
  Status first_error;
  for (size_t i = 0; i < files.size(); ++i) {
    const Status& result = removals[i].result;
    if (result.ok()) removed_[files[i].purge] += files[i].name.objects;
    if (result.ok() || result.code() == StatusCode::kNotFound) {
      removed_files_[files[i].name.id].is_removed = true;
    } else {
      first_error.update(result);
      doomed_.push_back(std::move(files[i]));
    }
  }
  if (first_error.ok() && !listing_failed_) retried_ = false;
  return first_error;
}

Manifest SharedPurge::changes(const std::vector<std::shared_ptr<const SegmentIndex>>& known) const {
  Manifest changes = removed_files_;
  for (const std::shared_ptr<const SegmentIndex>& file : known) {
    const auto target = finished_.find(file->name.tags.ns);
    if (target == finished_.end() || !target->second.owner) continue;
    const bool is_selected = selecting(target->second, file->name.tags) != nullptr;
    if (is_selected) changes[file->name.id].is_removed = true;
  }
  return changes;
}

Status SharedPurge::look_at_copy(const std::string& name, Target* target) {
  const std::optional<SharedLeaf> leaf = parse_shared_leaf(name);
  if (!leaf || !needs_visit(*target)) return ok_status();
  const SharedName copy{target->ns, leaf->key, leaf->generation};
  const StatusOr<SharedHeader> read =
      read_shared_header(medium_.get(), SharedPlace::of_object_file(copy));
  // A damaged header does not say whose bytes follow it, and no node serves them.
  if (!read.ok() && read.status().code() != StatusCode::kDataLoss) return read.status();
  const Purge* const purge = read.ok() ? selecting(*target, read->header) : nullptr;
  if (read.ok() && purge == nullptr) {
    target->has_copies = true;
    return ok_status();
  }
  if (!target->owner) {  // the copy may be another tenant's
    unowned_folder_ = objects_of(target->ns);
    return ok_status();
  }
  folder_changed_ = true;
  const std::string path = folders_.back() + "/" + name;
  TERRACE_RETURN_IF_ERROR(target->overwrite ? medium_->destroy(path) : medium_->remove(path));
  if (purge != nullptr) ++removed_[*purge];
  return ok_status();
}

StatusOr<std::optional<NamespaceDigest>> SharedPurge::selected_temporary(const std::string& path) {
  using Selected = std::optional<NamespaceDigest>;
  TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<SharedBytes> file, medium_->open(path));
  std::string first_sector(std::min<uint64_t>(file->size(), kSectorBytes), '\0');
  TERRACE_RETURN_IF_ERROR(file->read(0, std::as_writable_bytes(std::span(first_sector))));
  const std::optional<SegmentName> segment = name_in_segment_head(first_sector);
  NamespaceDigest ns = segment ? segment->tags.ns : NamespaceDigest();
  ObjectHeader header;
  if (!segment) {
    TERRACE_ASSIGN_OR_RETURN(header, read_unpublished_header(medium_.get(), path, &ns));
  }
  const auto it = finished_.find(ns);
  if (it == finished_.end() || !it->second.overwrite) return Selected();
  const Target& target = it->second;
  const Purge* const purge = segment ? selecting(target, segment->tags) : selecting(target, header);
  return purge == nullptr ? Selected() : Selected(ns);
}

/// A node that dies while it publishes leaves such a file. Only its first bytes name its namespace,
/// and an interrupted overwrite destroys them first. So the file gets a name in the trash.
Status SharedPurge::look_at_temporary(const std::string& name) {
  const std::string path = std::string(kSharedTemporaries) + "/" + name;
  const StatusOr<std::optional<NamespaceDigest>> selected = selected_temporary(path);
  if (selected.status().code() == StatusCode::kDataLoss) return ok_status();
  if (!selected.ok()) return selected.status();
  const std::optional<NamespaceDigest>& ns = *selected;
  if (!ns) return ok_status();
  Status moved = medium_->move(path, std::string(kSharedTrash) + "/" + ns->hex() + "." + name);
  return moved.code() == StatusCode::kResourceExhausted ? medium_->destroy(path) : moved;
}

Status SharedPurge::look_at_leftover(const std::string& name) {
  const std::string& folder = folders_.back();
  const std::string path = folder + "/" + name;
  if (folder == kSharedTemporaries) return look_at_temporary(name);
  const std::optional<NamespaceDigest> ns =
      folder == kSharedOwners ? namespace_of_record(name)
                              : parse_shared_namespace(name.substr(0, name.find('.')));
  const auto target = ns ? finished_.find(*ns) : finished_.end();
  if (target == finished_.end() || !target->second.overwrite) return ok_status();
  if (folder != kSharedOwners) return medium_->destroy(path);
  return target->second.has_copies ? ok_status() : remove_unused_owner_record(medium_.get(), name);
}
}  // namespace terrace
