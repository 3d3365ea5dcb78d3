// `terrace sim`: simulates what eviction policies would save on a trace, with two tiers of given
// sizes.
#include <cstdio>
#include <memory>

#include "tools/cli/output.h"
#include "tools/evaluation/commands.h"
#include "tools/evaluation/replay/sim_capacity.h"
#include "tools/evaluation/replay/sim_cluster.h"
#include "tools/evaluation/sim/tier_sim.h"

namespace terrace {
namespace {

struct SimArguments {
  TraceOption trace;
  uint64_t seed = 1;
  double dram_percent = 5;
  double nvme_percent = 20;
  std::vector<std::string> policies = {"lru", "value"};
  std::vector<std::string> forms;
  SimCapacities capacities;
  SimNodes cluster;
  TierSimOptions options = {.shards = 1, .saving = {}};
};

struct SimResult {
  std::string policy;
  StoredForm form;
  TierSimCounts counts;
};

StatusOr<std::vector<SimResult>> simulate(const SimArguments& arguments, const LoadedTrace& trace,
                                          const std::vector<StoredForm>& forms,
                                          bool progress_wanted) {
  const auto unique = static_cast<double>(unique_blocks(trace.requests));
  TierSimOptions options = arguments.options;
  options.block_tokens = trace.block_tokens;
  options.dram_blocks = static_cast<uint64_t>(unique * arguments.dram_percent / 100);
  options.nvme_blocks = static_cast<uint64_t>(unique * arguments.nvme_percent / 100);
  if (options.dram_blocks == 0) {
    return error(StatusCode::kInvalidArgument,
                 "dram-percent=" + fixed(arguments.dram_percent, 3) + " of " +
                     human_count(static_cast<uint64_t>(unique)) + " blocks is none: raise it");
  }
  constexpr size_t kStep = 256;
  const std::span<const TraceRequest> all = trace.requests;
  const std::vector<std::string> policies = split_at_commas(arguments.policies);
  Progress progress("simulate", all.size() * policies.size() * forms.size(), progress_wanted);
  std::vector<SimResult> results;
  for (const std::string& name : policies) {
    TERRACE_ASSIGN_OR_RETURN(const PolicyKind policy, policy_kind_of(name));
    for (const StoredForm& form : forms) {
      TierSimOptions its = options;
      its.dram_blocks = form.blocks(options.dram_blocks);
      its.nvme_blocks = form.blocks(options.nvme_blocks);
      its.saving = form.saving(options.saving);
      TierSim sim(policy, its);
      for (size_t at = 0; at < all.size(); at += kStep) {
        sim.run(all.subspan(at, std::min(kStep, all.size() - at)));
        progress.show(results.size() * all.size() + at, form.label(name));
      }
      results.push_back({name, form, sim.counts()});
    }
  }
  return results;
}

std::string percent(uint64_t part, uint64_t of) {
  return fixed(of == 0 ? 0 : 100 * static_cast<double>(part) / static_cast<double>(of), 2);
}

void print_text(const std::vector<SimResult>& results) {
  const TierSimCounts& first = results.front().counts;
  std::printf("%s requests, %s references to %s blocks\n", human_count(first.requests).c_str(),
              human_count(first.references).c_str(), human_count(first.unique).c_str());
  Table table({"policy", "dram hit %", "nvme hit %", "block hit %", "saved s", "of s",
               "dram writes %", "nvme writes %", "promotions"});
  for (const SimResult& result : results) {
    const TierSimCounts& c = result.counts;
    table.add({result.form.label(result.policy), fixed(c.prefix_percent(Tier::dram), 2),
               fixed(c.prefix_percent(Tier::nvme), 2), percent(c.block_hits, c.references),
               fixed(c.saved_s, 1), fixed(c.recompute_s, 1),
               percent(c.writes[static_cast<size_t>(Tier::dram)], c.references),
               percent(c.writes[static_cast<size_t>(Tier::nvme)], c.references),
               human_count(c.promotions)});
  }
  std::fputs(table.text().c_str(), stdout);
}

void print_all(const std::vector<SimResult>& results) {
  Json out = {{"command", "sim"}, {"ok", true}, {"policies", Json::array()}};
  for (const SimResult& result : results) {
    const TierSimCounts& c = result.counts;
    Json row = {{"policy", result.policy},
                {"requests", c.requests},
                {"references", c.references},
                {"unique_blocks", c.unique},
                {"block_hits", c.block_hits},
                {"dram_prefix_hits", c.prefix_hits[static_cast<size_t>(Tier::dram)]},
                {"nvme_prefix_hits", c.prefix_hits[static_cast<size_t>(Tier::nvme)]},
                {"recompute_s", c.recompute_s},
                {"saved_s", c.saved_s},
                {"dram_writes", c.writes[static_cast<size_t>(Tier::dram)]},
                {"nvme_writes", c.writes[static_cast<size_t>(Tier::nvme)]},
                {"promotions", c.promotions},
                {"policy_memory_bytes", c.policy_bytes}};
    if (!result.form.name.empty()) row["form"] = result.form.name;
    out["policies"].push_back(row);
  }
  print_json(out);
}

int run_sim(const SimArguments& arguments, const Globals& globals) {
  const StatusOr<std::vector<StoredForm>> forms = stored_forms(split_at_commas(arguments.forms));
  if (!forms.ok()) return report_failure(globals, "sim", forms.status());
  const StatusOr<LoadedTrace> trace = arguments.trace.load(arguments.seed);
  if (!trace.ok()) return report_failure(globals, "sim", trace.status());
  if (arguments.cluster.nodes > 0) {
    return run_sim_nodes(arguments.cluster, arguments.dram_percent, *trace, globals);
  }
  if (arguments.capacities.given()) {
    return run_sim_capacities(arguments.capacities, arguments.policies, *forms, *trace,
                              arguments.options.saving, globals);
  }
  const StatusOr<std::vector<SimResult>> results =
      simulate(arguments, *trace, *forms, !globals.json);
  if (!results.ok()) return report_failure(globals, "sim", results.status());
  if (globals.json) {
    print_all(*results);
  } else {
    print_text(*results);
  }
  return kExitOk;
}

void add_options(Command command, SimArguments* arguments) {
  arguments->trace.add_to(command, false);
  command.add_option("--seed", &arguments->seed, "Seed of a generated trace").show_default();
  command
      .add_option("--dram-percent", &arguments->dram_percent,
                  "Size of DRAM, in percent of the trace's distinct blocks")
      .range(0.001, 100.0)
      .show_default();
  const Option nodes = arguments->cluster.add_to(command);
  command
      .add_option("--nvme-percent", &arguments->nvme_percent,
                  "Size of NVMe, in percent of the trace's distinct blocks; 0: none")
      .range(0.0, 100.0)
      .show_default()
      .excludes(nodes);
  command
      .add_option("--policy", &arguments->policies,
                  "Eviction policies: learned, value or lru. With --capacity also the published "
                  "policies, or all")
      .show_default()
      .excludes(nodes);
  command
      .add_option("--form", &arguments->forms,
                  "The engines' encoding: plain, exact, hot, or several. Sizes count plain blocks")
      .excludes(nodes);
  arguments->capacities.add_to(command);
  TierSimOptions* const options = &arguments->options;
  command
      .add_option("--shards", &options->shards,
                  "Objects of each block, which are put in the order of a node. 0: the order of "
                  "published simulations")
      .range(0u, 64u)
      .show_default()
      .excludes(nodes);
  command
      .add_option("--promote-hits", &options->promote_hits,
                  "Hits on NVMe after which a block is promoted to DRAM")
      .range(1u, 255u)
      .show_default();
  command
      .add_option("--prefill-tokens-per-s", &options->saving.prefill_tokens_per_s,
                  "How fast the engine computes at the beginning of a prompt")
      .range(1.0, 1e9)
      .show_default();
  command
      .add_size("--kv-bytes-per-token", &options->saving.kv_bytes_per_token,
                "Bytes of KV of one token")
      .range(1.0, 1e9)
      .show_default();
  command
      .add_size("--dram-bytes-per-s", &options->saving.bytes_per_s[static_cast<size_t>(Tier::dram)],
                "Throughput of loads from DRAM")
      .range(1e3, 1e15)
      .show_default();
  command
      .add_size("--nvme-bytes-per-s", &options->saving.bytes_per_s[static_cast<size_t>(Tier::nvme)],
                "Throughput of loads from NVMe")
      .range(1e3, 1e15)
      .show_default();
}
}  // namespace

void add_sim(Command app, Invocation* invocation) {
  const Command command = app.add_command("sim", "Simulate eviction policies on a trace");
  auto arguments = std::make_shared<SimArguments>();
  add_options(command, arguments.get());
  command.footer(examples(
      "  terrace sim --trace generated --requests 2000\n"
      "  terrace sim --trace conversation.jsonl.gz\n"
      "  terrace sim --trace agents.kvt --dram-percent 1 --nvme-percent 5 --policy value "
      "--json\n"
      "  terrace sim --trace agents.kvt --policy all --capacity 0.1%,1%,5% --plot hits.png\n"
      "  terrace sim --trace generated --policy learned --capacity 2% --form plain,exact,hot\n"
      "  terrace sim --trace generated --nodes 8 --placement all --key-tokens 16 --ranks 8\n"
      "  terrace sim --trace conversation.jsonl.gz --nodes 32 --engines in-turn --unlimited\n"
      "  terrace sim generate --requests 5000 --output synthetic.kvt\n"));
  const auto generates = std::make_shared<bool>(false);
  add_sim_generate(command, invocation, generates);
  command.when_chosen([command, arguments, invocation, generates] {
    if (*generates) return;
    if (arguments->trace.name.empty()) command.refuse("--trace is required");
    arguments->cluster.check(command);
    const SimCapacities& one = arguments->capacities;
    if (arguments->cluster.nodes > 0 && (one.given() || one.csv || !one.plot.empty())) {
      command.refuse("--capacity, --csv and --plot are for one cache: leave them or --nodes out");
    }
    invocation->run = [arguments](const Globals& globals) { return run_sim(*arguments, globals); };
  });
}
}  // namespace terrace
