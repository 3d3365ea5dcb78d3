#include "tools/evaluation/replay/sim_capacity.h"

#include <algorithm>
#include <charconv>
#include <cstdio>

#include "base/system/cpu.h"
#include "tools/cli/output.h"
#include "tools/evaluation/plot.h"
#include "tools/evaluation/sim/cache_sim.h"

namespace terrace {
namespace {

struct Capacity {
  double percent = 0;  // of the trace's different blocks
  uint64_t blocks = 0;
};

struct CapacityRow {
  CacheSimJob job;
  double capacity = 0;  // in percent
  CacheSimCounts counts;
  StoredForm form;
};

template <class Number>
bool parse_number(std::string_view text, Number* value) {
  const char* const end = text.data() + text.size();
  const auto [stop, problem] = std::from_chars(text.data(), end, *value);
  return problem == std::errc() && stop == end && !text.empty();
}

double percent_of(double part, double all) {
  return all > 0 ? 100 * part / all : 0;
}

StatusOr<std::vector<Capacity>> capacities_of(const SimCapacities& capacities, uint64_t unique) {
  const auto all = static_cast<double>(unique);
  std::vector<Capacity> found;
  for (const std::string& text : split_at_commas(capacities.shares)) {
    std::string_view number = text;
    if (number.ends_with('%')) number.remove_suffix(1);
    double percent = 0;
    if (!parse_number(number, &percent) || !(percent >= 0 && percent <= 100)) {
      return error(StatusCode::kInvalidArgument,
                   "capacity '" + text + "': want a share of the trace's blocks, 0% to 100%");
    }
    found.push_back({percent, static_cast<uint64_t>(all * percent / 100)});
  }
  for (const std::string& text : split_at_commas(capacities.blocks)) {
    uint64_t count = 0;
    if (!parse_number(text, &count)) {
      return error(StatusCode::kInvalidArgument,
                   "capacity-blocks '" + text + "': want a number of blocks");
    }
    found.push_back({percent_of(static_cast<double>(count), all), count});
  }
  return found;
}

/// The results of one simulation in percent.
struct Shares {
  Shares(const CapacityRow& row, const CacheTrace& trace) {
    const auto references = static_cast<double>(trace.references());
    block_hit = percent_of(static_cast<double>(row.counts.block_hits), references);
    prefix_hit = percent_of(static_cast<double>(row.counts.prefix_hits), references);
    recompute_hit = percent_of(row.counts.recompute_hit_s, row.counts.recompute_s);
    writes_per_ref = percent_of(static_cast<double>(row.counts.writes), references);
  }
  double block_hit = 0;
  double prefix_hit = 0;
  double recompute_hit = 0;
  double writes_per_ref = 0;
};

void print_table(const std::vector<CapacityRow>& rows, const CacheTrace& trace) {
  std::printf("%s requests, %s references to %s blocks\n",
              human_count(trace.requests().size()).c_str(), human_count(trace.references()).c_str(),
              human_count(trace.unique_blocks()).c_str());
  Table table({"policy", "capacity %", "blocks", "block hit %", "prefix hit %", "recompute hit %",
               "writes/ref %"});
  for (const CapacityRow& row : rows) {
    const Shares shares(row, trace);
    table.add({row.form.label(row.job.policy), fixed(row.capacity, 2),
               human_count(row.job.capacity), fixed(shares.block_hit, 2),
               fixed(shares.prefix_hit, 2), fixed(shares.recompute_hit, 2),
               fixed(shares.writes_per_ref, 2)});
  }
  std::fputs(table.text().c_str(), stdout);
}

void print_csv(const std::vector<CapacityRow>& rows, const CacheTrace& trace) {
  const bool forms = !rows.empty() && !rows[0].form.name.empty();
  std::printf(
      "policy,capacity,capacity_blocks,block_hit,prefix_hit,recompute_hit,writes_per_ref%s\n",
      forms ? ",form" : "");
  for (const CapacityRow& row : rows) {
    const Shares shares(row, trace);
    std::printf("%s,%.4f,%s,%.4f,%.4f,%.4f,%.4f%s%s\n", row.job.policy.c_str(), row.capacity,
                std::to_string(row.job.capacity).c_str(), shares.block_hit, shares.prefix_hit,
                shares.recompute_hit, shares.writes_per_ref, forms ? "," : "",
                row.form.name.c_str());
  }
}

/// Each result has the fields of a simulation without --capacity too.
void print_rows(const std::vector<CapacityRow>& rows, const CacheTrace& trace) {
  Json out = {{"command", "sim"}, {"ok", true}, {"policies", Json::array()}};
  for (const CapacityRow& row : rows) {
    const Shares shares(row, trace);
    Json result = {{"policy", row.job.policy},
                   {"capacity", row.capacity},
                   {"capacity_blocks", row.job.capacity},
                   {"block_hit", shares.block_hit},
                   {"prefix_hit", shares.prefix_hit},
                   {"recompute_hit", shares.recompute_hit},
                   {"writes_per_ref", shares.writes_per_ref},
                   {"requests", uint64_t{trace.requests().size()}},
                   {"references", trace.references()},
                   {"unique_blocks", trace.unique_blocks()},
                   {"block_hits", row.counts.block_hits},
                   {"dram_prefix_hits", row.counts.prefix_hits},
                   {"dram_writes", row.counts.writes},
                   {"recompute_s", row.counts.recompute_s},
                   {"saved_s", row.counts.saved_s}};
    if (!row.form.name.empty()) result["form"] = row.form.name;
    out["policies"].push_back(result);
  }
  print_json(out);
}

/// A line for each policy.
Status draw_hits(const std::vector<CapacityRow>& rows, const CacheTrace& trace,
                 const std::string& path) {
  Plot plot;
  plot.title = "Prefix hits by size of the cache";
  plot.x_label = "capacity, % of the trace's blocks";
  plot.y_label = "% of references";
  plot.log_x = true;
  for (const CapacityRow& row : rows) {
    if (row.capacity <= 0) continue;  // a logarithmic axis has no 0
    const std::string name = row.form.label(row.job.policy);
    if (plot.lines.empty() || plot.lines.back().name != name) {
      plot.lines.push_back({name, {}, row.job.policy.starts_with("learned")});
    }
    plot.lines.back().points.emplace_back(row.capacity, Shares(row, trace).prefix_hit);
  }
  return draw_png(plot, path);
}

StatusOr<std::vector<CapacityRow>> simulate_all(const SimCapacities& capacities,
                                                const std::vector<std::string>& policies,
                                                const StoredForm& form, const CacheTrace& trace,
                                                const SavingModel& saving, unsigned threads,
                                                bool progress_wanted) {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names,
                           chosen_policies(split_at_commas(policies)));
  TERRACE_ASSIGN_OR_RETURN(const std::vector<Capacity> sizes,
                           capacities_of(capacities, trace.unique_blocks()));
  std::vector<CacheSimJob> jobs;
  for (const std::string& name : names) {
    for (const Capacity& size : sizes) jobs.push_back({name, form.blocks(size.blocks)});
  }
  Progress progress("simulate", jobs.size() * trace.requests().size(), progress_wanted);
  const std::vector<CacheSimCounts> counts =
      run_cache_sims(trace, jobs, form.saving(saving), threads,
                     [&progress](uint64_t done) { progress.show(done); });
  std::vector<CapacityRow> rows;
  for (size_t i = 0; i < jobs.size(); ++i) {
    rows.push_back({jobs[i], sizes[i % sizes.size()].percent, counts[i], form});
  }
  return rows;
}
}  // namespace

