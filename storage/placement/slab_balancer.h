// Gives each sharing domain its fair share of the slabs. It decides which domain may take a slab
// and which domain loses it, empties the slab, and hands it over. Thread-confined.
//
// The rule: the fair share is the number of slabs divided by the number of active domains. A domain
// is active if it was used within kActiveFor and has slabs or requests them. A domain takes over a
// slab if it finds no space, there is no unowned slab, and it has fewer slabs than its share. The
// slab is taken from the domain with the most slabs, if that domain then still has as many as the
// taker. Otherwise it is taken from the domain that was idle for the longest time, if that one is
// not active. Any domain that finds no space may take an empty slab from a domain that is not
// active or has more than its share. In all other cases a domain evicts its own objects.
//
// So the numbers of slabs become equal and then stay: no two domains take slabs from each other in
// turn.
#pragma once
#include <cstdint>
#include <map>
#include <optional>
#include <unordered_map>
#include <vector>

#include "base/loop/loop.h"
#include "storage/catalog/store_parts.h"

namespace terrace {

class SlabBalancer {
 public:
  static constexpr Nanos kActiveFor = seconds(10);

  explicit SlabBalancer(StoreParts& store);
  void stop();
  /// Called when the domain's objects are used, or it puts new ones.
  void used(DomainId domain);
  /// Called when the domain finds no space. True: more space becomes available without another
  /// call, and the reclaimer runs then.
  bool want(DomainId domain);
  /// The domain's slabs, and those that are being moved to it.
  size_t held(DomainId domain) const;
  /// The fair share. Up to this number, a domain may take slabs from others.
  size_t share() const;
  /// Called when the memory of a slab was replaced, or a slab was added or removed.
  void replaced(uint32_t slab);

  /// As ChunkStore::renew_slabs.
  void renew(DomainId domain);
  size_t stale() const { return stale_.size(); }

  // For making DRAM smaller. All slabs must be populated.

  /// Begins to empty a slab and to return its memory to the machine. Chooses an unowned slab, else
  /// an empty one, else one of the domain with the most slabs. False: the limit of running moves is
  /// reached, or no slab can be emptied now.
  bool shed();
  /// The part of the arena's capacity that is being removed.
  uint64_t shedding_bytes() const;
  /// Cancels the removals whose slabs still hold objects. These slabs stay.
  void stop_shedding();

 private:
  static constexpr size_t kRunningMax = 4;         // slabs being moved at once
  static constexpr size_t kBatch = 256;            // objects per step and slab
  static constexpr Nanos kPatience = seconds(10);  // for a slab whose objects stay in use
  static constexpr Nanos kRest = seconds(30);      // before such a slab is tried again
  struct Use {
    Nanos last{0};       // last use
    Nanos asked{0};      // last request for more space
    Nanos ask_again{0};  // want() finds no slab until then
    bool wants = false;  // `asked` is set
  };
  struct Move {
    uint32_t slab = 0;
    DomainId to{};
    Nanos since{0};
    size_t next = 0;        // position in the slab's list of objects
    bool progress = false;  // this pass over the objects freed some
    bool replacing = false;
    bool renews = false;  // the slab stays with its domain, whose objects move to other slabs
  };
  bool active(DomainId domain) const;
  std::optional<uint32_t> choose(DomainId taker) const;
  std::optional<uint32_t> empty_slab_for(DomainId taker) const;
  std::optional<uint32_t> least_used_of(DomainId victim) const;
  std::optional<uint32_t> slab_to_shed() const;
  bool may_move(uint32_t slab) const;
  void begin(uint32_t slab, DomainId to);
  void start_move(uint32_t retired, DomainId to);
  void step();
  void empty(Move* move);
  void renew_next();
  bool relocate(uint32_t id);
  void forget_idle();

  StoreParts& store_;
  std::unordered_map<uint32_t, Use> uses_;  // by domain; records of idle domains are removed
  Nanos forgot_{0};
  std::vector<Move> moves_;
  std::unordered_map<uint32_t, Nanos> resting_;  // slabs that could not be emptied: when to retry
  std::map<uint32_t, DomainId> stale_;  // slabs that wait for new memory, with their domains
  Timer timer_;
};
}  // namespace terrace
