#include "tools/evaluation/demo/slow_link.h"

#include <array>
#include <vector>

#include "tools/evaluation/prefill/prefill_rig.h"

namespace terrace {

StatusOr<SlowLinkTimes> ask_over_slow_link(LoadedModel model, std::span<const uint32_t> prompt,
                                           uint32_t rounds, const std::string& directory) {
  const auto tokens = static_cast<uint32_t>(prompt.size());
  TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<PrefillRig> rig,
                           PrefillRig::create(std::move(model), tokens));
  TERRACE_ASSIGN_OR_RETURN(const double rate, rig->even_rate(prompt));
  TERRACE_RETURN_IF_ERROR(rig->start_node({rate}, directory));
  TERRACE_RETURN_IF_ERROR(rig->store(prompt, tokens, std::array<size_t, 1>{0}));
  SlowLinkTimes out;
  out.same_logits = true;
  std::vector<float> logits;
  std::array<std::vector<Nanos>, kPrefillWays> times;
  for (uint32_t round = 0; round <= rounds; ++round) {  // in the first one the client measures
    for (const PrefillWay way :
         {PrefillWay::compute_all, PrefillWay::load_all, PrefillWay::planned}) {
      TERRACE_ASSIGN_OR_RETURN(const Answer answer, rig->answer(prompt, 0, way));
      if (logits.empty()) logits = answer.logits;
      out.same_logits &= same_bits(answer.logits, logits);
      if (round > 0) times[static_cast<size_t>(way)].push_back(answer.time_to_first_token);
      if (way == PrefillWay::planned) out.loaded_tokens = answer.hit_tokens;
    }
  }
  out.computed = middle_time(times[static_cast<size_t>(PrefillWay::compute_all)]);
  out.loaded = middle_time(times[static_cast<size_t>(PrefillWay::load_all)]);
  out.planned = middle_time(times[static_cast<size_t>(PrefillWay::planned)]);
  return out;
}
}  // namespace terrace
