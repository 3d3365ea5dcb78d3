#include "cluster/links/link_watch.h"

#include <algorithm>
#include <utility>

namespace terrace {
namespace {
constexpr Nanos kLastingFaultMin = seconds(5);
/// A link that drops only large packets connects, and fails again with the next lookup.
constexpr Nanos kLastingSessionMin = seconds(3);
constexpr uint32_t kSlowLookupsMin = 5;
/// Without further lookups, nothing shows that the link is still slow.
constexpr Nanos kSlowLookupMemory = seconds(60);
}  // namespace

void LinkWatch::Series::add(Nanos now) {
  if (count++ == 0) first = now;
  last = now;
}

bool LinkWatch::has_recovered(Nanos now) const {
  return connected_at_ && now - *connected_at_ >= kLastingSessionMin;
}

void LinkWatch::failed(std::string why, Nanos now) {
  if (has_recovered(now)) failures_ = {};
  failures_.add(now);
  failure_ = std::move(why);
  connected_at_.reset();
}

void LinkWatch::connected(Nanos now) {
  if (!connected_at_) connected_at_ = now;
}

void LinkWatch::answered(Nanos asked, Nanos now, Nanos limit) {
  const Nanos took = now - asked;
  if (took <= limit || now - slow_lookups_.last > kSlowLookupMemory) slow_lookups_ = {};
  if (took <= limit) return;
  // One stall delays all lookups that wait at that time.
  if (slow_lookups_.count > 0 && asked < slow_lookups_.last) return;
  fastest_ = slow_lookups_.count == 0 ? took : std::min(fastest_, took);
  slow_lookups_.add(now);
}

std::optional<LinkFault> LinkWatch::fault(Nanos now) const {
  if (failures_.length() >= kLastingFaultMin && !has_recovered(now)) {
    return LinkFault{.kind = LinkFault::Kind::no_session, .detail = failure_};
  }
  const bool is_slow = slow_lookups_.count >= kSlowLookupsMin &&
                       slow_lookups_.length() >= kLastingFaultMin &&
                       now - slow_lookups_.last <= kSlowLookupMemory;
  if (!is_slow) return std::nullopt;
  const std::string time = std::to_string(fastest_ / milliseconds(1));
  return LinkFault{
      .kind = LinkFault::Kind::slow_lookups,
      .detail = "each lookup takes at least " + time + " ms, over half of its node_patience"};
}
}  // namespace terrace
