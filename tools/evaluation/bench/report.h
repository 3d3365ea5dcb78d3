// The report of a benchmark as JSON or text, with the same fields for all benchmarks, and the exit
// code that follows from its targets.
#pragma once
#include <array>
#include <map>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "base/chunk_key.h"
#include "tools/cli/command.h"
#include "tools/cli/output.h"
#include "tools/evaluation/bench/math.h"
#include "tools/evaluation/latencies.h"

namespace terrace {

/// What a benchmark measures in each round, by the name of its field in the JSON of the round.
class Rounds {
 public:
  /// The nth call for a field is for round n.
  void add(const std::string& field, const Figure& figure);
  void add(const std::string& field, double value);
  const std::vector<Figure>& figures(const std::string& field) { return figures_[field]; }
  /// The medians of the rounds.
  Figure figure(const std::string& field) { return median(figures_[field]); }
  double value(const std::string& field) { return median(values_[field]); }
  Figure ratio(const std::string& a, const std::string& b) {
    return median_ratio(figures_[a], figures_[b]);
  }
  Json to_json() const;

 private:
  Json& round(size_t number);

  std::map<std::string, std::vector<Figure>> figures_;
  std::map<std::string, std::vector<double>> values_;
  std::vector<Json> rounds_;
};

struct BenchReport {
  std::string name;  // "fetch tcp dram"
  Figure ours;
  Figure ceiling;            // the lowest one
  std::string ceiling_name;  // "raw socket"; empty: the benchmark has no ceiling
  Latencies latencies;       // per operation, of all rounds
  uint64_t bytes_verified = 0;
  std::string bytes_verified_by;
  std::array<uint64_t, kTierCount> tier_bytes{};
  std::vector<Target> targets;
  std::vector<std::string> unmeasured;  // what this run could not measure, and why
  /// Ceilings, other programs and variants. Each is one line of the table.
  std::vector<std::pair<std::string, Figure>> beside;
  Json extra = Json::object();  // fields of this benchmark only
  std::string tables;           // if not empty, the text has these in place of the common figures
  Rounds rounds;

  void at_least(std::string what, double value, double limit) {
    targets.push_back({std::move(what), value, Target::Sense::at_least, limit});
  }
  void at_most(std::string what, double value, double limit) {
    targets.push_back({std::move(what), value, Target::Sense::at_most, limit});
  }
  /// Adds the median of a field of the rounds to `beside`.
  void show(std::string line, const std::string& field) {
    beside.emplace_back(std::move(line), rounds.figure(field));
  }
  void set_ceiling(std::string its_name, const std::string& field) {
    ceiling_name = std::move(its_name);
    ceiling = rounds.figure(field);
  }
  bool has_its_ceiling() const { return ceiling_name.empty() || ceiling.gb_per_s > 0; }
  bool held() const { return has_its_ceiling() && all_held(targets); }
  Json to_json() const;
  std::string to_text() const;
};

/// Prints the report as text, or with --json as JSON, and returns the exit code.
int print_report(const BenchReport& report, const Globals& globals, bool check);
/// The targets as JSON, and as a table with what this run could not measure.
Json json_of(std::span<const Target> targets);
std::string text_of(std::span<const Target> targets, std::span<const std::string> unmeasured = {});
/// The exit code with --check: kExitNo if a measured figure misses its target, else kExitError if a
/// figure could not be measured.
int exit_code_of(std::span<const Target> targets, std::span<const std::string> unmeasured = {});
/// As Latencies::percentile(), in microseconds. kNotMeasured if nothing was recorded.
double percentile_us(const Latencies& latencies, double per_mille);
/// Kernel, CPU, cores and memory of this machine.
Json machine_facts();
}  // namespace terrace
