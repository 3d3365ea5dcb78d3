// When a block will be used again, if it will be: histograms of the time between two uses, by
// class. From them and the chance of a use follows the rank of a block. Thread-confined.
#pragma once
#include <array>
#include <bitset>
#include <cstddef>
#include <cstdint>
#include <vector>

#include "storage/policy/learned/outlook.h"

namespace terrace {

class GapTable {
 public:
  static constexpr size_t kBins = 80;  // 4 per octave from 0.25 s: to 3 days
  static constexpr size_t kGapClasses = 7;
  static constexpr size_t kCategories = 7;
  static constexpr size_t kClasses = kGapClasses * kCategories;
  static constexpr size_t kChances = 64;  // classes of the chance that the block is used again

  GapTable();
  /// `gap_s`: the mean time between earlier uses; -1: there was one use only.
  static uint8_t class_of(double gap_s, uint32_t category);
  /// `logit`: log(p / (1 - p)) of the chance p that the block is used again.
  static uint8_t chance_class(double logit);
  static size_t bin_of(double gap_s);
  /// The age at which bin_of() becomes `bin`.
  static double edge(size_t bin);
  void add(uint8_t its_class, double gap_s, double blocks);
  /// P(gap < age | used again).
  double share_before(uint8_t its_class, double age_s) const;
  /// P(used again | no use for `age_s`).
  double chance_after(Outlook outlook, double age_s) const;
  /// The expected uses per second of holding a block, for the best time to hold it: its Gittins
  /// index (Gittins, 1979). It looks ahead: a user reads an answer before the next question, and
  /// until then the chance of a use in the next second rises.
  double rate(Outlook outlook, double age_s) const {
    if (!classes_[outlook.gap_class].rated[outlook.chance]) rebuild_rates(outlook);
    return rates_of(outlook)[bin_of(age_s)];
  }
  /// Brings share_before() and rate() up to date for one class that has changed, in turn.
  void rebuild_next();

  /// Everything that add() has collected, for adopt().
  std::vector<double> counts() const;
  /// False: a number is missing or out of range, and nothing changes.
  bool adopt(const std::vector<double>& counts);

 private:
  using Gaps = std::array<double, kBins>;
  struct Class {
    double total = 0;
    Gaps gaps{};
    std::array<double, kBins + 1> before{};  // share_before() at the edges
    bool changed = true;
    mutable std::bitset<kChances> rated;  // rates_ follows from `before`; few chances occur
  };
  void rebuild_all();
  void rebuild_class(size_t its_class);
  void rebuild_rates(Outlook outlook) const;
  /// rate() for each bin of the age.
  float* rates_of(Outlook outlook) const {
    return &rates_[(size_t{outlook.gap_class} * kChances + outlook.chance) * kBins];
  }
  std::vector<Class> classes_;
  Class all_;              // all classes together
  size_t next_class_ = 0;  // of rebuild_next()
  mutable std::vector<float> rates_;
};
}  // namespace terrace
