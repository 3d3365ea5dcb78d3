#include "storage/shared/medium/shared_purge.h"

#include <utility>

#include "storage/shared/medium/shared_object.h"

namespace terrace {
namespace {
constexpr size_t kPurgedNamesMax = 65536;  // in a folder, as many as a node lists

bool is_aside(const std::string& folder) {
  return folder == kSharedTrash || folder == kSharedQuarantine;
}
}  // namespace

Status SharedPurge::step(const Clock& clock, Nanos until) {
  while (!over()) {
    TERRACE_RETURN_IF_ERROR(advance());
    if (clock.now() >= until) break;
  }
  return ok_status();
}

Status SharedPurge::advance() {
  const Target& target = targets_.back();
  if (folders_.empty()) {
    TERRACE_RETURN_IF_ERROR(list_folders(target));
  } else if (!std::exchange(folder_listed_, true)) {
    TERRACE_ASSIGN_OR_RETURN(names_, medium_->list(folders_.back(), kPurgedNamesMax));
    if (names_.size() >= kPurgedNamesMax) {
      return error(StatusCode::kResourceExhausted,
                   folders_.back() + " has too many names to be sure that no copy is left");
    }
  } else if (!names_.empty()) {
    Status looked = look_at(target, names_.back());
    if (!looked.ok() && looked.code() != StatusCode::kNotFound) return looked;
    names_.pop_back();
  } else {
    if (std::exchange(folder_changed_, false)) {
      TERRACE_RETURN_IF_ERROR(medium_->settle(folders_.back()));
    }
    folder_listed_ = false;
    folders_.pop_back();
  }
  if (folders_.empty()) targets_.pop_back();
  return ok_status();
}

/// The trash is last, because nodes move copies there meanwhile.
Status SharedPurge::list_folders(const Target& target) {
  const std::string top = std::string(kSharedObjects) + "/" + target.ns.hex();
  TERRACE_ASSIGN_OR_RETURN(const auto names, medium_->list(top, 2 * size_t{kSharedFolders}));
  if (target.overwrite) folders_ = {kSharedTrash, kSharedQuarantine};
  for (const std::string& name : names) {
    const std::optional<uint32_t> folder = parse_shared_folder(name);
    if (folder) folders_.push_back(shared_folder_path(target.ns, *folder));
  }
  return ok_status();
}

Status SharedPurge::look_at(const Target& target, const std::string& name) {
  const std::string path = folders_.back() + "/" + name;
  if (is_aside(folders_.back())) {
    return name.starts_with(target.ns.hex()) ? medium_->destroy(path) : ok_status();
  }
  const std::optional<SharedLeaf> leaf = parse_shared_leaf(name);
  if (!leaf) return ok_status();
  const StatusOr<SharedHeader> read =
      read_shared_header(medium_.get(), {target.ns, leaf->key, leaf->generation});
  // A damaged header does not say whose bytes follow it, and no node serves them.
  if (!read.ok() && read.status().code() != StatusCode::kDataLoss) return read.status();
  if (read.ok() && !target.selects(hints_of(read->header), leaf->generation)) return ok_status();
  folder_changed_ = true;
  TERRACE_RETURN_IF_ERROR(target.overwrite ? medium_->destroy(path) : medium_->remove(path));
  ++removed_;
  return ok_status();
}
}  // namespace terrace
