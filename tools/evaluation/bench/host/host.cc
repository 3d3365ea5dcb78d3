// `terrace bench host`: measures the threads that exist only once, and extrapolates the rate at
// which the busiest is full on a host with eight GPUs.
#include <cmath>

#include "tools/evaluation/bench/host/host_path.h"

namespace terrace {
namespace {

struct HostRow {
  HostPath::Kind kind;
  const char* option;  // of --path
  const char* name;
  /// Of the time of a baseline with single blocks: with runs, and the goal that four loops would
  /// reach with them.
  double share_max, share_of_four_loops;
  double share_of_runs_max;  // of the time of release 0.3.0, which has runs too
};
constexpr HostRow kHostRows[] = {
    {HostPath::Kind::views, "views", "load from views", 0.12, 0.04, 1.1},
    {HostPath::Kind::tcp, "tcp", "load over TCP", 0.4, 0.13, 0.5},
    {HostPath::Kind::nvme, "nvme", "load from NVMe", 0.27, 0.09, 0.6},
    {HostPath::Kind::save, "save", "save with full tiers", 0.35, 0.12, 0.5},
    {HostPath::Kind::lookup, "lookup", "lookup of 128k tokens", 0.1, 0.04, 1.1}};

/// What a save costs without any write to a drive.
constexpr const char* kFloorName = "save with full DRAM alone";

double seconds_in(const RoleCosts& costs, ThreadRole role) {
  return costs[static_cast<size_t>(role)].seconds;
}

/// All ranks share the node's threads. Each of `clients` has its own.
double busiest_seconds(const RoleCosts& costs, uint32_t clients) {
  using enum ThreadRole;
  const double client = std::max(
      {seconds_in(costs, client_loop), seconds_in(costs, pool), seconds_in(costs, caller)});
  return std::max(
      {seconds_in(costs, node_loop), seconds_in(costs, index_writer), client / clients});
}

class HostBench {
 public:
  explicit HostBench(const BenchOptions& options) : options_(options) {}

  Status measure(const HostRow& row) {
    const bool compares = !options_.baseline.empty();
    const std::string name = row.name, old_name = name + ", baseline";
    const bool has_floor = row.kind == HostPath::Kind::save;
    HostPath ours, baseline, floor;
    TERRACE_RETURN_IF_ERROR(ours.set_up(row.kind, options_, false));
    if (compares) TERRACE_RETURN_IF_ERROR(baseline.set_up(row.kind, options_, true));
    if (has_floor)
      TERRACE_RETURN_IF_ERROR(floor.set_up(HostPath::Kind::save_to_dram, options_, false));
    report_.bytes_verified += ours.bytes_compared();
    std::vector<double> shares;
    for (uint32_t i = 0; i < options_.rounds; ++i) {
      TERRACE_ASSIGN_OR_RETURN(const double loop, add_round(name, &ours));
      if (has_floor) TERRACE_RETURN_IF_ERROR(add_round(kFloorName, &floor).status());
      if (!compares) continue;
      TERRACE_ASSIGN_OR_RETURN(const double old_loop, add_round(old_name, &baseline));
      shares.push_back(ratio_of(loop, old_loop));
    }
    add_medians(name, row.kind);
    if (has_floor) add_medians(kFloorName, HostPath::Kind::save_to_dram);
    if (!compares) return ok_status();
    add_medians(old_name, row.kind);
    report_.at_most(name + ": node loop / baseline", median(shares),
                    baseline.has_runs() ? row.share_of_runs_max : row.share_max);
    if (baseline.has_runs()) return ok_status();
    report_.at_most(name + ": the same, goal of four loops", median(shares),
                    row.share_of_four_loops);
    return ok_status();
  }

  BenchReport finish() && {
    report_.name = "host";
    report_.bytes_verified_by = "comparison, in a pass that is not timed";
    report_.extra["figures"] = figures_;
    report_.tables = "For each GB or lookup of a 70B model on 8 ranks:\n\n" + threads_.text() +
                     "\n" + rates_.text();
    if (options_.baseline.empty()) report_.unmeasured.emplace_back("an older node (--baseline)");
    return std::move(report_);
  }

 private:
  static std::string field(const std::string& name, size_t role, const char* unit) {
    return name + ": " + kThreadRoleNames[role] + ", " + unit;
  }

  /// Returns the seconds of the node's loop.
  StatusOr<double> add_round(const std::string& name, HostPath* path) {
    TERRACE_ASSIGN_OR_RETURN(const RoleCosts costs, path->round());
    for (size_t role = 0; role < costs.size(); ++role) {
      report_.rounds.add(field(name, role, "s"), costs[role].seconds);
      report_.rounds.add(field(name, role, "instructions"), costs[role].instructions);
    }
    return seconds_in(costs, ThreadRole::node_loop);
  }

  void add_medians(const std::string& name, HostPath::Kind kind) {
    RoleCosts costs;
    for (size_t role = 0; role < costs.size(); ++role) {
      costs[role].seconds = report_.rounds.value(field(name, role, "s"));
      const double instructions = report_.rounds.value(field(name, role, "instructions"));
      threads_.add({role == 0 ? name : "", kThreadRoleNames[role],
                    fixed(costs[role].seconds * 1e3, 2),
                    std::isnan(instructions) ? "no counter" : fixed(instructions / 1e6, 1)});
    }
    const bool lookup = kind == HostPath::Kind::lookup;  // only the scheduler looks up
    const std::string unit = lookup ? "lookups/s" : "GB/s";
    const double rate = ratio_of(1, busiest_seconds(costs, lookup ? 1 : kHostRanks));
    rates_.add({name, fixed(rate, 1) + " " + unit});
    figures_[name + ": node loop, " + (lookup ? "ms" : "ms/GB")] =
        seconds_in(costs, ThreadRole::node_loop) * 1e3;
    figures_[name + ": extrapolated " + unit] = rate;
  }

  const BenchOptions& options_;
  BenchReport report_;
  Json figures_ = Json::object();
  Table threads_{{"path", "thread", "CPU ms", "million instructions"}};
  Table rates_{{"path", "the busiest serial thread is full at (extrapolated)"}};
};
}  // namespace

StatusOr<BenchReport> bench_host(const BenchOptions& options, const Globals& globals) {
  if (globals.node_given)
    return error(StatusCode::kInvalidArgument, "it starts its own nodes: leave out --node");
  HostBench bench(options);
  Progress progress("bench", std::size(kHostRows), !globals.json);
  for (const HostRow& row : kHostRows) {
    progress.show(static_cast<uint64_t>(&row - kHostRows), row.name);
    if (options.path == "all" || options.path == row.option)
      TERRACE_RETURN_IF_ERROR(bench.measure(row));
  }
  return std::move(bench).finish();
}
}  // namespace terrace
