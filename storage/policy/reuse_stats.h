// The reuse statistics that a policy passes to the next run, and the scan that collects them in
// short steps. Thread-confined.
#pragma once
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <vector>

#include "base/clock.h"
#include "storage/policy/learned/learned_parameters.h"
#include "storage/policy/learned/outlook.h"
#include "storage/policy/reuse_model.h"

namespace terrace {

struct ReuseStats {
  static constexpr size_t kObjectsMax = size_t{1} << 26;
  static constexpr size_t kModelNumbersMax = 4096;
  static constexpr size_t kLearnedNumbersMax = 16384;
  struct Object {
    uint64_t name = 0;  // ObjectWorth::name
    /// Since the last use, at the time of the scan. Longer times are cut to the maximum.
    uint32_t age_ms = 0;
    UseHistory history;
    Outlook outlook{};
    bool operator==(const Object&) const = default;
  };
  std::vector<Object> objects;  // the most recently used ones, in no order
  uint64_t left_out = 0;        // number of objects that are missing here; all were used earlier
  std::vector<double> model;    // ReuseModel::counts()
  /// Of a policy that learns from requests.
  std::optional<LearnedParameters> learned;
  bool operator==(const ReuseStats&) const = default;
};

/// Collects the most recently used objects, at most `objects_max`. The caller shows all objects
/// twice, in as many steps as it likes. The first round counts their ages, the second round
/// collects the youngest ones.
class UseScan {
 public:
  explicit UseScan(Nanos now, size_t objects_max = ReuseStats::kObjectsMax)
      : now_(now), objects_max_(objects_max) {}
  /// `object.age_ms` is ignored.
  void add(ReuseStats::Object object, Nanos last_use);
  /// Ends a round. True: show all objects again. False: the second round has ended.
  bool again();
  /// Returns the statistics. Call it once, after again() returned false.
  ReuseStats take(std::vector<double> model);
  Nanos now() const { return now_; }

  size_t next = 0;  // position of the caller in its objects; again() sets it to 0

 private:
  static constexpr size_t kAges = 128;  // age classes, 4 per octave of milliseconds
  static size_t age_class(uint32_t age_ms);
  const Nanos now_;
  const size_t objects_max_;
  bool collecting_ = false;
  size_t collected_max_ = 0;
  /// Age classes below this one are collected whole, and this one as far as `objects_max_` allows.
  size_t youngest_ = kAges;
  std::array<uint64_t, kAges> counts_{};
  uint64_t total_ = 0;
  ReuseStats memory_;
};
}  // namespace terrace
