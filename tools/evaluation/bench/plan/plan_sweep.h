// The measurements of `terrace bench plan`: each prompt over each link, loaded, computed, and as
// the planner decides, in turns. Blocking; single-threaded.
#pragma once
#include <array>
#include <string>
#include <vector>

#include "tools/cli/output.h"
#include "tools/evaluation/bench/plan/plan_figures.h"
#include "tools/evaluation/prefill/prefill_rig.h"

namespace terrace {

struct PlanSweepOptions {
  uint32_t rounds = 3;
  std::vector<uint32_t> prompt_tokens = {512, 2048};
  std::vector<double> hit_shares = {0.5, 1};  // of the prompt that is stored
  std::vector<double> links;                  // bytes per second; 0: as fast as the machine
  size_t first_link = 0;                      // the ones before it are only for disturbed()
};

/// What happens to the node while a prompt is loading.
enum class Disturbance : uint8_t { slows_down, hangs, dies };

class PlanSweep {
 public:
  PlanSweep(PrefillRig* rig, const PlanSweepOptions& options, Progress* progress)
      : rig_(rig), options_(options), progress_(progress) {}
  StatusOr<std::vector<PlanCase>> run();
  /// The time to the first token after a disturbance in the middle of the load over `link`,
  /// relative to computing all: the median of some answers. `slows_down`: until now the link was as
  /// fast as `before`. `dies`: a new node follows. kDataLoss: other logits.
  StatusOr<double> disturbed(size_t link, Disturbance what, size_t before);

 private:
  StatusOr<Answer> answer_disturbed(std::span<const uint32_t> prompt, size_t link, Disturbance what,
                                    Nanos after);
  StatusOr<PlanCase> measure(size_t link, std::span<const uint32_t> prompt, uint32_t stored);
  std::vector<uint32_t> next_prompt(uint32_t tokens);

  PrefillRig* const rig_;
  const PlanSweepOptions options_;
  Progress* const progress_;
  uint64_t prompts_ = 0;
};
}  // namespace terrace
