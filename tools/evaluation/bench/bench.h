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

/// For the benchmarks that move whole chunks.
struct ChunkBenchOptions : BenchOptions {
  std::string transport = "tcp";
  Tier tier = Tier::dram;
  uint64_t chunk_mib = 32;
  uint32_t layers = 32;
  uint32_t connections = 2;
  uint32_t depth = 4;  // more than one, to overlap the start and the end of operations
  uint32_t batch = 1;  // chunks per fetch
  uint64_t working_set_mib = 512;
  bool redis = true;
  uint32_t block_tokens = 16;  // of the paged cache into which fetch also delivers
};
/// For batches of small objects.
struct SmallBenchOptions : BenchOptions {
  std::string transport = "tcp";
  Tier tier = Tier::dram;
  uint32_t objects = 512;  // of one operation
  uint64_t object_kib = 64;
  uint32_t layers = 4;  // of an object
  uint32_t connections = 2;
  uint32_t depth = 1;
  uint64_t working_set_mib = 256;
};
struct LookupBenchOptions : BenchOptions {
  uint64_t objects = 100'000;
  uint32_t batch = 128;
  uint32_t depth = 4;
  uint32_t connections = 2;
  uint32_t paced_per_second = 500;
};
struct IndexBenchOptions : BenchOptions {
  uint64_t objects = 1'000'000;
  uint32_t depth = 8;  // puts in flight, of 128 objects each
};

struct RestartBenchOptions : BenchOptions {
  uint64_t chunk_mib = 8;
  uint64_t working_set_mib = 1024;
};

struct PlanBenchOptions : BenchOptions {
  std::string model = "grouped";  // attention of the engine's built-in model; or "multi-head"
  uint32_t prompt_tokens = 1536;  // of the longest prompt
  std::string plot;               // PNG file; empty: none
};

StatusOr<BenchReport> bench_fetch(const ChunkBenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_view(const ChunkBenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_put(const ChunkBenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_pressure(const ChunkBenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_promotion(const ChunkBenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_small(const SmallBenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_latency(const BenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_lookup(const LookupBenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_index(const IndexBenchOptions& options, const Globals& globals);
StatusOr<BenchReport> bench_restart(const RestartBenchOptions& options, const Globals& globals);
/// Measures times instead of throughput, so it prints a report of its own. Returns the exit code.
int bench_plan(const PlanBenchOptions& options, const Globals& globals);
}  // namespace terrace
