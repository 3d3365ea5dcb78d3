// The report of a benchmark as JSON or text, with the same fields for all benchmarks, and the exit
// code that follows from its bars.
#pragma once
#include <array>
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

/// Options that every benchmark takes.
struct BenchOptions {
  uint32_t rounds = 5;
  double seconds_per_round = 2;
  bool check = false;
  std::string directory = "/var/tmp";  // for the files of nodes and fio
  std::string node_cpus;               // of the node's and the client's data threads; empty: any
  std::string client_cpus;
  uint32_t poll_us = 0;     // how long node and client poll before they sleep
  uint32_t io_threads = 0;  // of node and client, as io_threads_for()
};

/// A figure for comparison, shown as one line of the table.
struct Competitor {
  std::string name;
  Figure figure;
};

struct BenchReport {
  std::string name;  // "fetch tcp dram"
  Figure ours;
  Figure ceiling;            // the lowest one that was measured
  std::string ceiling_name;  // "raw socket"
  Latencies latencies;       // per operation, of all rounds
  uint64_t bytes_verified = 0;
  std::string bytes_verified_by;
  std::array<uint64_t, kTierCount> tier_bytes{};
  std::vector<Bar> bars;
  std::vector<std::string> unmeasured;  // values for bars that this run could not measure
  std::vector<Competitor> competitors;  // ceilings, other programs and variants
  Json extra = Json::object();          // fields of this benchmark only
  Json rounds = Json::array();

  bool held() const { return all_held(bars); }
  Json to_json() const;
  std::string to_text() const;
};

/// Prints the report as text, or with --json as JSON, and returns the exit code.
int print_report(const BenchReport& report, const Globals& globals, const BenchOptions& options);
/// The bars as JSON, and as a table with those that this run could not measure.
Json json_of(std::span<const Bar> bars);
std::string text_of(std::span<const Bar> bars, std::span<const std::string> unmeasured = {});
/// The exit code with --check: kExitNo if a bar does not hold, else kExitError if a value could not
/// be measured.
int exit_code_of(std::span<const Bar> bars, std::span<const std::string> unmeasured = {});
/// {"gb_per_s": ..., "cpu_s_per_gb": ...}
Json json_of(const Figure& figure);
/// Kernel, CPU, cores and memory of this machine.
Json machine_facts();
}  // namespace terrace
