#include "tools/cli/try/trial.h"

#include <algorithm>
#include <array>
#include <cstdio>
#include <map>
#include <utility>

#include "base/system/prng.h"
#include "proto/tiers.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/node_round.h"
#include "tools/cli/output.h"
#include "tools/cli/stop_signal.h"

namespace terrace {
namespace {
constexpr int kTrialAnswerTokens = 8;
constexpr int64_t kTrialSpareTokens = 24;  // of the context: the answer, and a prompt's variation
constexpr int64_t kTrialTokensMin = 528;   // two whole runs; HiCache ignores short prompts
constexpr int64_t kTrialTokensMax = 8192;
constexpr Nanos kLongEnoughPrefill = seconds(1);
constexpr Nanos kDisplacingTimeMax = seconds(120);
constexpr Nanos kTrialPollPeriod = milliseconds(250);
constexpr std::array kGoods = {"cup", "box", "key", "bag", "map", "pen", "hat"};
constexpr int64_t kProbeLines = kGoods.size();

/// No cache has this prompt. Its answer repeats words from its start, so the answer depends on the
/// loaded KV, and rounding seldom changes it.
std::string fresh_prompt(int64_t lines, Prng* random) {
  std::string text;
  for (int i = 0; i < 4; ++i) text += "w" + std::to_string(100 + random->below(200)) + " ";
  text += "\nThe secret phrase is: seven green horses sing under the old stone bridge at night.\n";
  for (int64_t line = 0; line < lines; ++line) {
    text += std::string("I see a ") + kGoods[static_cast<size_t>(line) % kGoods.size()] + ".\n";
  }
  return text + "The secret phrase is: seven green";
}

class TrialSteps {
 public:
  TrialSteps(EngineServer* server, const TrialOptions& options, const Globals& globals)
      : server_(server), options_(options), globals_(globals), nodes_(globals, Scope::cluster) {
    record_.facts = server->facts();
  }

  StatusOr<TrialRecord> run() {
    say("Warming the engine up");
    TERRACE_RETURN_IF_ERROR(measure_lines());
    TERRACE_ASSIGN_OR_RETURN(const int64_t tokens, warm_up());
    const std::string prompt = prompt_of(tokens);
    TERRACE_ASSIGN_OR_RETURN(NamedCounts before, sample());
    say("Asking with a new prompt");
    TERRACE_ASSIGN_OR_RETURN(record_.first, server_->ask(prompt, kTrialAnswerTokens));
    say("Waiting until its KV is saved");
    TERRACE_RETURN_IF_ERROR(await_saves(before));
    TERRACE_ASSIGN_OR_RETURN(record_.repeated, server_->ask(prompt, kTrialAnswerTokens));
    say("Emptying the engine's own cache");
    TERRACE_RETURN_IF_ERROR(empty_cache(tokens));
    nodes_ = NodeRound(globals_, Scope::cluster);  // a node that has failed may be back
    TERRACE_ASSIGN_OR_RETURN(before, sample());
    say("Asking again");
    TERRACE_ASSIGN_OR_RETURN(record_.second, server_->ask(prompt, kTrialAnswerTokens));
    TERRACE_ASSIGN_OR_RETURN(const NamedCounts after, sample());
    record_.loading = after.since(before);
    record_.node_failure = nodes_.first_failure().message();
    return std::move(record_);
  }

 private:
  void say(const std::string& step) const {
    if (!globals_.json) std::fprintf(stderr, "%s ...\n", step.c_str());
  }

  /// Learns how many tokens the server's tokenizer makes of a prompt.
  Status measure_lines() {
    Prng same = random_;  // the two prompts differ only in their lines
    TERRACE_ASSIGN_OR_RETURN(frame_tokens_, server_->prefill(fresh_prompt(0, &same)));
    TERRACE_ASSIGN_OR_RETURN(const int64_t longer,
                             server_->prefill(fresh_prompt(kProbeLines, &random_)));
    probe_tokens_ = std::max(kProbeLines, longer - frame_tokens_);
    return ok_status();
  }

  std::string prompt_of(int64_t tokens) {
    return fresh_prompt((tokens - frame_tokens_) * kProbeLines / probe_tokens_, &random_);
  }

  /// Sends ever longer prompts, because an engine compiles kernels for new lengths. A slow engine
  /// ends that early. Returns the tokens for the trial's prompt.
  StatusOr<int64_t> warm_up() {
    const EngineFacts& facts = record_.facts;
    int64_t least =
        std::max(kTrialTokensMin, std::min(facts.block_tokens, kTrialTokensMax) * 5 / 2);
    int64_t most = std::max(least, facts.context_tokens > 0 ? kTrialTokensMax : 2000);
    if (options_.tokens > 0) least = most = options_.tokens;
    if (facts.context_tokens > 0) most = std::min(most, facts.context_tokens - kTrialSpareTokens);
    for (int64_t tokens = std::min(most, kTrialTokensMin / 4);;
         tokens = std::min(most, 2 * tokens)) {
      TERRACE_ASSIGN_OR_RETURN(EngineAnswer answer, server_->ask(prompt_of(tokens), 2));
      if (tokens == most) return most;
      if (answer.first_token < kLongEnoughPrefill) continue;
      // That time may have been the compiler's.
      TERRACE_ASSIGN_OR_RETURN(answer, server_->ask(prompt_of(tokens), 1));
      if (answer.first_token >= kLongEnoughPrefill) return std::min(most, std::max(least, tokens));
    }
  }

