// Carries out purges in a store, in the stages of base/purge/purge_rules.h. Each stage takes all
// purges that wait for it together, and tries again after a failure. Thread-confined.
#pragma once
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "storage/catalog/purge_guard.h"
#include "storage/catalog/store_parts.h"
#include "storage/maintenance/overwriter.h"

namespace terrace {

class SharedPurge;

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
  /// For the start of a node: erases at once what the purges select, and the objects that may be
  /// older than their tenant's maximum age.
  void erase_now();
  /// Grows whenever the result of PurgeRules::encode() changes.
  uint64_t changes() const { return changes_; }
  /// Nullopt: the store does not know the purge.
  std::optional<PurgeProgress> progress(const Purge& purge);

 private:
  void step();
  void step_soon(Nanos pause = Nanos(0));
  bool erase_some(bool by_age);
  void look_at(uint32_t id, bool by_age);
  void begin_shared();
  void step_shared();
  void end_stage(std::vector<Purge>* purges, const Status& result);

  StoreParts& store_;
  PurgeGuard& guard_;
  Overwriter overwriter_;
  // The purges in each stage's running pass.
  std::vector<Purge> erasing_, in_shared_, overwriting_;
  uint32_t next_id_ = 0;
  std::shared_ptr<SharedPurge> shared_pass_;
  Nanos retry_at_{0};
  uint64_t changes_ = 0;
  bool stopped_ = false;
  Timer timer_{[this] { step(); }};
};
}  // namespace terrace
