// The benchmarks of `terrace bench`, and their options. Each benchmark also measures its ceiling,
// which is what the machine itself reaches, in turns with its own rounds. Blocking;
// single-threaded.
#pragma once
#include <cstdint>
#include <string>

#include "client/terrace.h"
#include "tools/cli/command.h"
#include "tools/evaluation/bench/report.h"

namespace terrace {

/// command.cc says which of these each benchmark offers, what they mean, and where a default
/// differs.
struct BenchOptions {
  uint32_t rounds = 5;
  double seconds_per_round = 2;
  bool check = false;
  std::string directory = "/var/tmp";
  std::string node_cpus;  // empty: any
  std::string client_cpus;
  uint32_t poll_us = 0;
  uint32_t io_threads = 0;  // as io_threads_for()

  std::string transport = "tcp";
  Tier tier = Tier::dram;
  uint32_t connections = 2;
  uint32_t depth = 4;  // more than one, to overlap the start and the end of operations
  uint32_t batch = 1;
  uint64_t working_set_mib = 512;
  uint64_t chunk_mib = 32;
  uint32_t layers = 32;
  uint32_t objects = 0;
  uint64_t object_kib = 64;

  bool redis = true;
  uint32_t block_tokens = 16;
  uint32_t paced_per_second = 500;
  std::string model = "grouped";
  uint32_t prompt_tokens = 1536;
  std::string plot;  // empty: none
  std::string path = "all";
  std::string baseline;  // a terraced program; empty: none
};

StatusOr<BenchReport> bench_fetch(const BenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_view(const BenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_put(const BenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_pressure(const BenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_promotion(const BenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_small(const BenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_latency(const BenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_lookup(const BenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_host(const BenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_index(const BenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_scale(const BenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_restart(const BenchOptions& options, const Globals& globals);
/// Measures times instead of throughput, so it prints a report of its own. Returns the exit code.
int bench_plan(const BenchOptions& options, const Globals& globals);
}  // namespace terrace
