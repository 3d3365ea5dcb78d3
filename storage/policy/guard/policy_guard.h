// Decides whether objects leave a node in LRU order or in the learned order. It compares hits on
// the same sample of references. Pure: no I/O, no clock. Thread-confined.
//
// LRU order holds until a shadow cache with the learned order leads by more than chance explains.
// It returns when that lead ends, or when the real cache falls behind LRU. If that happens again
// soon, the learned order must lead for twice as long the next time.
#pragma once
#include <cstdint>

#include "storage/policy/guard/shadow_caches.h"

namespace terrace {

class PolicyGuard {
 public:
  /// Adds a request. Returns whether the learned order holds from now on.
  bool add(const SampledHits& hits);
  bool trusted() const { return trusted_; }
  /// How often the learned order has ended because the real cache fell behind LRU.
  uint64_t losses() const { return losses_; }
  /// Of the learned order in the last few thousand requests, in standard deviations.
  double lead() const;
  /// Its further hits in these requests, as a share of LRU's hits; may be below 0.
  double gain() const;
  /// As lead(), of all nodes together. If that is beyond chance, a smaller own lead is enough.
  void set_fleet_lead(double lead) { fleet_lead_ = lead; }

 private:
  /// Hits of one cache minus those of another.
  struct Lead {
    double hits = 0;
    double squares = 0;   // by request, because a request hits or misses as a whole
    double recent = 0;    // the last few differences
    double products = 0;  // of each difference with the recent ones
    /// `kept`: the share of the earlier requests that still counts.
    void add(double difference, double kept);
    /// As if the requests were independent.
    double deviations() const;
    /// The turns of a conversation all favor the cache that has it, so they are less evidence than
    /// as many conversations. This allows for the turns that are only a few requests apart.
    double correlated_deviations() const;
  };
  bool has_earned_trust() const;
  bool has_lead_ended() const;
  void set_trusted(bool trusted);
  void lose();

  bool trusted_ = false;
  bool has_changed_ = false;  // the order, since the start
  Lead learned_;              // over LRU, in shadow caches
  double lru_hits_ = 0;       // in the same requests
  Lead lru_;                  // over the real cache, since LRU last began to lead
  double fleet_lead_ = 0;
  uint64_t requests_ = 0;  // since the order has changed
  uint64_t wait_ = 0;      // requests in LRU order, at least
  uint64_t losses_ = 0;
};
}  // namespace terrace
