// Predicts how soon an object will be used again, from the intervals between earlier uses of all
// objects. Thread-confined.
#pragma once
#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

namespace terrace {

/// What is known of an object's uses.
struct UseHistory {
  static constexpr uint8_t kGapMax = 63;
  uint16_t uses = 1;  // 0: an unused record
  /// Of the interval before the last use: 1 + floor(log2(seconds)); 0: less than a second, or used
  /// only once.
  uint8_t last_gap = 0;

  void use_again(double gap_s);
  /// About the interval before the last use; -1 if there was one use only.
  double last_gap_s() const;
  bool operator==(const UseHistory&) const = default;
};

class ReuseModel {
 public:
  virtual ~ReuseModel() = default;
  /// An unknown object was used.
  virtual void first_use() = 0;
  /// An object with the history `before` was used again, `gap_s` seconds after its last use.
  virtual void used_again(const UseHistory& before, double gap_s) = 0;
  /// Expected uses per second of holding an object that was last used `age_s` ago. This is the
  /// maximum over all times for which it could be held before its eviction.
  virtual double rate(const UseHistory& history, double age_s) const = 0;
  /// Everything that the model has learned, for restore(); at most ReuseStats::kModelNumbersMax
  /// numbers.
  virtual std::vector<double> counts() const = 0;
  /// Replaces everything that the model has learned. False: counts() of this model cannot return
  /// these numbers, and nothing changes.
  virtual bool restore(std::span<const double> counts) = 0;
};

/// Objects are in classes by their number of uses and their last interval. Each class has a
/// histogram of the intervals until the next use, and the share of objects that are used again. The
/// rate is the Gittins index of holding (Gittins 1979): the maximum over t of P(used again within
/// t) / E(time held until the next use, at most t), both given that the object was not used again
/// yet. Unlike the hazard rate it looks ahead: a user reads an answer before asking the next
/// question, and the hazard rate rises until then.
class GapHistogram final : public ReuseModel {
 public:
  GapHistogram();
  void first_use() override;
  void used_again(const UseHistory& before, double gap_s) override;
  double rate(const UseHistory& history, double age_s) const override;
  std::vector<double> counts() const override;
  bool restore(std::span<const double> counts) override;
  /// The class of objects with such a history, 0 to kClasses - 1.
  static size_t class_of(const UseHistory& history);
  static constexpr size_t kUseClasses = 6;  // 1, 2, 3-4, 5-8, 9-16 uses, more
  static constexpr size_t kGapClasses = 4;  // below 8 s, 64 s, 512 s, longer
  static constexpr size_t kClasses = kUseClasses * kGapClasses;

 private:
  static constexpr size_t kBins = 80;  // 4 per octave from 0.25 s: to 3 days
  struct Class {
    double objects = 0;                // objects that reached this class
    std::array<double, kBins> gaps{};  // their intervals until the next use
  };
  static size_t bin_of(double seconds);
  void count(size_t its_class);
  void rebuild() const;
  static double best_rate(std::span<const double> back, size_t from);
  std::vector<double> cumulative(const Class& counts, const Class& pooled) const;

  std::array<Class, kClasses> classes_;
  Class pooled_;
  mutable std::array<std::vector<double>, kClasses> back_;  // cumulative() at the last rebuild()
  mutable std::array<std::array<double, kBins>, kClasses> rates_{};  // below 0: not computed yet
  mutable uint32_t stale_ = ~uint32_t{0};  // observations that rates_ does not include
};
}  // namespace terrace
