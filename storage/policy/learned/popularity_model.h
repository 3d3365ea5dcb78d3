// Learns how soon a document is used again, from the number and the frequency of its uses. No I/O,
// no clock. Thread-confined.
//
//   uses per second = echo(age) / age + fading(age) x popularity(uses, x) / x,  x = span + age
//
// The age is the time since the last use, and the span is the time that the uses before it took.
// The first term is what any use predicts, such as a follow-up question. The second term is the
// document's own frequency. `fading` forgets fast, so it falls when old documents go out of use.
// The model learns the three functions from a sample of the blocks, stored or evicted.
#pragma once
#include <cstddef>
#include <cstdint>
#include <vector>

#include "base/system/prng.h"
#include "storage/policy/learned/outlook.h"
#include "storage/policy/learned/ratio_curve.h"

namespace terrace {

class PopularityModel {
 public:
  /// Outlook::gap_class from this one on stands for a number of uses. GapTable has those below.
  static constexpr uint8_t kFirstClass = 64;

  PopularityModel();
  /// `uses`: 1 or more, with the last one. `mean_gap_s`: between the last ones; -1: there is none.
  static Outlook outlook_of(uint32_t uses, double mean_gap_s);
  /// Whether outlook_of() has made it.
  static bool rates(Outlook outlook) { return outlook.known() && outlook.gap_class >= kFirstClass; }
  /// The expected uses per second of holding a block that was last used `age_s` ago.
  double rate(Outlook outlook, double age_s) const;

  /// A block waits for its next use since `time_s`.
  void begin_wait(uint64_t name, Outlook outlook, double time_s);
  /// A request has used the block. Does nothing if its wait is not in the sample.
  void end_wait(uint64_t name, double time_s);
  /// A hint that end_wait() follows.
  void will_end_wait(uint64_t name);
  /// Learns from some waits that go on. Call it for each request, with its number of blocks.
  void pass_time(size_t blocks, double time_s);
  uint64_t memory_bytes() const { return waits_.size() * sizeof(Wait); }

 private:
  struct Wait {
    uint64_t name = 0;
    double since_s = 0;
    float counted_s = 0;  // the curves know of the wait up to this age
    uint16_t rivals = 0;  // blocks that wanted its slot
    Outlook outlook;      // unknown: the slot is free
  };
  double best_echo(double age_s) const;
  Wait& slot_of(uint64_t name);
  void count(Wait* wait, double time_s);

  RatioCurve echo_;
  RatioCurve fading_;
  std::vector<RatioCurve> popularity_;  // by class of uses
  std::vector<Wait> waits_;             // empty until the first document
  uint64_t begun_ = 0;                  // waits
  size_t next_wait_ = 0;                // of pass_time()
  Prng random_{1};
};
}  // namespace terrace
