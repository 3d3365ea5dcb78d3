#include "storage/policy/guard/policy_guard.h"

#include <algorithm>
#include <cmath>

namespace terrace {
namespace {
constexpr uint64_t kWindow = 4096;  // requests, after which one counts 1 / e
constexpr double kKept = 1 - 1.0 / kWindow;
constexpr uint64_t kCorrelatedRequests = 16;
constexpr double kRecentKept = 1 - 1.0 / kCorrelatedRequests;
// In standard deviations.
constexpr double kLeadToBegin = 3;
constexpr double kLeadToBeginWithFleet = 0.5;
constexpr double kLeadToFollowFleet = -1;
constexpr double kLeadToGoOn = 0.5;
constexpr double kLeadToGoOnWithFleet = -1.5;
constexpr double kLossToEnd = 4;
// As shares of LRU's hits. A smaller gain does not pay for the risk that the traffic shifts.
constexpr double kGainToBegin = 0.01;
constexpr double kGainToGoOn = kGainToBegin / 2;
// In requests.
constexpr uint64_t kRequestsOnFleetLead = kWindow / 2;
constexpr uint64_t kWaitShortest = kWindow / 8;
constexpr uint64_t kWaitLongest = 16 * kWindow;
constexpr uint64_t kSoon = 2 * kWindow;
}  // namespace

void PolicyGuard::Lead::add(double difference, double kept) {
  hits = kept * hits + difference;
  squares = kept * kept * squares + difference * difference;
  products = kept * kept * products + difference * recent;
  recent = kRecentKept * (recent + difference);
}

double PolicyGuard::Lead::deviations() const {
  return hits / std::sqrt(std::max(squares, 1.0));
}

double PolicyGuard::Lead::correlated_deviations() const {
  const double variance = squares + 2 * std::max(products, 0.0);
  return hits / std::sqrt(std::max(variance, 1.0));
}

/// A steady loss also looks like a correlation, and must not count less for that.
double PolicyGuard::lead() const {
  return learned_.hits > 0 ? learned_.correlated_deviations() : learned_.deviations();
}

double PolicyGuard::gain() const {
  return learned_.hits / std::max(lru_hits_, 1.0);
}

bool PolicyGuard::has_earned_trust() const {
  // A new node of a large fleet sees few requests. It follows the fleet, unless they contradict it.
  const bool is_new = !has_changed_ && requests_ < kRequestsOnFleetLead;
  const bool agrees = learned_.squares > 0 && lead() > kLeadToFollowFleet;
  if (is_new && agrees && fleet_lead_ > kLeadToBegin) return true;
  const double needed = fleet_lead_ > kLeadToBegin ? kLeadToBeginWithFleet : kLeadToBegin;
  return requests_ >= wait_ && lead() > needed && gain() >= kGainToBegin;
}

/// A node of a large fleet needs a while for evidence of its own.
bool PolicyGuard::has_lead_ended() const {
  if (fleet_lead_ > kLeadToGoOn && requests_ < kRequestsOnFleetLead)
    return lead() < kLeadToGoOnWithFleet;
  return lead() < kLeadToGoOn || gain() < kGainToGoOn;
}

void PolicyGuard::set_trusted(bool trusted) {
  trusted_ = trusted;
  has_changed_ = true;
  requests_ = 0;
  lru_ = {};
}

/// The traffic has changed, so the earlier lead proves nothing.
void PolicyGuard::lose() {
  wait_ = std::clamp(requests_ < kSoon ? 2 * wait_ : 0, kWaitShortest, kWaitLongest);
  ++losses_;
  learned_ = {};
  lru_hits_ = 0;
  set_trusted(false);
}

bool PolicyGuard::add(const SampledHits& hits) {
  if (hits.asked == 0) return trusted_;
  ++requests_;
  const double lru = hits.lru;
  learned_.add(hits.learned - lru, kKept);
  lru_hits_ = kKept * lru_hits_ + lru;
  if (!trusted_) {
    if (has_earned_trust()) set_trusted(true);
    return trusted_;
  }
  lru_.add(lru - hits.real, 1);
  if (lru_.hits <= 0) lru_ = {};
  if (lru_.deviations() > kLossToEnd) {
    lose();
  } else if (has_lead_ended()) {
    set_trusted(false);
  }
  return trusted_;
}
}  // namespace terrace
