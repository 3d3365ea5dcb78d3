#include "tools/evaluation/demo/answers.h"

#include "tools/evaluation/bench/math.h"

namespace terrace {

Json json_of(const std::vector<Asked>& all) {
  Json out = Json::array();
  for (const Asked& asked : all) {
    Json tiers = Json::object();
    for (size_t t = 0; t < kTierCount; ++t) {
      if (asked.hit_tokens[t] > 0) tiers[name_of(static_cast<Tier>(t))] = asked.hit_tokens[t];
    }
    out.push_back({{"document", asked.document},
                   {"question", asked.question},
                   {"prompt_tokens", asked.prompt_tokens},
                   {"hit_tokens", asked.hits()},
                   {"hit_tokens_by_tier", tiers},
                   {"ttft_cold_ms", microseconds_of(asked.cold) / 1e3},
                   {"ttft_warm_ms", microseconds_of(asked.warm) / 1e3},
                   {"bytes", asked.bytes},
                   {"bit_identical", asked.bit_identical}});
  }
  return out;
}

std::string to_text(const std::vector<Asked>& all) {
  Table table({"document", "question", "tokens", "dram hit", "nvme hit", "TTFT cold", "TTFT warm",
               "faster", "loaded", "logits"});
  for (const Asked& asked : all) {
    const std::string question =
        asked.question.size() > 24 ? asked.question.substr(0, 21) + "..." : asked.question;
    table.add({asked.document, question, human_count(asked.prompt_tokens),
               human_count(asked.hit_tokens[static_cast<size_t>(Tier::dram)]),
               human_count(asked.hit_tokens[static_cast<size_t>(Tier::nvme)]),
               human_duration(asked.cold), human_duration(asked.warm),
               fixed(ratio_of(seconds_of(asked.cold), seconds_of(asked.warm)), 1) + "x",
               human_bytes(asked.bytes), asked.bit_identical ? "identical" : "DIFFER"});
  }
  return table.text();
}
}  // namespace terrace
