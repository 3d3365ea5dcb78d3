#include "tools/evaluation/bench/plan/plan_sweep.h"

#include <algorithm>
#include <csignal>
#include <thread>

#include "base/system/prng.h"
#include "tools/cli/child_process.h"
#include "tools/evaluation/bench/math.h"

namespace terrace {
namespace {

constexpr uint64_t kPlanSeed = 20;
constexpr uint32_t kByteTokens = 256;
constexpr int kReturnsMax = 10;   // answers until a node has returned
constexpr uint32_t kWarmUps = 1;  // then the client has measured the link
}  // namespace

std::vector<uint32_t> PlanSweep::next_prompt(uint32_t tokens) {
  Prng prng(kPlanSeed + prompts_++);
  std::vector<uint32_t> prompt(tokens);
  for (uint32_t& token : prompt) token = static_cast<uint32_t>(prng.below(kByteTokens));
  return prompt;
}

StatusOr<PlanCase> PlanSweep::measure(size_t link, std::span<const uint32_t> prompt,
                                      uint32_t stored) {
  PlanCase out;
  out.link = options_.links[link];
  out.tokens = static_cast<uint32_t>(prompt.size());
  out.stored_tokens = stored;
  out.all_stored = out.tokens - stored <= rig_->engine().tokens_per_chunk();
  std::vector<float> logits;
  const bool limited = options_.links[link] > 0;
  for (uint32_t round = 0; round < kWarmUps + options_.rounds; ++round) {
    PlanCase::Round times;
    for (size_t i = 0; i < kPrefillWays; ++i) {  // in another order each round
      const auto way = static_cast<PrefillWay>((i + round) % kPrefillWays);
      const bool steady = way == PrefillWay::load_all || way == PrefillWay::cut_short;
      if (steady && limited && round != kWarmUps) continue;
      const bool only_inputs = way == PrefillWay::token_split || way == PrefillWay::input_split;
      if (only_inputs && !rig_->has_inputs()) continue;
      TERRACE_ASSIGN_OR_RETURN(const Answer answer, rig_->answer(prompt, link, way));
      times.seconds[static_cast<size_t>(way)] = seconds_of(answer.time_to_first_token);
      if (way == PrefillWay::planned) times.loaded_tokens = answer.hit_tokens;
      if (logits.empty()) logits = answer.logits;
      out.same_logits &= same_bits(answer.logits, logits);
    }
    if (round >= kWarmUps) out.rounds.push_back(times);
  }
  return out;
}

StatusOr<std::vector<PlanCase>> PlanSweep::run() {
  std::vector<PlanCase> cases;
  std::vector<size_t> links;
  for (size_t link = options_.first_link; link < options_.links.size(); ++link) {
    links.push_back(link);
  }
  for (const uint32_t tokens : options_.prompt_tokens) {
    for (const double share : options_.hit_shares) {
      const std::vector<uint32_t> prompt = next_prompt(tokens);
      const uint32_t step = rig_->engine().tokens_per_chunk();
      // The engine always computes the last token.
      const auto stored = std::min(static_cast<uint32_t>(share * tokens), tokens - 1) / step * step;
      progress_->show(cases.size(), "store " + human_count(stored) + " tokens");
      TERRACE_RETURN_IF_ERROR(rig_->store(prompt, stored, links));
      for (const size_t link : links) {
        progress_->show(cases.size(), human_count(tokens) + " tokens");
        TERRACE_ASSIGN_OR_RETURN(PlanCase measured, measure(link, prompt, stored));
        cases.push_back(std::move(measured));
      }
    }
  }
  return cases;
}

StatusOr<Answer> PlanSweep::answer_disturbed(std::span<const uint32_t> prompt, size_t link,
                                             Disturbance what, Nanos after) {
  std::thread disturbs([&] {
    pause_for(std::chrono::duration_cast<milliseconds>(after));
    if (what == Disturbance::hangs) rig_->node().signal(SIGSTOP);
    if (what == Disturbance::dies) rig_->node().kill();
  });
  StatusOr<Answer> answer = rig_->answer(prompt, link, PrefillWay::planned);
  disturbs.join();
  if (what == Disturbance::hangs) rig_->node().signal(SIGCONT);
  return answer;
}

StatusOr<double> PlanSweep::disturbed(size_t link, Disturbance what, size_t before) {
  const std::vector<uint32_t> prompt = next_prompt(options_.prompt_tokens.back());
  const std::array<size_t, 2> links{link, before};
  std::vector<double> ratios;
  for (uint32_t round = 0; round < options_.rounds; ++round) {
    if (round == 0 || what == Disturbance::dies) {
      TERRACE_RETURN_IF_ERROR(rig_->store(prompt, static_cast<uint32_t>(prompt.size()),
                                          std::span(links).first(link == before ? 1 : 2)));
    }
    // The client has to find the node again after it hung, and to know how fast the link was.
    Answer loaded;
    for (int attempt = 0; attempt < kReturnsMax && loaded.hit_tokens == 0; ++attempt) {
      TERRACE_ASSIGN_OR_RETURN(loaded, rig_->answer(prompt, before, PrefillWay::load_all));
    }
    // The speed of a shared machine changes, so the engine computes just before and just after.
    TERRACE_ASSIGN_OR_RETURN(const Answer first,
                             rig_->answer(prompt, link, PrefillWay::compute_all));
    if (what == Disturbance::slows_down) rig_->mistake(link, before);
    TERRACE_ASSIGN_OR_RETURN(const Answer planned,
                             answer_disturbed(prompt, link, what, first.time_to_first_token / 4));
    TERRACE_ASSIGN_OR_RETURN(const Answer last,
                             rig_->answer(prompt, link, PrefillWay::compute_all));
    if (!same_bits(planned.logits, first.logits)) {
      return error(StatusCode::kDataLoss, "a disturbed load gave other logits than computing");
    }
    ratios.push_back(2 * seconds_of(planned.time_to_first_token) /
                     seconds_of(first.time_to_first_token + last.time_to_first_token));
    if (what == Disturbance::dies) TERRACE_RETURN_IF_ERROR(rig_->replace_node());
  }
  return median(std::move(ratios));
}
}  // namespace terrace
