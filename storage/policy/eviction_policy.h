// What an object is worth, and which object a full tier evicts first. A store has one instance. The
// node and the simulator link the same code, so simulated results hold for the node.
//
// Objects that compete for the same space are in one list of their tier: in DRAM those of a sharing
// domain, on NVMe those of a device. Objects that compete for a quota are in a list of kQuotaLists.
// A policy only orders and values objects.
// storage/policy/evict_plan.h plans whether to drop or demote them, and storage/placement/ does it.
// Objects are named by their index ids. All times are of one clock that never goes back.
// Thread-confined.
#pragma once
#include <array>
#include <cstdint>
#include <functional>
#include <optional>
#include <vector>

#include "base/chunk_key.h"
#include "base/clock.h"
#include "base/prompt_position.h"
#include "storage/policy/learned/learned_parameters.h"
#include "storage/policy/learned/prompt_use.h"
#include "storage/policy/reuse_stats.h"

namespace terrace {

class PromptUnits;
class ReuseLearner;

/// The policy orders no copies in the shared tier. Its place has a list for each namespace with a
/// quota instead, of all objects of the namespace on this node. They compete for the quota.
inline constexpr Tier kQuotaLists = Tier::shared;

/// What the store knows of an object's worth when the object is added.
struct ObjectWorth {
  /// block_name(): identifies the object, also after it was removed and added again. Collisions
  /// only cost accuracy.
  uint64_t name = 0;
  uint64_t bytes = 0;      // size of the stored object
  double recompute_s = 0;  // seconds to compute it again; 0: unknown, estimated from the size
  float importance = 1;    // 0 to 1
  float weight = 1;        // factor of its priority (base/retention.h)
  PromptPosition position{};
  uint64_t generation = 0;  // orders recovered objects whose last use is unknown
};

/// What a policy knows of an object, for administrators.
struct PolicyFacts {
  Nanos last_use{0};
  uint32_t uses = 0;               // 0: the policy does not count them
  double uses_per_s = 0;           // expected while it is held; 0: unknown
  double density = 0;              // seconds to recompute x weight, per byte; 0: not used
  std::optional<uint32_t> parent;  // the object that it follows
  /// By tier: the objects in it or in a faster tier that follow this one. They keep it there.
  /// The units behind its unit count as one.
  std::array<uint32_t, kTierCount> children{};
};

/// The part of a policy that learns from requests.
class PolicyLearning {
 public:
  /// The store had no room for the object with this name.
  virtual void refused(uint64_t name, Nanos now) = 0;
  /// False: objects leave the node in LRU order from now on. The policy learns on, and faster tiers
  /// keep the learned order.
  virtual void trust(bool learned) = 0;
  /// The probability that a request uses the object again. Nullopt: that must not decide its write
  /// to NVMe. Its segment is admitted, it is replaced or unreachable, it has no position or a high
  /// value, it is of a document, or NVMe is in the learned order, whose price already decides.
  virtual std::optional<double> return_chance(uint32_t id, Nanos now) const = 0;
  virtual ReuseLearner& learner() = 0;

 protected:
  ~PolicyLearning() = default;
};

/// The statistics that a policy passes to its next run. After a restart: recall(), known_again()
/// for each recovered object, recall_over(), then all other functions.
class PolicyHistory {
 public:
  /// Takes over the statistics of an earlier run, which were collected at `taken`. That is a time
  /// of this clock, and may be negative. False: the statistics are not from this policy, and
  /// nothing changes.
  virtual bool recall(ReuseStats memory, Nanos taken) = 0;
  /// A hint that about so many calls of known_again() follow.
  virtual void reserve(uint32_t objects) = 0;
  /// `id` is an object that an earlier run had, too. This is not a use: its uses are those in the
  /// statistics. Without a successful recall() this is the same as EvictionPolicy::known().
  /// `now` is the same for all objects.
  virtual void known_again(uint32_t id, const ObjectWorth& worth, Nanos now) = 0;
  virtual void recall_over() = 0;
  /// Collects the statistics for a later run in bounded steps of well under a millisecond. Returns
  /// nullopt until the last step. Uses during the scan may be missing or included.
  virtual std::optional<ReuseStats> remember_step(UseScan* scan) const = 0;

 protected:
  ~PolicyHistory() = default;
};

class EvictionPolicy : public PolicyHistory {
 public:
  /// What the visitor did with an object. taken: it will leave the tier, so the object that it
  /// follows may be next. passed: it stays, and so does the object that it follows. stop: ends the
  /// walk.
  enum class Visit : uint8_t { taken, passed, stop };

