// Lists the shared tier in the background: one namespace after the other, a few folders per call,
// one call at a time. The threads build the new data of a folder, and the loop only swaps it in.
#include "storage/shared/shared_listing.h"

#include <algorithm>
#include <utility>

namespace terrace {

void SharedTier::forget(NamespaceId ns) {
  owners_.erase(ns);
  if (knows(ns)) forgotten_.emplace_back(store_.loop->now(), ns);
}

void SharedTier::begin_pass() {
  if (stopped_ || listing_ != nullptr) return;
  constexpr int kTimeoutsOfAnyCall = 12;
  const Nanos over = store_.loop->now() - kTimeoutsOfAnyCall * store_.config.shared_timeout;
  for (; !forgotten_.empty() && forgotten_.front().first < over; forgotten_.pop_front())
    set_.forget(forgotten_.front().second);
  listing_ = std::make_unique<Listing>();
  listing_->namespaces = set_.namespaces();
  listing_->waiting = std::exchange(await_listing_, {});
  list_namespace();
}

void SharedTier::list_again(std::function<void()> then) {
  await_listing_.push_back(std::move(then));
  if (!stopped_ && listing_ == nullptr) store_.loop->arm(&next_pass_, store_.loop->now());
}

void SharedTier::pass_over() {
  const std::unique_ptr<Listing> over = std::move(listing_);
  if (stopped_) return;
  const Nanos pause = await_listing_.empty() ? store_.config.shared_list_period : Nanos(0);
  store_.loop->arm(&next_pass_, store_.loop->now() + pause);
  for (std::function<void()>& then : over->waiting) {
    over->namespaces.empty() ? then() : await_listing_.push_back(std::move(then));
  }
}

/// Lists the folders of the next namespace.
void SharedTier::list_namespace() {
  if (stopped_ || listing_->namespaces.empty()) return pass_over();
  const NamespaceId ns = listing_->namespaces.back();
  const auto found = std::make_shared<std::vector<uint32_t>>();
  set_.listing_begins();
  SharedCall call;
  call.priority = SharedPriority::background;
  call.work = [medium = medium_, digest = *set_.digest_of(ns), found,
               write_owner = owner_writer(ns)]() -> Status {
    TERRACE_ASSIGN_OR_RETURN(
        const std::vector<std::string> names,
        medium->list(std::string(kSharedObjects) + "/" + digest.hex(), 2 * kSharedFolders));
    for (const std::string& name : names) {
      if (const auto folder = parse_shared_folder(name)) found->push_back(*folder);
    }
    std::sort(found->begin(), found->end());
    // For the copies of earlier releases. After a failure, the next listing tries again.
    if (!found->empty()) (void)write_owner();
    return ok_status();
  };
  call.then = [this, ns, found](const Status& result) {
    if (!result.ok()) {
      store_.metrics.shared.listing_failures.add();
      return pass_over();
    }
    set_.keep_only(ns, *found);
    listing_->folders = std::move(*found);
    list_folders();
  };
  if (!calls_.start(std::move(call)).ok()) {
    store_.metrics.shared.listing_failures.add();
    pass_over();
  }
}

void SharedTier::list_folders() {
  std::vector<uint32_t>& left = listing_->folders;
  if (left.empty() || stopped_) {
    if (left.empty()) set_.set_listed(listing_->namespaces.back());
    listing_->namespaces.pop_back();
    store_.metrics.shared.listings.add();
    update_gauges();
    return list_namespace();
  }
  using Found = std::vector<std::pair<uint32_t, SharedSet::Folder>>;
  const auto found = std::make_shared<Found>();
  const size_t count = std::min(kFoldersPerCall, left.size());
  const std::vector<uint32_t> part(left.end() - static_cast<ptrdiff_t>(count), left.end());
  left.resize(left.size() - count);
  const NamespaceId ns = listing_->namespaces.back();
  set_.listing_begins();
  SharedCall call;
  call.priority = SharedPriority::background;
  call.work = [medium = medium_, digest = *set_.digest_of(ns), part, found,
               clock = &store_.loop->clock(),
               time = Nanos(store_.config.shared_timeout) / 4]() -> Status {
    const Nanos until = clock->now() + time;
    for (const uint32_t folder : part) {
      if (clock->now() > until) break;  // the file system is slow: continue in another call
      TERRACE_ASSIGN_OR_RETURN(
          const std::vector<std::string> names,
          medium->list(shared_folder_path(digest, folder), kNamesPerFolderMax));
      SharedSet::Folder listed;
      for (const std::string& name : names) {
        if (const auto leaf = parse_shared_leaf(name)) listed.add(leaf->key, leaf->generation);
      }
      found->emplace_back(folder, std::move(listed));
    }
    return ok_status();
  };
  call.then = [this, ns, part, found](const Status& result) {
    if (!result.ok()) {
      store_.metrics.shared.listing_failures.add();
      return pass_over();
    }
    listing_->folders.insert(listing_->folders.end(),
                             part.begin() + static_cast<ptrdiff_t>(found->size()), part.end());
    for (auto& [folder, listed] : *found) {
      if (!set_.replace(ns, folder, std::move(listed))) {
        store_.metrics.shared.listings_cut_short.add();
      }
    }
    list_folders();
  };
  if (!calls_.start(std::move(call)).ok()) {
    store_.metrics.shared.listing_failures.add();
    pass_over();
  }
}
}  // namespace terrace
