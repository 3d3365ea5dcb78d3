#include "tools/cli/try/finding.h"

#include <algorithm>
#include <optional>
#include <utility>

namespace terrace {
namespace {
constexpr int64_t kHitTokensMin = 16;  // fewer may be the start of an earlier prompt

std::vector<std::string> tiers_by_nodes(const TrialRecord& record) {
  std::vector<std::string> tiers;
  for (const std::string tier : {"hbm", "dram", "nvme", "shared"}) {
    if (record.loading.of("hits/" + tier) > 0) tiers.push_back(tier);
  }
  return tiers;
}

/// vLLM tells neither DRAM from HBM, nor NVMe from the shared tier.
std::vector<std::string> tiers_by_vllm(const TrialRecord& record) {
  const auto from = [&](const std::string& source) {
    return record.loading.of("prompt_tokens_cached_by_source/" + source) > 0;
  };
  std::vector<std::string> tiers;
  if (from("host") || from("p2p")) tiers.emplace_back("memory");
  if (from("disk")) tiers.emplace_back("disk");
  return tiers;
}

/// The engine counts the tokens of any connector, so a counter of Terrace must confirm them.
int64_t tokens_from_terrace(const TrialRecord& record) {
  const EngineAnswer& answer = record.second;
  if (!record.facts.has_adapter || record.loading.of("terrace_blocks_load_failed") > 0) return 0;
  const int64_t foreign_blocks =
      answer.foreign_tokens / std::max<int64_t>(1, record.facts.block_tokens);
  const bool confirmed = record.facts.engine == "vllm"
                             ? record.loading.of("terrace_blocks_loaded") > foreign_blocks
                             : !tiers_by_nodes(record).empty();
  const int64_t tokens = answer.external_tokens - answer.foreign_tokens;
  return confirmed && tokens >= kHitTokensMin ? tokens : 0;
}

/// For a request that may have got its KV from somewhere.
std::optional<TrialCause> cause_in_sources(const TrialRecord& record) {
  const EngineAnswer& answer = record.second;
  const std::string tokens = std::to_string(answer.external_tokens) + " tokens";
  const std::string served =
      tiers_by_nodes(record).empty()
          ? ""
          : " The nodes served objects meanwhile, so Terrace may be a level below it.";
  if (record.facts.engine.empty()) {
    return {{"no_counters", "The server does not report the source of its hits." + served +
                                " Give the URL of the engine instead of a router's, and start vLLM "
                                "without --disable-log-stats."}};
  }
  if (record.loading.of("terrace_blocks_load_failed") > 0) {
    return {{"load_failed",
             "The KV was stored, but its load failed or was late. The engine's log says why."}};
  }
  if (answer.external_tokens < kHitTokensMin) return std::nullopt;
  if (answer.foreign_tokens > 0) {
    return {{"other_traffic",
             "Other requests moved vLLM's counters, so the hits may be theirs. Try again when the "
             "server is idle."}};
  }
  if (record.facts.engine == "sglang" && record.facts.has_adapter) {
    return {{"other_nodes", "SGLang loaded " + tokens +
                                " from its backend, but no node of --node confirms that. Name the "
                                "engine's nodes with --node."}};
  }
  return {{"other_connector", "Another connector loaded " + tokens + "." + served}};
}

TrialCause cause_of_miss(const TrialRecord& record) {
  if (auto cause = cause_in_sources(record)) return *std::move(cause);
  const EngineFacts& facts = record.facts;
  const bool is_vllm = facts.engine == "vllm";
  const auto counted = [&](const std::string& name) {
    return record.saving.of(name) + record.loading.of(name) > 0;
  };
  if (!facts.has_adapter) {
    return {
        "no_connector",
        is_vllm
            ? R"(vLLM runs without Terrace's connector. Start it with --kv-transfer-config )"
              R"('{"kv_connector": "TerraceConnector", "kv_role": "kv_both"}'.)"
            : "SGLang runs without Terrace's adapter. Start it as docs/engines/sglang.md shows."};
  }
  if (is_own_hit(record.second)) {
    return {"own_cache",
            "The engine's own cache still had the prompt. Give --displace-tokens more than the "
            "size of that cache."};
  }
  if (record.first.prompt_tokens <= facts.block_tokens) {
    return {"short_prompt", "The prompt must be longer than a block of " +
                                std::to_string(facts.block_tokens) +
                                " tokens. Raise --tokens, or the server's context limit."};
  }
  const bool saved = record.saving.of(is_vllm ? "terrace_blocks_saved" : "nodes/writes") > 0;
  const bool lookup_failed = record.loading.of("terrace_lookups_failed") > 0;
  if (!record.node_failure.empty() &&
      (lookup_failed || !is_vllm || (!saved && counted("terrace_lookups")))) {
    return {"node_down",
            "A node does not answer. Start terraced, restart it if it hangs, or name the engine's "
            "nodes with --node."};
  }
  if (record.loading.of("terrace_tokens_not_worth_loading") > 0) {
    return {"not_worth_loading",
            "The KV was stored, but the connector expected computing to be faster. Raise --tokens, "
            "or set the connector's option always_load."};
  }
  if (lookup_failed) {
    return {"lookup_failed",
            "The engine's nodes did not answer its lookup in time. Check the connector's options "
            "endpoints and find_deadline."};
  }
  if (counted("terrace_blocks_save_failed") || counted("terrace_blocks_save_abandoned")) {
    return {"save_failed",
            "The nodes did not take the KV. The engine's log says why, and `terrace tier status` "
            "shows their room."};
  }
  if (!saved) {
    return {"not_saved",
            "The engine saved no KV within --timeout-ms. Look for \"Terrace caches nothing\" in "
            "its log, and check its option endpoints."};
  }
  if (record.loading.of("nodes/evicted") > 0) {
    return {"evicted",
            "The nodes have evicted the KV already. Enlarge their tiers, or lower --tokens."};
  }
  if (record.loading.of("terrace_loads_late") > 0) {
    return {"load_late",
            "The engine computed the prompt before its KV arrived. Raise --tokens, or check the "
            "link with `terrace doctor`."};
  }
  return {"not_found",
          "The engine saved KV, but did not load it. Raise --tokens, or see \"Hits are low\" in "
          "docs/operate/diagnose.md."};
}
}  // namespace

bool is_own_hit(const EngineAnswer& answer) {
  return answer.external_tokens == 0 &&
         2 * (answer.own_tokens - answer.foreign_tokens) >= answer.prompt_tokens;
}

TrialFinding finding_of(const TrialRecord& record) {
  TrialFinding finding;
  finding.answers_equal = record.second.text == record.first.text;
  finding.equals_own_hit =
      is_own_hit(record.repeated) && record.second.text == record.repeated.text;
  finding.hit_tokens = tokens_from_terrace(record);
  if (finding.hit_tokens == 0) {
    finding.cause = cause_of_miss(record);
    return finding;
  }
  finding.tiers = tiers_by_nodes(record);
  if (finding.tiers.empty()) finding.tiers = tiers_by_vllm(record);
  return finding;
}
}  // namespace terrace
