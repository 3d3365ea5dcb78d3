// One call runs at a time. The threads build the new data of a folder, and the loop only swaps it
// in.
#include "storage/shared/object_file_listing.h"

#include <algorithm>
#include <string>

namespace terrace {
namespace {
constexpr size_t kFoldersPerCall = 64;
using ListedFolders = std::vector<std::pair<uint32_t, SharedSet::Folder>>;

/// Lists the first of these folders, as many as the time allows.
Status list_object_folders(SharedMedium* medium, const NamespaceDigest& ns,
                           std::span<const uint32_t> folders, const Clock& clock, Nanos time,
                           ListedFolders* found) {
  const Nanos until = clock.now() + time;
  while (!folders.empty()) {
    std::vector<SharedRequest> requests(std::min(folders.size(), medium->requests_at_once()));
    for (size_t i = 0; i < requests.size(); ++i) {
      requests[i] = {SharedRequest::Kind::list, shared_folder_path(ns, folders[i])};
    }
    medium->run(requests);
    for (size_t i = 0; i < requests.size(); ++i) {
      TERRACE_RETURN_IF_ERROR(requests[i].result);
      SharedSet::Folder& listed = found->emplace_back(folders[i], SharedSet::Folder()).second;
      for (const std::string& name : requests[i].names) {
        if (const auto leaf = parse_shared_leaf(name)) listed.add(leaf->key, leaf->generation);
      }
    }
    folders = folders.subspan(requests.size());
    if (clock.now() > until) break;
  }
  return ok_status();
}
}  // namespace

void ObjectFileListing::start() {
  is_stopped_ = false;
  hurry();
}

void ObjectFileListing::stop() {
  is_stopped_ = true;
  parts_.loop->disarm(&timer_);
}

void ObjectFileListing::add_namespace(NamespaceId ns) {
  const bool has_none = with_files_ && !with_files_->contains(*parts_.set->digest_of(ns));
  if (has_none) return parts_.set->set_listed(ns);
  // A pass takes its namespaces from the set after its first listing.
  if (with_files_ || !is_running_) hurry();
}

void ObjectFileListing::list_again(Task then) {
  waiting_.push_back(std::move(then));
  hurry();
}

void ObjectFileListing::hurry() {
  is_wanted_again_ = true;
  if (!is_stopped_ && !is_running_) parts_.loop->arm(&timer_, parts_.loop->now());
}

void ObjectFileListing::call(std::function<Status()> work, Task then) {
  if (is_stopped_) return;
  SharedCall call;
  call.priority = SharedPriority::background;
  call.work = std::move(work);
  call.then = [this, then = std::move(then)](const Status& result) {
    result.ok() ? then() : end_pass(false);
  };
  if (!parts_.calls->start(std::move(call)).ok()) end_pass(false);
}

void ObjectFileListing::begin_pass() {
  parts_.on_begin();
  is_running_ = true;
  is_wanted_again_ = false;
  served_ = std::exchange(waiting_, {});
  const auto found = std::make_shared<std::set<NamespaceDigest>>();
  parts_.set->listing_begins();
  const auto work = [medium = parts_.medium, found]() -> Status {
    TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names,
                             medium->list(kSharedObjects, SharedRequest::kNamesMax));
    for (const std::string& name : names) {
      if (const auto ns = parse_shared_namespace(name)) found->insert(*ns);
    }
    return ok_status();
  };
  call(work, [this, found] {
    with_files_ = std::move(*found);
    namespaces_.clear();
    for (const NamespaceId ns : parts_.set->namespaces()) {
      if (with_files_->contains(*parts_.set->digest_of(ns))) {
        namespaces_.push_back(ns);
      } else {
        parts_.set->keep_only(ns, {});
        parts_.set->set_listed(ns);
      }
    }
    list_namespace();
  });
}

void ObjectFileListing::list_namespace() {
  parts_.on_change();
  if (namespaces_.empty()) return end_pass(true);
  const NamespaceId ns = namespaces_.back();
  const auto found = std::make_shared<std::vector<uint32_t>>();
  parts_.set->listing_begins();
  const auto work = [medium = parts_.medium, digest = *parts_.set->digest_of(ns), found,
                     prepare = parts_.preparation(ns)]() -> Status {
    TERRACE_ASSIGN_OR_RETURN(
        const std::vector<std::string> names,
        medium->list(std::string(kSharedObjects) + "/" + digest.hex(), 2 * kSharedFolders));
    for (const std::string& name : names) {
      if (const auto folder = parse_shared_folder(name)) found->push_back(*folder);
    }
    std::ranges::sort(*found);
    if (!found->empty()) (void)prepare();  // after a failure, the next listing tries again
    return ok_status();
  };
  call(work, [this, ns, found] {
    parts_.set->keep_only(ns, *found);
    folders_ = std::move(*found);
    list_folders();
  });
}

void ObjectFileListing::list_folders() {
  const NamespaceId ns = namespaces_.back();
  if (folders_.empty()) {
    parts_.set->set_listed(ns);
    namespaces_.pop_back();
    return list_namespace();
  }
  const size_t count = std::min(kFoldersPerCall, folders_.size());
  const std::vector<uint32_t> part(folders_.rbegin(),
                                   folders_.rbegin() + static_cast<ptrdiff_t>(count));
  const auto found = std::make_shared<ListedFolders>();
  parts_.set->listing_begins();
  const auto work = [medium = parts_.medium, digest = *parts_.set->digest_of(ns), part, found,
                     clock = &parts_.loop->clock(), time = parts_.step] {
    return list_object_folders(medium.get(), digest, part, *clock, time, found.get());
  };
  call(work, [this, ns, found] {
    folders_.resize(folders_.size() - found->size());
    for (auto& [folder, listed] : *found) {
      const bool fits = parts_.set->replace(ns, folder, std::move(listed));
      if (!fits) parts_.metrics->listings_cut_short.add();
    }
    list_folders();
  });
}

void ObjectFileListing::end_pass(bool is_complete) {
  is_running_ = false;
  if (is_stopped_) return;
  const Nanos pause = is_wanted_again_ && is_complete ? Nanos(0) : parts_.period;
  parts_.loop->arm(&timer_, parts_.loop->now() + pause);
  if (!is_complete) parts_.metrics->listing_failures.add();
  for (Task& then : std::exchange(served_, {})) {
    is_complete ? then() : waiting_.push_back(std::move(then));
  }
}
}  // namespace terrace