  /// The counters of the engine and the nodes. A short request comes first, because an idle engine
  /// neither advances its saves nor reports them. It also pays for the adapter's check of the
  /// weights after a reset.
  StatusOr<NamedCounts> sample() {
    TERRACE_RETURN_IF_ERROR(server_->prefill("Hello there").status());
    wait_for_stop(kTrialPollPeriod);
    TERRACE_ASSIGN_OR_RETURN(NamedCounts counts, server_->counters());
    const auto replies = nodes_.ask<proto::TierStatusReply>([this](const std::string& node) {
      return admin_call<proto::TierAdmin>(globals_, node, proto::TierStatusRequest(),
                                          &proto::TierAdmin::Stub::TierStatus);
    });
    for (const auto& [node, reply] : replies) last_replies_[node] = reply;
    for (const auto& [node, reply] : last_replies_) {
      for (const auto& tier : reply.tiers()) {
        counts.values["hits/" + tier.tier()] += static_cast<int64_t>(tier.hits());
        counts.values["nodes/writes"] += static_cast<int64_t>(tier.writes());
      }
      if (reply.misses().count("evicted") == 0) continue;
      counts.values["nodes/evicted"] += static_cast<int64_t>(reply.misses().at("evicted"));
    }
    return counts;
  }

  /// Until the saves have begun and then stand still, or for --timeout-ms.
  Status await_saves(const NamedCounts& before) {
    const EngineFacts& facts = record_.facts;
    const bool counts_blocks = facts.engine == "vllm" && facts.has_adapter;
    const int64_t least =
        counts_blocks ? (record_.first.prompt_tokens - 1) / std::max<int64_t>(1, facts.block_tokens)
                      : 1;
    const Nanos end = clock_.now() + milliseconds(globals_.timeout_ms);
    for (int64_t earlier = -1;;) {
      TERRACE_ASSIGN_OR_RETURN(const NamedCounts now, sample());
      record_.saving = now.since(before);
      const int64_t saved =
          record_.saving.of(counts_blocks ? "terrace_blocks_saved" : "nodes/writes");
      const bool expects_more = facts.has_adapter && saved < least &&
                                record_.saving.of("terrace_blocks_save_failed") == 0;
      if ((saved == earlier && !expects_more) || clock_.now() >= end) return ok_status();
      earlier = saved;
    }
  }

  Status empty_cache(int64_t prompt_tokens) {
    if (options_.displace_tokens > 0) return displace(options_.displace_tokens, prompt_tokens);
    Status reset = reset_when_idle();
    if (reset.code() == StatusCode::kUnauthenticated)
      return error(reset.code(), reset.message() + ", or use --displace-tokens");
    if (reset.code() != StatusCode::kUnimplemented) return reset;
    const int64_t tokens = record_.facts.cache_tokens * 11 / 10;
    if (tokens > 0 && time_for(tokens) <= kDisplacingTimeMax)
      return displace(tokens, prompt_tokens);
    return error(StatusCode::kFailedPrecondition,
                 reset.message() +
                     ". Start vLLM with VLLM_SERVER_DEV_MODE=1, or add --displace-tokens " +
                     (tokens == 0 ? "with the size of the engine's cache"
                                  : std::to_string(tokens) + ", which takes about " +
                                        human_duration(time_for(tokens))));
  }

  Status reset_when_idle() {
    const Nanos end = clock_.now() + options_.wait;
    do {
      TERRACE_ASSIGN_OR_RETURN(const bool is_empty, server_->reset_cache());
      if (is_empty) return ok_status();
      wait_for_stop(kTrialPollPeriod);
    } while (clock_.now() < end);
    return error(StatusCode::kUnavailable,
                 server_->url() +
                     " refuses to empty its cache, as it does while requests run. "
                     "Stop other traffic, raise --wait, or use --displace-tokens");
  }

  Nanos time_for(int64_t tokens) const {
    const double prompts =
        static_cast<double>(tokens) / static_cast<double>(record_.first.prompt_tokens);
    return milliseconds(static_cast<int64_t>(
        std::min(1e12, 1e3 * seconds_of(record_.first.first_token) * prompts)));
  }

  Status displace(int64_t tokens, int64_t prompt_tokens) {
    say("Displacing it with " + human_count(static_cast<uint64_t>(tokens)) +
        " tokens of other prompts, for about " + human_duration(time_for(tokens)));
    Progress progress("displacing", static_cast<uint64_t>(tokens), !globals_.json);
    const int64_t block = std::max<int64_t>(1, record_.facts.block_tokens);
    while (record_.displaced_tokens < tokens) {
      TERRACE_ASSIGN_OR_RETURN(const int64_t sent, server_->prefill(prompt_of(prompt_tokens)));
      // The engine uses a partial block again at once.
      record_.displaced_tokens += sent < block ? sent : sent / block * block;
      progress.show(static_cast<uint64_t>(record_.displaced_tokens));
    }
    return ok_status();
  }

  EngineServer* server_;
  const TrialOptions& options_;
  const Globals& globals_;
  NodeRound nodes_;
  std::map<std::string, proto::TierStatusReply> last_replies_;  // no sum falls when a node fails
  SystemClock clock_;
  Prng random_{static_cast<uint64_t>(clock_.now().count())};
  int64_t frame_tokens_ = 0;  // of a prompt without lines
  int64_t probe_tokens_ = 1;  // of kProbeLines lines
  TrialRecord record_;
};
}  // namespace

StatusOr<TrialRecord> run_trial(EngineServer* server, const TrialOptions& options,
                                const Globals& globals) {
  return TrialSteps(server, options, globals).run();
}
}  // namespace terrace
