// Learns online which blocks will be used again and when, from all requests: also from those whose
// blocks were evicted. No I/O, no clock. Thread-confined.
//
// When a block is used again after a time t, that is one observation of the model of
// docs/design/eviction.md: P(used again) x P(t). When it was not used again yet, that is one too:
// 1 - P(used again) x P(gap < age). So the learner never waits for an outcome, and eviction does
// not bias it.
//
// Documents return by their popularity, whatever the request. They have a model of their own
// (popularity_model.h), which is no part of parameters().
#pragma once
#include <algorithm>
#include <array>
#include <cstdint>
#include <deque>
#include <optional>
#include <span>
#include <vector>

#include "storage/policy/learned/document_detector.h"
#include "storage/policy/learned/gap_table.h"
#include "storage/policy/learned/growing_slots.h"
#include "storage/policy/learned/known_blocks.h"
#include "storage/policy/learned/learned_parameters.h"
#include "storage/policy/learned/outlook.h"
#include "storage/policy/learned/popularity_model.h"
#include "storage/policy/learned/prompt_use.h"
#include "storage/policy/learned/request_features.h"
#include "storage/policy/learned/return_model.h"

namespace terrace {

class ReuseLearner {
 public:
  /// Remembers the last uses of about `blocks` blocks, and a quarter as many runs of blocks that
  /// were used together: 54 bytes for each block. It learns only from what returns in this time.
  explicit ReuseLearner(size_t blocks = size_t{1} << 18);
  /// Remembers a few more blocks from now on.
  void grow();
  /// The number of blocks that it can remember.
  size_t size() const { return known_.size(); }
  /// Learns from a request. outlook() then has what is expected of its blocks. The objects of
  /// its other parts get the outlooks of their blocks, and teach nothing.
  void learn(const PromptUse& prompt);
  /// What is expected of a block since a request has used it. Unknown if the last one was more than
  /// ten minutes before `time_s`, by the clock of PromptUse, or is forgotten.
  Outlook outlook(uint64_t name, double time_s);
  /// What the last request that had a block says of it.
  struct Facts {
    Outlook outlook;                          // as outlook()
    uint16_t depth = 0;                       // as in KnownBlock
    uint32_t object = KnownBlock::kNoObject;  // the last one with its name, which may be gone
    uint64_t before = 0;                      // the name of the block before it; 0: none
    bool moved = false;                       // as in KnownBlock
    uint16_t uses = 0;                        // as in KnownBlock
    bool ended = false;                       // as in KnownBlock
  };
  Facts facts(uint64_t name, double time_s) { return facts_of(known_.find(name), time_s); }
  /// What the last request says of its further objects that end in this block of its first part.
  Facts facts_at(size_t place) const;
  /// The block is a further shard of a run with this outlook, whose requests did not name it.
  void share_outlook(uint64_t name, Outlook outlook);
  /// The store has the block as `object`. Its request may come later.
  Facts stored(uint64_t name, uint32_t object, double time_s);
  /// An earlier run knew this block, which was last used at `time_s` by the clock of PromptUse.
  /// Call it before the first learn(), with the oldest block first.
  void recall(uint64_t name, double time_s, uint32_t uses, double mean_gap_s);
  /// The time of the last request. If the clock jumps back, it stands still once and then goes on.
  double now_s() const { return now_s_; }
  /// The expected uses per second of holding a block that was last used `age_s` ago. Unknown: 0.
  double rate(const Outlook& outlook, double age_s) const {
    if (PopularityModel::rates(outlook)) return popularity_.rate(outlook, age_s);
    return outlook.known() ? gaps_.rate(outlook, age_s) : 0;
  }
  /// The probability that such a block is still used again. Nullopt: the outlook is unknown, or
  /// that of a document.
  std::optional<double> return_chance(const Outlook& outlook, double age_s) const {
    if (!outlook.known() || PopularityModel::rates(outlook)) return std::nullopt;
    return gaps_.chance_after(outlook, age_s);
  }

  LearnedParameters parameters() const;
  /// False: they are not of this version, or damaged, and nothing changes.
  bool adopt(const LearnedParameters& parameters);
  /// Observations that were ignored because they were no finite number.
  uint64_t refused() const { return returns_.refused(); }
  uint64_t memory_bytes() const;

 private:
  static constexpr size_t kCheckpoints = 18;  // to 17 hours
  static constexpr size_t kSessions = 1 << 14;

  /// Consecutive blocks of one request with the same features.
  struct Run {
    double time_s = 0;
    uint32_t number = 0;  // 0: none
    float charged = 0;    // the gradient so far, for the time without a use
    uint32_t blocks = 0;
    uint32_t left = 0;  // blocks that were not used again yet
    uint8_t gap_class = 0;
    Features features;
  };
  struct Session {
    int64_t number = -1;
    double time_s = 0;
  };

  double own_time(double time_s) const { return now_s_ + std::max(time_s - clock_s_, 0.0); }
  Facts facts_of(const KnownBlock* block, double time_s) const;
  KnownBlock& record_of(uint64_t name, double own_time_s);
  void add_part(const PromptUse& part);
  Run* waiting_run(uint32_t number);
  void charge_until_now();
  void charge(Run* run, double age_s);
  void returned(uint32_t number, uint32_t blocks);
  size_t learn_returns(std::span<const uint64_t> names);
  static double mean_gap(const KnownBlock& block, double last_gap_s, bool document);
  bool continues(size_t matched) const;
  RequestFacts facts_of(const PromptUse& prompt, size_t matched);
  void use_blocks(const PromptUse& prompt, const RequestFacts& facts, bool documents);
  Run& begin_run(const Features& features, uint8_t gap_class);

  ReturnModel returns_;
  GapTable gaps_;
  DocumentDetector detector_;
  PopularityModel popularity_;
  KnownBlocks known_;
  GrowingSlots run_slots_;
  ChunkedArray<Run, 1024> runs_;
  std::vector<Session> sessions_;
  std::array<std::deque<uint32_t>, kCheckpoints> due_;  // runs, by the age of their next charge
  std::vector<KnownBlock*> found_;                      // blocks of the current request
  std::vector<Outlook> outlooks_;                       // of these, if it has more parts
  uint32_t next_run_ = 1;
  uint64_t requests_ = 0;
  double now_s_ = 0;
  double clock_s_ = 0;  // time of the last request by its own clock
};
}  // namespace terrace