  virtual ~EvictionPolicy() = default;
  /// A request asked for these blocks, whether the store has them or not. Call it once for each
  /// request, before or after its blocks are used.
  virtual void requested(const PromptUse& prompt) = 0;
  /// The position of a put of the object with this name. A recent request that has missed the
  /// object adds what the put does not state.
  virtual PromptPosition position_of_put(uint64_t name, const PromptPosition& stated) = 0;
  /// As PromptUnits::reserve(). If a request has asked for the object since its unit lost one, the
  /// put begins a new save. `queued` finds those that requested() has not got yet; may be empty.
  virtual uint32_t reserve_unit(const PromptPosition& position, uint64_t name, Nanos now,
                                const QueuedRequestSearch& queued) = 0;
  /// `id` is a new object of the store, used now.
  virtual void known(uint32_t id, const ObjectWorth& worth, Nanos now) = 0;
  /// `id` was removed from the store; it must have left all tiers before. The id may be used again.
  virtual void forgotten(uint32_t id) = 0;
  /// `id` was used. Uses within a short time count as one.
  virtual void used(uint32_t id, Nanos now) = 0;
  /// Multiplies the weight that known() gave `id`. This is not a use. LRU ignores it.
  virtual void reweigh(uint32_t id, float factor) = 0;
  /// A replaced object has a lower value, and may leave before the objects that follow it. Only the
  /// learned policy does that.
  virtual void set_replaced(uint32_t id, bool replaced) = 0;
  /// Each user of `id` uses `parent` before it, so `id` is useless in a tier without `parent`. The
  /// last call counts. A call that would create a cycle is ignored. kNoEntry: `id` follows none.
  virtual void follows(uint32_t id, uint32_t parent) = 0;
  /// `tier` has a copy of `id` from now on, in `list`. The object must be known.
  virtual void entered(Tier tier, uint32_t list, uint32_t id) = 0;
  /// `tier` has no copy of `id` any more. Ignored if it had none.
  virtual void left(Tier tier, uint32_t id) = 0;
  /// Visits the objects of a list in the order in which eviction should take them, until `visit`
  /// returns stop. The policy must not change during the walk.
  virtual void walk(Tier tier, uint32_t list, Nanos now,
                    const std::function<Visit(uint32_t id)>& visit) const = 0;
  /// The seconds of recomputation that holding one byte of `id` for one second is expected to save.
  /// Comparable only with values of the same policy.
  virtual double value(uint32_t id, Nanos now) const = 0;
  /// The same by the order of `tier`. value() is that of the tier from which objects leave the
  /// node.
  virtual double value_in(Tier tier, uint32_t id, Nanos now) const = 0;
  /// Whether `id` should get a copy in `tier`, where an object of the value `price` would be
  /// evicted for it. 0: no object would be.
  virtual bool worth(uint32_t id, Tier tier, double price, Nanos now) const = 0;
  /// The store will write `id` to NVMe, so all that a prefix needs with it is worth a write too.
  /// Returns what admit_segment() returns.
  virtual std::vector<uint32_t> admit(uint32_t id) = 0;
  /// The unit with which NVMe admits and places `id`; kNoEntry: none. A cold part that engines load
  /// has that of its hot part. A replaced checkpoint has none.
  virtual uint32_t deciding_unit(uint32_t id) const = 0;
  virtual PromptUnits& units() = 0;
  virtual PolicyFacts facts(uint32_t id, Nanos now) const = 0;
  /// Number of copies in a list of a tier.
  virtual uint64_t size(Tier tier, uint32_t list) const = 0;
  /// Memory of the policy's own records.
  virtual uint64_t memory_bytes() const = 0;

  /// Null: the policy does not learn from requests.
  virtual PolicyLearning* learning() = 0;
};

/// The objects that leave a list next if none is in use: at most `count`, which is above 0.
inline std::vector<uint32_t> first_victims(const EvictionPolicy& policy, Tier tier, uint32_t list,
                                           Nanos now, size_t count) {
  std::vector<uint32_t> victims;
  policy.walk(tier, list, now, [&](uint32_t id) {
    victims.push_back(id);
    return victims.size() == count ? EvictionPolicy::Visit::stop : EvictionPolicy::Visit::taken;
  });
  return victims;
}
}  // namespace terrace
