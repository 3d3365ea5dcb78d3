#include "tools/evaluation/replay/sim_cluster.h"

#include <algorithm>
#include <cstdio>

#include "cluster/cluster_view.h"
#include "tools/cli/output.h"
#include "tools/evaluation/replay/sim_capacity.h"
#include "tools/evaluation/sim/cluster_sim.h"

namespace terrace {
namespace {

// In the order of their enums.
const std::vector<std::string> kSimPlacementNames = {"prompt", "no-copies", "fixed-depth", "hash"};
const std::vector<std::string> kSimEnginesNames = {"dedicated", "in-turn", "by-cache", "sticky",
                                                   "one-busy"};
const std::vector<std::string> kSimEventNames = {"death", "join", "drain", "restart"};
constexpr uint64_t kSimulatedLearnerBytes = 16 << 20;  // of a node that evicts
constexpr uint64_t kSimulatedKeysMax = 1 << 22;        // of one request on one rank

/// The values that a list of words names. "all" and "none" are words too.
template <class Enum>
StatusOr<std::vector<Enum>> values_named(const std::string& option,
                                         const std::vector<std::string>& words,
                                         const std::vector<std::string>& names) {
  std::vector<Enum> values;
  for (const std::string& word : split_at_commas(words)) {
    std::string valid = "all";
    bool known = word == "none" && option == "event";
    for (size_t i = 0; i < names.size(); ++i) {
      valid += ", " + names[i];
      if (word != names[i] && word != "all") continue;
      known = true;
      const auto value = static_cast<Enum>(i);
      if (std::find(values.begin(), values.end(), value) == values.end()) values.push_back(value);
    }
    if (!known) {
      return error(StatusCode::kInvalidArgument, option + " '" + word + "': want one of " + valid);
    }
  }
  return values;
}

StatusOr<uint32_t> keys_per_block(uint32_t key_tokens, const CacheTrace& trace) {
  if (key_tokens == 0) return 1u;
  if (trace.block_tokens() % key_tokens != 0) {
    return error(StatusCode::kInvalidArgument,
                 "key-tokens=" + std::to_string(key_tokens) + " does not divide the " +
                     std::to_string(trace.block_tokens()) +
                     " tokens of the trace's blocks: choose a number that does");
  }
  const uint32_t keys = trace.block_tokens() / key_tokens;
  for (const BlockRequest& request : trace.requests()) {
    if (request.blocks.size() * keys <= kSimulatedKeysMax) continue;
    return error(StatusCode::kInvalidArgument,
                 "key-tokens=" + std::to_string(key_tokens) + " gives a request more than " +
                     human_count(kSimulatedKeysMax) + " keys: raise it");
  }
  return keys;
}

StatusOr<ClusterSimOptions> cluster_options(const SimNodes& arguments, double dram_percent,
                                            const CacheTrace& trace) {
  ClusterSimOptions options{arguments.nodes, arguments.clients};
  options.engines = static_cast<SimEngines>(
      std::find(kSimEnginesNames.begin(), kSimEnginesNames.end(), arguments.engines) -
      kSimEnginesNames.begin());
  options.ranks = arguments.ranks;
  TERRACE_ASSIGN_OR_RETURN(options.keys_per_block, keys_per_block(arguments.key_tokens, trace));
  if (arguments.unlimited) return options;
  options.capacity =
      static_cast<uint64_t>(static_cast<double>(trace.unique_blocks()) * dram_percent / 100);
  if (options.capacity < options.nodes) {
    return error(StatusCode::kInvalidArgument,
                 "dram-percent=" + fixed(dram_percent, 3) + " of " +
                     human_count(trace.unique_blocks()) +
                     " blocks is less than one for each node: raise it, or add --unlimited");
  }
  if (const uint64_t bytes = options.nodes * kSimulatedLearnerBytes; bytes > memory_for_traces()) {
    return error(StatusCode::kResourceExhausted,
                 "the policies of " + human_count(options.nodes) + " nodes need " +
                     human_bytes(bytes) + ", and " + human_bytes(memory_for_traces()) +
                     " are free: lower --nodes, or add --unlimited");
  }
  return options;
}

/// One line of the results.
struct ClusterFigure {
  std::string field;  // in JSON
  std::string label;
  std::optional<double> value;  // nullopt: it does not apply to the placement
  int decimals = 1;
};

double ratio_of(uint64_t part, uint64_t all) {
  return all == 0 ? 0 : static_cast<double>(part) / static_cast<double>(all);
}

void add_lead(const PolicyLead& lead, double hits, std::vector<ClusterFigure>* figures) {
  // A share of a smaller lead would be noise.
  const double alone = lead.one_node - lead.one_node_lru;
  const auto kept = alone >= 0.01 ? std::optional((hits - lead.lru) / alone) : std::nullopt;
  figures->insert(figures->end(),
                  {{"lru_hit_percent", "  with LRU", 100 * lead.lru, 2},
                   {"one_node_hit_percent", "  one node with all memory", 100 * lead.one_node, 2},
                   {"one_node_lru_hit_percent", "  the same with LRU", 100 * lead.one_node_lru, 2},
                   {"lead_kept", "  share of its lead over LRU", kept, 2}});
}

std::vector<ClusterFigure> figures_of(const ClusterReport& report, uint32_t nodes) {
  const ClusterCounts& c = report.counts;
  std::vector<ClusterFigure> figures = {{"hit_percent", "hits, % of tokens", 100 * report.hits, 2}};
  if (report.lead) add_lead(*report.lead, report.hits, &figures);
  figures.insert(
      figures.end(),
      {{"death_worst_percent", "% that remain at once: worst node dies", 100 * report.death_worst},
       {"death_mean_percent", "  mean node dies", 100 * report.death_mean}});
  for (const EventEffect& effect : report.events) {
    const std::string& name = kSimEventNames[static_cast<size_t>(effect.event)];
    if (effect.event == SimEvent::death) continue;  // one node at one time says less than the above
    figures.push_back({name + "_at_once_percent", "  " + name, 100 * effect.at_once});
  }
  for (const EventEffect& effect : report.events) {
    const std::string& name = kSimEventNames[static_cast<size_t>(effect.event)];
    const char* const heading = &effect == report.events.data() ? "% in the time after: " : "  ";
    figures.push_back({name + "_afterwards_percent", heading + name, 100 * effect.afterwards});
  }
  const auto searched = [&c](double value) {
    return c.asked > 0 ? std::optional(value) : std::nullopt;
  };
  const auto each = [&](uint64_t count) { return searched(ratio_of(count, c.requests)); };
  const auto most = [&](uint64_t count) { return searched(static_cast<double>(count)); };
  const double found = c.held_tokens == 0 ? 1 : ratio_of(c.hit_tokens, c.held_tokens);
  figures.insert(
      figures.end(),
      {{"fullest", "fullest node / mean", report.fullest, 2},
       {"copied", "bytes copied / bytes stored", ratio_of(c.copied_blocks, c.stored_blocks), 2},
       {"local_percent", "bytes on the own host, %",
        searched(100 * ratio_of(c.local_blocks, c.moved_blocks))},
       {"found_percent", "found, % of what asking all finds", searched(100 * found), 2},
       {"asked_mean", "nodes asked per lookup", each(c.asked)},
       {"asked_max", "  at most", most(c.asked_max), 0},
       {"rounds_mean", "round trips to other hosts per lookup", each(c.rounds)},
       {"rounds_max", "  at most", most(c.rounds_max), 0},
       {"over_two_rounds_percent", "  over two, % of lookups", each(100 * c.over_two_rounds), 2},
       {"hints_mean", "hints sent per lookup", each(c.hint_messages)},
       {"connections_mean", "sessions per node", searched(ratio_of(c.connections, nodes)), 0},
       {"connections_max", "  at most", most(c.connections_max), 0}});
  return figures;
}

struct PlacementFigures {
  std::string name;
  std::vector<ClusterFigure> figures;
};

StatusOr<std::vector<PlacementFigures>> simulate_placements(const SimNodes& arguments,
                                                            double dram_percent,
                                                            const CacheTrace& trace, bool quiet) {
  TERRACE_ASSIGN_OR_RETURN(
      const auto placements,
      values_named<SimPlacement>("placement", arguments.placements, kSimPlacementNames));
  TERRACE_ASSIGN_OR_RETURN(const auto events,
                           values_named<SimEvent>("event", arguments.events, kSimEventNames));
  TERRACE_ASSIGN_OR_RETURN(ClusterSimOptions options,
                           cluster_options(arguments, dram_percent, trace));
  const size_t passes = placements.size() * cluster_sim_passes(options, events.size());
  Progress progress("simulate", passes * trace.requests().size(), !quiet);
  uint64_t done = 0;
  std::vector<PlacementFigures> results;
  for (const SimPlacement placement : placements) {
    const std::string& name = kSimPlacementNames[static_cast<size_t>(placement)];
    options.placement = placement;
    const ClusterReport report =
        simulate_cluster(trace, options, events, [&] { progress.show(++done, name); });
    results.push_back({name, figures_of(report, options.nodes)});
  }
  return results;
}

void print_placements(const std::vector<PlacementFigures>& results) {
  std::vector<std::string> header = {"placement"};
  for (const PlacementFigures& result : results) header.push_back(result.name);
  Table table(header);
  for (size_t i = 0; i < results[0].figures.size(); ++i) {
    std::vector<std::string> row = {results[0].figures[i].label};
    for (const PlacementFigures& result : results) {
      const ClusterFigure& figure = result.figures[i];
      row.push_back(figure.value ? fixed(*figure.value, figure.decimals) : "-");
    }
    table.add(row);
  }
  std::fputs(table.text().c_str(), stdout);
}
}  // namespace

Option SimNodes::add_to(Command command) {
  const Option count =
      command.add_option("--nodes", &nodes, "Simulate a cluster; its nodes share --dram-percent")
          .range(2u, kClusterNodesMax);
  options = {
      command.add_flag("--unlimited", &unlimited, "With --nodes: the nodes never evict"),
      command
          .add_option("--placement", &placements,
                      "With --nodes: prompt (what clients do), no-copies, fixed-depth, hash, "
                      "several with commas, or all")
          .show_default(),
      command
          .add_option("--engines", &engines,
                      "With --nodes: on hosts without a node, or on the nodes' hosts and chosen in "
                      "turn, by the longest stored prefix, by conversation, or always the same")
          .one_of(kSimEnginesNames)
          .show_default(),
      command
          .add_option("--clients", &clients,
                      "With --nodes: the number of engines; default: one per node")
          .range(1u, 1'000'000u),
      command
          .add_option("--event", &events,
                      "With --nodes: death, join, drain, restart, several with commas, all or none")
          .show_default(),
      command
          .add_option("--key-tokens", &key_tokens,
                      "With --nodes: the engines' block size, if it is below the trace's")
          .range(1u, kTraceBlockTokensMax),
      command
          .add_option("--ranks", &ranks,
                      "With --nodes: the number of ranks, each with its own key for a block")
          .range(1u, 1024u)
          .show_default()};
  return count;
}

void SimNodes::check(Command command) const {
  const auto given = [](const Option& option) { return option.given(); };
  if (nodes == 0 && std::any_of(options.begin(), options.end(), given)) {
    command.refuse(
        "--unlimited, --placement, --engines, --clients, --event, --key-tokens and --ranks are "
        "for a cluster: add --nodes N");
  }
}

int run_sim_nodes(const SimNodes& arguments, double dram_percent, const LoadedTrace& trace,
                  const Globals& globals) {
  const CacheTrace blocks(trace.requests, trace.block_tokens);
  const auto results = simulate_placements(arguments, dram_percent, blocks, globals.json);
  if (!results.ok()) return report_failure(globals, "sim", results.status());
  if (!globals.json) {
    std::printf("%s requests, %s nodes, engines: %s\n", human_count(trace.requests.size()).c_str(),
                human_count(arguments.nodes).c_str(), arguments.engines.c_str());
    print_placements(*results);
    return kExitOk;
  }
  Json out = {{"command", "sim"},
              {"ok", true},
              {"requests", uint64_t{trace.requests.size()}},
              {"nodes", arguments.nodes},
              {"engines", arguments.engines},
              {"placements", Json::array()}};
  for (const PlacementFigures& result : *results) {
    Json its = Json::object();
    its["placement"] = result.name;
    for (const ClusterFigure& figure : result.figures) {
      its[figure.field] = figure.value ? Json(*figure.value) : Json();
    }
    out["placements"].push_back(its);
  }
  print_json(out);
  return kExitOk;
}
}  // namespace terrace
