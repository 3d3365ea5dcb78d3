// `terrace advise`: which sizes of DRAM and NVMe a trace needs, and how many engines.
#include <algorithm>
#include <cstdio>

#include "base/system/cpu.h"
#include "tools/cli/output.h"
#include "tools/evaluation/commands.h"
#include "tools/evaluation/replay/advise_host.h"
#include "tools/evaluation/replay/trace_option.h"
#include "tools/evaluation/sim/engine_memory.h"
#include "tools/evaluation/sim/stored_form.h"
#include "tools/evaluation/sim/tier_advice.h"

namespace terrace {
namespace {

struct AdviseArguments {
  TraceOption trace;
  uint64_t seed = 1;
  std::string policy = name_of(kDefaultPolicy);
  std::string form = "plain";
  AdviceOptions options;
  double engine_bytes = 40.0 * (1 << 30);
  EngineMemory engine;
  HostQuestion question;
};

/// The requests as the engines see them, with the hits of the advised tiers or without.
struct EngineLoad {
  double requests_per_s = 0;
  double largest_tokens = 0;
  double mean = 0;  // token_iterations()
};

EngineLoad load_of(const AdviseArguments& arguments, const LoadedTrace& trace, double hit_share) {
  EngineLoad load;
  for (const TraceRequest& request : trace.requests) {
    const auto loaded =
        static_cast<uint64_t>(hit_share * static_cast<double>(request.input_tokens));
    const EngineRequest its{request.input_tokens, request.output_tokens, loaded};
    load.mean += token_iterations(its, arguments.engine.prefill_tokens);
    load.largest_tokens = std::max(
        load.largest_tokens, static_cast<double>(request.input_tokens + request.output_tokens));
  }
  const auto count = static_cast<double>(trace.requests.size());
  const Nanos span = trace.requests.back().time - trace.requests.front().time;
  load.mean /= count;
  load.requests_per_s = count / std::max(seconds_of(span), 1.0);
  return load;
}

class AdviceReport {
 public:
  AdviceReport(const AdviseArguments& arguments, const LoadedTrace& trace, const TierAdvice& advice)
      : arguments_(arguments), advice_(advice) {
    for (const TraceRequest& request : trace.requests) {
      tokens_ += static_cast<double>(request.input_tokens);
      has_answers_ = has_answers_ || request.output_tokens > 0;
    }
    without_ = load_of(arguments, trace, 0);
    with_ = load_of(arguments, trace, hit_share(advice.best));
  }
  Json to_json() const;
  void print() const;
  bool reached() const { return advice_.goal_s == arguments_.options.goal_s; }

 private:
  uint64_t bytes(uint64_t blocks) const {
    return static_cast<uint64_t>(static_cast<double>(blocks) * arguments_.options.block_tokens *
                                 arguments_.options.saving.kv_bytes_per_token);
  }
  double hit_share(const SizedTiers& tiers) const {
    return tokens_ > 0 ? tiers.hit_tokens / tokens_ : 0;
  }
  void print_writes() const;
  Json json_of_tiers(const SizedTiers& tiers) const;
  Json json_of_engines(const EngineLoad& load) const;
  std::string engines_text(const EngineLoad& load) const;
  uint64_t engines(const EngineLoad& load) const {
    return engines_needed(arguments_.engine, load.mean, load.requests_per_s, load.largest_tokens);
  }

