#include "storage/requests/space_queue.h"

#include <algorithm>
#include <utility>

#include "storage/placement/reclaimer.h"
#include "storage/placement/slab_balancer.h"
#include "storage/placement/write_back.h"

namespace terrace {
namespace {
constexpr Nanos kRetryPeriod = milliseconds(2);
/// A queue of writes that lasts so long is no burst. Waiting would slow all puts to the speed of
/// the device, and the clients would drop new objects to keep old ones.
constexpr Nanos kOverloadAfter = seconds(2);
}  // namespace

bool SpaceQueue::overloaded() const {
  return store_.write_back->behind(kOverloadAfter);
}

std::shared_ptr<ArenaSpace> SpaceQueue::take(DomainId domain, uint64_t bytes, bool patient) {
  if (bytes > store_.arena->capacity_bytes()) return nullptr;
  if (!patient) return store_.reclaimer->dram_space(domain, bytes, true);
  const auto earlier = waiting_.find(domain);
  if (earlier != waiting_.end() && !earlier->second.empty() &&
      store_.arena->fits_after_eviction(domain, earlier->second.front().bytes))
    return nullptr;
  return store_.reclaimer->put_space(domain, bytes, overloaded());
}

bool SpaceQueue::wait(const void* owner, DomainId domain, uint64_t bytes, Nanos patience,
                      Then then) {
  Arena& arena = *store_.arena;
  const Arena::Held held = arena.held_in(domain);
  const bool may_come = arena.fits_after_eviction(domain, bytes) || held.in_use > 0 ||
                        store_.balancer->held(domain) < store_.balancer->share();
  if (patience <= Nanos(0) || !may_come || held.pinned + bytes > arena.capacity_bytes())
    return false;
  const Nanos now = store_.loop->now();
  waiting_[domain].push_back({owner, bytes, now + patience / 2, now + patience, std::move(then)});
  store_.metrics.puts_delayed.add();
  if (!timer_.armed()) store_.loop->arm(&timer_, now + kRetryPeriod);
  return true;
}

bool SpaceQueue::leave(const void* owner, DomainId domain) {
  const auto found = waiting_.find(domain);
  if (found == waiting_.end()) return false;
  const auto waiter = std::ranges::find(found->second, owner, &Waiter::owner);
  if (waiter == found->second.end()) return false;
  found->second.erase(waiter);
  return true;
}

void SpaceQueue::serve() {
  const Nanos now = store_.loop->now();
  for (auto& [domain, waiters] : waiting_) {
    // A later put may have less patience than the first one.
    const auto is_due = [now](const Waiter& each) { return now >= each.drops_at; };
    const bool may_drop = overloaded() || std::ranges::any_of(waiters, is_due);
    std::vector<Then> refused;
    uint64_t too_large = store_.closing() ? 0 : ~uint64_t{0};
    waiters.remove_if([&, domain = domain](Waiter& each) {
      std::shared_ptr<ArenaSpace> space;
      if (each.bytes < too_large) {
        space = store_.reclaimer->put_space(domain, each.bytes, may_drop);
        // Smaller puts pass one that does not fit beside the objects in use.
        if (space == nullptr)
          too_large = store_.arena->fits_after_eviction(domain, each.bytes) ? 0 : each.bytes;
      }
      if (space == nullptr && now < each.ends_at && !store_.closing()) return false;
      if (space == nullptr) {
        refused.push_back(std::move(each.then));
      } else {
        each.then(std::move(space));  // at once, so that the next put cannot evict its prefix
      }
      return true;
    });
    for (const Then& then : refused) then(nullptr);
  }
  std::erase_if(waiting_, [](const auto& each) { return each.second.empty(); });
  if (!waiting_.empty()) store_.loop->arm(&timer_, now + kRetryPeriod);
}
}  // namespace terrace