void SimCapacities::add_to(Command command) {
  command.add_option("--capacity", &shares,
                     "Compare policies on one cache of this share of the trace's blocks: 1%, or "
                     "several with commas");
  command.add_option("--capacity-blocks", &blocks, "As --capacity, but as a number of blocks");
  command.add_flag("--csv", &csv, "With --capacity: print comma-separated values");
  command.add_option("--plot", &plot, "With --capacity: draw the prefix hits into this PNG file");
}

std::vector<std::string> split_at_commas(const std::vector<std::string>& words) {
  std::vector<std::string> parts;
  for (const std::string& word : words) {
    size_t begin = 0;
    for (size_t end = 0; end != std::string::npos; begin = end + 1) {
      end = word.find(',', begin);
      parts.push_back(word.substr(begin, end - begin));
    }
  }
  return parts;
}

int run_sim_capacities(const SimCapacities& capacities, const std::vector<std::string>& policies,
                       const std::vector<StoredForm>& forms, const LoadedTrace& trace,
                       const SavingModel& saving, const Globals& globals) {
  const CacheTrace prepared(trace.requests, trace.block_tokens);
  std::vector<CapacityRow> rows;
  for (const StoredForm& form : forms) {
    const StatusOr<std::vector<CapacityRow>> some = simulate_all(
        capacities, policies, form, prepared, saving,
        std::min(static_cast<uint32_t>(count_cpus({})), trace.simulations_max), !globals.json);
    if (!some.ok()) return report_failure(globals, "sim", some.status());
    rows.insert(rows.end(), some->begin(), some->end());
  }
  if (globals.json) {
    print_rows(rows, prepared);
  } else if (capacities.csv) {
    print_csv(rows, prepared);
  } else {
    print_table(rows, prepared);
  }
  if (capacities.plot.empty()) return kExitOk;
  const Status drawn = draw_hits(rows, prepared, capacities.plot);
  return drawn.ok() ? kExitOk : report_failure(globals, "sim", drawn);
}
}  // namespace terrace
