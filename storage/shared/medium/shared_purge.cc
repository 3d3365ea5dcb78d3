#include "storage/shared/medium/shared_purge.h"

#include <algorithm>
#include <utility>

#include "storage/format/object_hints.h"
#include "storage/shared/medium/shared_object.h"
#include "storage/shared/medium/shared_owners.h"

namespace terrace {
namespace {
constexpr size_t kPurgedNamesMax = 65536;  // in a folder, as many as a node lists
constexpr size_t kPurgedNamespacesMax = size_t{1} << 20;
constexpr Nanos kUnusedRecordAge = 24 * kOwnerRecordPeriod;

std::string objects_of(const NamespaceDigest& ns) {
  return std::string(kSharedObjects) + "/" + ns.hex();
}
}  // namespace

SharedPurge::SharedPurge(std::shared_ptr<SharedMedium> medium, std::vector<Purge> purges,
                         Owners opened)
    : medium_(std::move(medium)), purges_(std::move(purges)), opened_(std::move(opened)) {}

Status SharedPurge::step(const Clock& clock, Nanos until) {
  while (!over()) {
    TERRACE_RETURN_IF_ERROR(advance());
    if (clock.now() >= until) break;
  }
  return ok_status();
}

uint64_t SharedPurge::removed(const Purge& purge) const {
  const auto found = removed_.find(purge);
  return found == removed_.end() ? 0 : found->second;
}

template <class Visit>
Status SharedPurge::walk(const Visit& visit) {
  if (!std::exchange(folder_listed_, true)) {
    TERRACE_ASSIGN_OR_RETURN(names_, list_whole(folders_.back(), kPurgedNamesMax));
  } else if (!names_.empty()) {
    Status looked = visit(names_.back());
    if (!looked.ok() && looked.code() != StatusCode::kNotFound) return looked;
    names_.pop_back();
  } else {
    if (std::exchange(folder_changed_, false)) {
      TERRACE_RETURN_IF_ERROR(medium_->settle(folders_.back()));
    }
    folder_listed_ = false;
    folders_.pop_back();
  }
  return ok_status();
}

Status SharedPurge::advance() {
  if (phase_ == Phase::listing) return list_namespaces();
  if (phase_ == Phase::records) return read_record();
  if (phase_ == Phase::copies) return next_copy();
  if (folders_.empty()) {
    phase_ = Phase::over;
    return ok_status();
  }
  return walk([this](const std::string& name) { return look_at_leftover(name); });
}

StatusOr<std::vector<std::string>> SharedPurge::list_whole(const std::string& folder, size_t max) {
  TERRACE_ASSIGN_OR_RETURN(std::vector<std::string> names, medium_->list(folder, max));
  if (names.size() < max) return names;
  return error(StatusCode::kResourceExhausted,
               folder + " has too many names to be sure that no copy is left");
}

/// The folders come first, because a node writes the record before the first copy.
Status SharedPurge::list_namespaces() {
  std::set<std::string> prefixes;
  for (Purge purge : purges_) {
    index_.add(purge);
    prefixes.insert(owner_record_prefix(purge.tenant));
    purge.tenant = purge.ns = {};
    of_any_owner_.add(purge);
  }
  TERRACE_ASSIGN_OR_RETURN(const auto folders, list_whole(kSharedObjects, kPurgedNamespacesMax));
  TERRACE_ASSIGN_OR_RETURN(const auto records, list_whole(kSharedOwners, kPurgedNamespacesMax));
  std::set<NamespaceDigest> recorded;
  for (const std::string& name : records) {
    const std::optional<NamespaceDigest> ns = namespace_of_record(name);
    if (!ns || opened_.contains(*ns)) continue;
    recorded.insert(*ns);
    if (prefixes.contains(name.substr(0, name.find('.') + 1))) records_.push_back(name);
  }
  for (const std::string& name : folders) {
    const std::optional<NamespaceDigest> ns = parse_shared_namespace(name);
    if (ns && !opened_.contains(*ns) && !recorded.contains(*ns)) targets_.push_back({*ns});
  }
  for (const auto& [ns, owner] : opened_) add_target(ns, owner);
  phase_ = Phase::records;
  return ok_status();
}

Status SharedPurge::read_record() {
  if (records_.empty()) {
    phase_ = Phase::copies;
    return ok_status();
  }
  const NamespaceDigest ns = namespace_of_record(records_.back()).value_or(NamespaceDigest());
  const StatusOr<NamespaceOwner> owner = read_owner_record(medium_.get(), records_.back());
  if (owner.ok()) {
    add_target(ns, *owner);
  } else if (owner.status().code() == StatusCode::kDataLoss) {
    targets_.push_back({ns});
  } else if (owner.status().code() != StatusCode::kNotFound) {
    return owner.status();
  }
  records_.pop_back();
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

/// The trash is last, because nodes move copies there meanwhile.
Status SharedPurge::next_copy() {
  if (targets_.empty()) {
    if (!overwritten_.empty()) {
      folders_ = {kSharedOwners, kSharedTrash, kSharedQuarantine, kSharedTemporaries};
    }
    phase_ = Phase::leftovers;
    return ok_status();
  }
  Target& target = targets_.back();
  if (!target.owner && !unowned_folder_.empty()) {  // one is enough for the message
    folders_.clear();
    folder_listed_ = false;
  } else if (folders_.empty()) {
    TERRACE_ASSIGN_OR_RETURN(const auto names,
                             medium_->list(objects_of(target.ns), 2 * size_t{kSharedFolders}));
    for (const std::string& name : names) {
      const std::optional<uint32_t> folder = parse_shared_folder(name);
      if (folder) folders_.push_back(shared_folder_path(target.ns, *folder));
    }
  } else {
    TERRACE_RETURN_IF_ERROR(
        walk([&](const std::string& name) { return look_at_copy(name, &target); }));
  }
  if (!folders_.empty()) return ok_status();
  if (target.overwrite) overwritten_.emplace(target.ns, target);
  targets_.pop_back();
  return ok_status();
}

const Purge* SharedPurge::selecting(const Target& target, const ObjectHeader& header) const {
  const ObjectHints hints = hints_of(header);
  const RetentionRecord kept = hints.kept.value_or(RetentionRecord());
  const uint64_t stamp =
      hints.purge_stamp.value_or(purge_stamp_at(SharedGeneration{header.generation}.published_s()));
  if (target.owner) return index_.forbidding(target.owner->tags(kept), stamp);
  return of_any_owner_.forbidding(NamespaceOwner().tags(kept), stamp);
}

Status SharedPurge::look_at_copy(const std::string& name, Target* target) {
  const std::optional<SharedLeaf> leaf = parse_shared_leaf(name);
  if (!leaf) return ok_status();
  const StatusOr<SharedHeader> read =
      read_shared_header(medium_.get(), {target->ns, leaf->key, leaf->generation});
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

Status SharedPurge::look_at_leftover(const std::string& name) {
  const std::string& folder = folders_.back();
  const std::string path = folder + "/" + name;
  if (folder == kSharedTemporaries) {  // of a node that died while it published
    NamespaceDigest ns;
    const StatusOr<ObjectHeader> header = read_unpublished_header(medium_.get(), path, &ns);
    if (!header.ok()) {
      return header.status().code() == StatusCode::kDataLoss ? ok_status() : header.status();
    }
    const auto target = overwritten_.find(ns);
    const bool selected = target != overwritten_.end() && selecting(target->second, *header);
    return selected ? medium_->destroy(path) : ok_status();
  }
  const std::optional<NamespaceDigest> ns =
      folder == kSharedOwners ? namespace_of_record(name)
                              : parse_shared_namespace(name.substr(0, name.find('.')));
  const auto target = ns ? overwritten_.find(*ns) : overwritten_.end();
  if (target == overwritten_.end()) return ok_status();
  if (folder != kSharedOwners) return medium_->destroy(path);
  if (target->second.has_copies) return ok_status();
  TERRACE_ASSIGN_OR_RETURN(const SharedMedium::Facts record, medium_->facts(path));
  return record.age > kUnusedRecordAge ? medium_->remove(path) : ok_status();
}
}  // namespace terrace
