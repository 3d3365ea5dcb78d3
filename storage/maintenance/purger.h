// Carries out purges in a store, in the stages of base/purge/purge_rules.h. Each stage takes all
// purges that wait for it together, and tries again after a failure. Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "storage/catalog/purge_guard.h"
#include "storage/catalog/store_parts.h"
#include "storage/maintenance/overwriter.h"

namespace terrace {

class SharedPurge;
struct SegmentIndex;

class Purger {
 public:
  Purger(StoreParts& store, PurgeGuard& guard) : store_(store), guard_(guard), overwriter_(store) {}
  /// Starts no more steps.
  void stop();

  /// Namespaces get their owners here, before any purge.
  PurgeGuard& guard() { return guard_; }
  /// Takes over what PurgeRules::encode() gave in an earlier run. Call it before learn(). Errors as
  /// PurgeRules::decode().
  Status restore(std::string_view saved);
  /// Begins to carry out the purges that are new. From now on the store refuses what they forbid.
  void learn(const PurgeLog& news);
  /// Replaces the maximum ages of all tenants. A lower age also applies to the stored objects.
  void limit_ages(PurgeGuard::MaxAges ages);
  /// No overwriting begins for this time from now, because further purges follow.
  void postpone_overwriting(Nanos time);
  /// For the start of a node: erases at once what the purges select, and the objects that may be
  /// older than their tenant's maximum age.
  void erase_now();
  /// `listener` gets each change of the rules as a function that repeats it on a copy of them.
  /// There is one listener; nullptr removes it.
  using Change = std::function<void(PurgeRules*)>;
  void on_change(std::function<void(Change)> listener) { on_change_ = std::move(listener); }
  /// Nullopt: the store does not know the purge.
  std::optional<PurgeProgress> progress(const Purge& purge);
  /// Why a stage could not end in its latest attempt.
  const Status& failure() const { return failure_; }

 private:
  void step();
  void step_soon(Nanos pause = Nanos(0));
  void begin_erasing();
  bool erase_some();
  void look_at(uint32_t id);
  void begin_overwriting();
  void advance(std::vector<Purge> purges);
  void begin_shared();
  void step_shared();
  void end_stage(std::vector<Purge>* purges, const Status& result);

  StoreParts& store_;
  PurgeGuard& guard_;
  Overwriter overwriter_;
  // The purges in each stage's running pass.
  std::vector<Purge> erasing_, in_shared_, overwriting_;
  std::optional<uint32_t> next_id_;  // of the pass that erases; nullopt: none runs
  bool ages_changed_ = false;        // since that pass began
  std::shared_ptr<SharedPurge> shared_pass_;
  using KnownFiles = std::vector<std::shared_ptr<const SegmentIndex>>;
  std::shared_ptr<const KnownFiles> known_files_;  // when that pass began
  Nanos retry_at_{0};
  Nanos overwrite_at_{0};
  Status failure_;
  std::function<void(Change)> on_change_;
  bool stopped_ = false;
  Timer timer_{[this] { step(); }};
};
}  // namespace terrace
