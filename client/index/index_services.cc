#include "client/index/index_services.h"

#include <algorithm>

#include "cluster/cluster_view.h"

namespace terrace {
namespace {
constexpr size_t kServicesAsked = 4;
constexpr Nanos kSourcePeriod = milliseconds(100);
/// Another client may clear a scope, which then begins anew on its first service.
constexpr Nanos kHomeKnownFor = seconds(5);
constexpr size_t kHomesKept = 4096;
}  // namespace

Status IndexServices::follow_source(Nanos now) {
  if (!links_.empty() && now < followed_at_ + kSourcePeriod) return ok_status();
  TERRACE_ASSIGN_OR_RETURN(std::vector<std::string> endpoints, source_());
  followed_at_ = now;
  std::ranges::sort(endpoints);
  endpoints.erase(std::unique(endpoints.begin(), endpoints.end()), endpoints.end());
  const auto named = [](const Link& link, const std::string& endpoint) {
    return link->endpoint() == endpoint;
  };
  if (std::equal(links_.begin(), links_.end(), endpoints.begin(), endpoints.end(), named)) {
    return ok_status();
  }
  std::map<std::string, Link> old;
  for (const Link& link : std::exchange(links_, {})) old[link->endpoint()] = link;
  candidates_.clear();
  homes_.clear();
  for (const std::string& endpoint : endpoints) {
    const Link& known = old[endpoint];
    links_.push_back(known != nullptr ? known : std::make_shared<IndexLink>(endpoint, config_));
    candidates_.push_back({.id = node_id_of(endpoint)});
  }
  return ok_status();
}

StatusOr<std::vector<IndexServices::Link>> IndexServices::order_of(const std::string& scope) {
  const MutexLock lock(&mutex_);
  TERRACE_RETURN_IF_ERROR(follow_source(clock_.now()));
  if (links_.size() == 1) return links_;
  const ChunkKey key = key_of_seed(static_cast<uint64_t>(node_id_of(scope)));
  const auto any = [](const Candidate& /*service*/) { return true; };
  std::vector<Link> order;
  for (const uint32_t i : rank_nodes(candidates_, key, kServicesAsked, any)) {
    order.push_back(links_[i]);
  }
  return order;
}

StatusOr<IndexServices::Link> IndexServices::home_of(const proto::IndexScope& scope,
                                                     Nanos timeout) {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<Link> order, order_of(scope.name()));
  if (order.size() == 1) return order[0];
  const Nanos now = clock_.now();
  {
    const MutexLock lock(&mutex_);
    const auto known = homes_.find(scope.name());
    if (known != homes_.end() && now < known->second.until) return known->second.link;
  }
  proto::IndexReadNotesRequest request;
  *request.mutable_scope() = scope;
  request.set_only_cursor(true);
  Status first;
  for (const Link& link : order) {
    // Services that hang must leave time for the call itself.
    const auto reply =
        link->call(&IndexLink::Stub::ReadNotes, request, timeout / (kServicesAsked + 1));
    if (link == order[0]) first = reply.status();
    if (!reply.ok() || reply->log() == 0) continue;
    const MutexLock lock(&mutex_);
    if (homes_.size() >= kHomesKept) homes_.clear();
    homes_[scope.name()] = {link, now + kHomeKnownFor};
    return link;
  }
  TERRACE_RETURN_IF_ERROR(first);
  return order[0];
}
}  // namespace terrace