  const AdviseArguments& arguments_;
  const TierAdvice& advice_;
  double tokens_ = 0;  // of all prompts
  EngineLoad without_;
  EngineLoad with_;
  bool has_answers_ = false;  // the trace has their lengths
};

Json AdviceReport::json_of_tiers(const SizedTiers& tiers) const {
  return {{"dram_bytes", bytes(tiers.dram_blocks)},
          {"nvme_bytes", bytes(tiers.nvme_blocks)},
          {"first_token_s", tiers.first_token_s},
          {"hit_share", hit_share(tiers)},
          {"nvme_written_bytes_per_day", static_cast<uint64_t>(tiers.nvme_bytes_per_day)},
          {"write_budget_bytes_per_day", static_cast<uint64_t>(tiers.write_budget)},
          {"storage_per_month", tiers.storage_month},
          {"compute_per_month", tiers.compute_month}};
}

Json AdviceReport::json_of_engines(const EngineLoad& load) const {
  return {{"requests_per_s", load.requests_per_s},
          {"stable_requests_per_s_per_engine", stable_requests_per_s(arguments_.engine, load.mean)},
          {"engines_needed", engines(load)}};
}

Json AdviceReport::to_json() const {
  Json out = {{"command", "advise"},
              {"ok", true},
              {"goal_reached", reached()},
              {"goal_s", advice_.goal_s},
              {"best", json_of_tiers(advice_.best)},
              {"no_cache", json_of_tiers(advice_.none)},
              {"gain_per_month_of_one_more_gib",
               {{"dram", advice_.dram_gib_gain}, {"nvme", advice_.nvme_gib_gain}}},
              {"tried", Json::array()},
              {"by_write_budget", Json::array()}};
  for (const SizedTiers& tiers : advice_.by_budget)
    out["by_write_budget"].push_back(json_of_tiers(tiers));
  for (const SizedTiers& tiers : advice_.tried) out["tried"].push_back(json_of_tiers(tiers));
  out["engine_memory"] = {{"with_cache", json_of_engines(with_)},
                          {"no_cache", json_of_engines(without_)},
                          {"counts_answers", has_answers_}};
  return out;
}

std::string AdviceReport::engines_text(const EngineLoad& load) const {
  const uint64_t needed = engines(load);
  if (needed == 0) {
    return "a request of " + human_count(static_cast<uint64_t>(load.largest_tokens)) +
           " tokens does not fit into the KV memory of an engine (--engine-memory)";
  }
  return human_count(needed) + (needed == 1 ? " engine" : " engines") + " (each can serve " +
         fixed(stable_requests_per_s(arguments_.engine, load.mean), 2) + " of " +
         fixed(load.requests_per_s, 2) + " requests per second)";
}

void AdviceReport::print_writes() const {
  Table table({"write budget/day", "written to nvme/day", "drive writes/day", "hit tokens"});
  const auto add = [&](const SizedTiers& tiers) {
    table.add(
        {tiers.write_budget > 0 ? human_bytes(static_cast<uint64_t>(tiers.write_budget)) : "none",
         human_bytes(static_cast<uint64_t>(tiers.nvme_bytes_per_day)),
         fixed(tiers.nvme_bytes_per_day / static_cast<double>(bytes(tiers.nvme_blocks)), 1),
         fixed(100 * hit_share(tiers), 1) + "%"});
  };
  if (advice_.best.write_budget > 0) add(advice_.best);
  std::ranges::for_each(advice_.by_budget, add);
  std::printf("\nWear of nvme with the advised sizes:\n%s", table.text().c_str());
}

void AdviceReport::print() const {
  const std::string percentile = fixed(arguments_.options.percentile, 0) + "% of answers";
  Table table(
      {"", "dram", "nvme", percentile + " begin within, s", "storage/month", "compute/month"});
  const auto add = [&](const std::string& name, const SizedTiers& tiers) {
    table.add({name, human_bytes(bytes(tiers.dram_blocks)), human_bytes(bytes(tiers.nvme_blocks)),
               fixed(tiers.first_token_s, 3), fixed(tiers.storage_month, 0),
               fixed(tiers.compute_month, 0)});
  };
  add("advice", advice_.best);
  constexpr size_t kShown = 4;
  for (size_t i = 1; i < std::min(advice_.tried.size(), kShown); ++i) add("next", advice_.tried[i]);
  add("no cache", advice_.none);
  std::fputs(table.text().c_str(), stdout);
  if (!reached()) {
    std::printf("\nNo size reaches the goal of %s s. This is the cheapest that reaches %s s.\n",
                fixed(arguments_.options.goal_s, 3).c_str(), fixed(advice_.goal_s, 3).c_str());
  }
  if (!advice_.by_budget.empty()) print_writes();
  std::printf("\nOne more GiB, saved per month after its price: dram %s, nvme %s\n",
              fixed(advice_.dram_gib_gain, 2).c_str(), fixed(advice_.nvme_gib_gain, 2).c_str());
  std::printf("KV memory of the engines: %s\n  without a cache: %s\n", engines_text(with_).c_str(),
              engines_text(without_).c_str());
  if (!has_answers_) std::puts("  for prompts only: the trace has no lengths of answers");
}

/// With the options that both questions have.
HostQuestion host_question_of(const AdviseArguments& arguments, const LoadedTrace& trace) {
  HostQuestion question = arguments.question;
  question.host.model = arguments.options.saving;
  question.host.block_tokens = trace.block_tokens;
  question.host.gpu_bytes = arguments.engine_bytes;
  question.host.step_tokens = arguments.engine.prefill_tokens;
  question.goal_s = arguments.options.goal_s;
  question.percentile = arguments.options.percentile;
  question.seed = arguments.seed;
  return question;
}

int run_advise(AdviseArguments* arguments, const Globals& globals) {
  const StatusOr<PolicyKind> policy = policy_kind_of(arguments->policy);
  if (!policy.ok()) return report_failure(globals, "advise", policy.status());
  const StatusOr<StoredForm> form = stored_form(arguments->form);
  if (!form.ok()) return report_failure(globals, "advise", form.status());
  const SimulatedHost& host = arguments->question.host;
  const Status usage = arguments->question.check();
  if (!usage.ok()) return report_failure(globals, "advise", usage);
  const StatusOr<LoadedTrace> trace = arguments->trace.load(arguments->seed);
  if (!trace.ok()) return report_failure(globals, "advise", trace.status());
  if (unique_blocks(trace->requests) == 0) {
    return report_failure(
        globals, "advise",
        error(StatusCode::kInvalidArgument, "trace '" + arguments->trace.name + "' has no blocks"));
  }
  if (host.dram_bytes > 0) {
    return advise_host(host_question_of(*arguments, *trace), *trace, globals);
  }
  AdviceOptions& options = arguments->options;
  options.policy = *policy;
  options.block_tokens = trace->block_tokens;
  options.threads = std::clamp(static_cast<uint32_t>(count_cpus({})), 1U, trace->simulations_max);
  arguments->engine.tokens = arguments->engine_bytes / options.saving.kv_bytes_per_token;
  options.saving = form->saving(options.saving);  // only now: an engine holds its KV plain
  Progress progress("advise", 1000, !globals.json);
  const TierAdvice advice = advise_tiers(trace->requests, options, [&](size_t done, size_t all) {
    progress.show(1000 * done / all, human_count(done) + " sizes simulated");
  });
  const AdviceReport report(*arguments, *trace, advice);
  globals.json ? print_json(report.to_json()) : report.print();
  return report.reached() ? kExitOk : kExitNo;
}

void add_prices(Command command, CapacityPrices* prices, const Option& of_host) {
  command
      .add_option("--dram-price", &prices->dram_gib_month,
                  "Price of one GiB of DRAM for a month, in any currency")
      .excludes(of_host)
      .range(0.0, 1e9)
      .show_default();
  command
      .add_option("--nvme-price", &prices->nvme_gib_month, "Price of one GiB of NVMe for a month")
      .excludes(of_host)
      .range(0.0, 1e9)
      .show_default();
  command.add_option("--compute-price", &prices->compute_hour, "Price of one engine for an hour")
      .excludes(of_host)
      .range(0.0, 1e9)
      .show_default();
}

void add_engine(Command command, AdviseArguments* arguments, const Option& of_host) {
  command
      .add_option("--prefill-tokens-per-s", &arguments->options.saving.prefill_tokens_per_s,
                  "How fast an engine computes at the beginning of a prompt")
      .range(1.0, 1e9)
      .show_default();
  command
      .add_option("--attention-tokens", &arguments->options.saving.position_scale_tokens,
                  "The position at which a token takes twice as long to compute")
      .range(1.0, 1e12)
      .show_default();
  command
      .add_size("--kv-bytes-per-token", &arguments->options.saving.kv_bytes_per_token,
                "Bytes of KV of one token")
      .range(1.0, 1e9)
      .show_default();
  command.add_size("--engine-memory", &arguments->engine_bytes, "Memory of one engine for KV")
      .range(1.0, 1e15)
      .show_default();
  command
      .add_duration("--iteration", &arguments->engine.iteration_s,
                    "Mean time of an engine's iteration")
      .excludes(of_host)
      .range(1e-6, 1e3)
      .show_default();
  command
      .add_option("--prefill-chunk", &arguments->engine.prefill_tokens,
                  "Tokens of a prompt that an iteration computes")
      .range(uint64_t{1}, uint64_t{1} << 32)
      .show_default();
}
}  // namespace

void add_advise(Command app, Invocation* invocation) {
  const Command command = app.add_command(
      "advise", "Find the cheapest sizes of DRAM and NVMe, and the number of engines, for a trace");
  auto arguments = std::make_shared<AdviseArguments>();
  arguments->trace.add_to(command);
  command.add_option("--seed", &arguments->seed, "Seed of a generated trace, and of the users")
      .show_default();
  command
      .add_duration("--goal", &arguments->options.goal_s,
                    "Goal for the time to first token. Only with --host-dram do engines get busy")
      .range(0.0, 1e6)
      .show_default();
  command
      .add_option("--percentile", &arguments->options.percentile,
                  "Percentage of the requests that must reach the goal")
      .range(1.0, 100.0)
      .show_default();
  const Option of_host = arguments->question.add_to(command);
  command.add_option("--policy", &arguments->policy, "Eviction policy of the nodes")
      .excludes(of_host)
      .show_default();
  command.add_option("--form", &arguments->form, "The engines' encoding: plain, exact or hot")
      .excludes(of_host)
      .show_default();
  command
      .add_size("--write-budget", &arguments->options.write_budget,
                "Bytes that all nodes together may write to nvme in a day. 0: no limit")
      .excludes(of_host)
      .range(0.0, 1e18);
  add_prices(command, &arguments->options.prices, of_host);
  add_engine(command, arguments.get(), of_host);
  command.footer(examples(
      "  terrace advise --trace generated --goal 2s\n"
      "  terrace advise --trace conversation.jsonl.gz --goal 800ms --write-budget 20TiB\n"
      "  terrace advise --trace agents.kvt --dram-price 3.5 --nvme-price 0.1 --json\n"
      "  terrace advise --trace agents.kvt --goal 10s --host-dram 128GiB --host-nvme 4TB\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) {
      return run_advise(arguments.get(), globals);
    };
  });
}
}  // namespace terrace
