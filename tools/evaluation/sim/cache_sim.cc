#include "tools/evaluation/sim/cache_sim.h"

#include <algorithm>
#include <atomic>
#include <chrono>
#include <condition_variable>
#include <memory>
#include <mutex>
#include <thread>

#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/node_policy_cache.h"

namespace terrace {
namespace {
constexpr size_t kProgressStep = 256;  // requests
constexpr auto kProgressPause = std::chrono::milliseconds(100);

/// The number of tokens in the first `blocks` blocks of a request.
double tokens_of(const BlockRequest& request, size_t blocks) {
  const uint64_t whole = uint64_t{blocks} * request.block_tokens;
  return static_cast<double>(request.input_tokens == 0 ? whole
                                                       : std::min(whole, request.input_tokens));
}

void look_up(const BlockPolicy& cache, const BlockRequest& request, const SavingModel& saving,
             CacheSimCounts* counts) {
  size_t hits = 0;
  size_t prefix = 0;
  for (size_t place = 0; place < request.blocks.size(); ++place) {
    if (!cache.has(request.blocks[place])) continue;
    if (prefix == place) ++prefix;
    ++hits;
  }
  counts->block_hits += hits;
  counts->prefix_hits += prefix;
  const double tokens = tokens_of(request, prefix);
  counts->recompute_s += saving.recompute_s(0, tokens_of(request, request.blocks.size()));
  counts->recompute_hit_s += saving.recompute_s(0, tokens);
  counts->saved_s += saving.saved_s(0, tokens, Tier::dram);
}

std::unique_ptr<BlockPolicy> make_cache(const CacheSimJob& job) {
  if (const Baseline* const baseline = find_baseline(job.policy))
    return baseline->make(job.capacity);
  const bool value = job.policy == name_of(PolicyKind::value);
  return std::make_unique<NodePolicyCache>(job.capacity,
                                           value ? PolicyKind::value : PolicyKind::learned,
                                           value || job.policy == "learned-cost");
}
}  // namespace

std::vector<std::string> sim_policies() {
  std::vector<std::string> names;
  for (const Baseline& baseline : baselines()) names.emplace_back(baseline.name);
  names.emplace_back(name_of(PolicyKind::value));
  names.emplace_back("learned");
  names.emplace_back("learned-cost");
  names.emplace_back("learned-node");  // a released name of "learned"
  return names;
}

StatusOr<std::vector<std::string>> chosen_policies(std::span<const std::string> names) {
  const std::vector<std::string> all = sim_policies();
  std::vector<std::string> chosen;
  for (const std::string& name : names) {
    if (name == "all") return all;
    if (std::find(all.begin(), all.end(), name) == all.end()) {
      std::string valid = "all";
      for (const std::string& each : all) valid += ", " + each;
      return error(StatusCode::kInvalidArgument,
                   "policy '" + name + "' is none of those for --capacity: " + valid);
    }
    if (std::find(chosen.begin(), chosen.end(), name) == chosen.end()) chosen.push_back(name);
  }
  return chosen;
}

CacheSimCounts run_cache_sim(const CacheTrace& trace, const CacheSimJob& job,
                             const SavingModel& saving,
                             const std::function<void(uint64_t)>& progress) {
  const std::unique_ptr<BlockPolicy> cache = make_cache(job);
  CacheSimCounts counts;
  size_t done = 0;
  for (const BlockRequest& request : trace.requests()) {
    look_up(*cache, request, saving, &counts);
    cache->serve(request);
    if (++done % kProgressStep == 0 && progress) progress(kProgressStep);
  }
  if (progress) progress(done % kProgressStep);
  counts.writes = cache->writes();
  return counts;
}

std::vector<CacheSimCounts> run_cache_sims(const CacheTrace& trace,
                                           std::span<const CacheSimJob> jobs,
                                           const SavingModel& saving, unsigned threads,
                                           const std::function<void(uint64_t)>& progress) {
  std::vector<CacheSimCounts> results(jobs.size());
  std::atomic<size_t> next{0};
  std::atomic<uint64_t> simulated{0};
  std::mutex mutex;
  std::condition_variable changed;
  size_t running = std::clamp<size_t>(threads, 1, std::max<size_t>(jobs.size(), 1));
  const auto work = [&] {
    for (size_t job = next++; job < jobs.size(); job = next++) {
      results[job] = run_cache_sim(trace, jobs[job], saving, [&](uint64_t n) { simulated += n; });
    }
    const std::lock_guard lock(mutex);
    if (--running == 0) changed.notify_all();
  };
  std::vector<std::jthread> workers;
  for (size_t i = running; i > 0; --i) workers.emplace_back(work);
  std::unique_lock lock(mutex);
  while (!changed.wait_for(lock, kProgressPause, [&] { return running == 0; })) {
    if (progress) progress(simulated);
  }
  return results;
}
}  // namespace terrace
