#include "tools/evaluation/sim/tier_advice.h"

#include <algorithm>
#include <atomic>
#include <cmath>
#include <set>
#include <thread>

namespace terrace {
namespace {

// Of the trace's different blocks. Then sizes between the best one and its neighbours.
constexpr double kDramShares[] = {0.01, 0.03, 0.1, 0.3};
constexpr double kNvmeShares[] = {0, 0.03, 0.1, 0.3, 1};
constexpr double kFiner = 1.8;  // about the square root of the step from one share to the next
constexpr double kOneMore = 1.25;
constexpr double kNearlyShortest = 1.05;
constexpr double kBudgetShares[] = {0.5, 0.25, 0.125};
constexpr double kDaysPerMonth = 30;
constexpr double kSecondsPerMonth = kDaysPerMonth * 24 * 3600.0;
constexpr double kGib = 1 << 30;

using Sizes = std::pair<uint64_t, uint64_t>;  // blocks of DRAM, of NVMe

class Advisor {
 public:
  Advisor(std::span<const TraceRequest> requests, const AdviceOptions& options)
      : requests_(requests), options_(options), unique_(unique_blocks(requests)) {
    const Nanos span = requests.back().time - requests.front().time;
    months_ = std::max(std::chrono::duration<double>(span).count(), 1.0) / kSecondsPerMonth;
  }

  SizedTiers simulate(const Sizes& sizes, double write_budget) const;
  std::vector<SizedTiers> simulate(const std::vector<Sizes>& all,
                                   const std::function<void(size_t)>& progress) const;
  std::vector<Sizes> coarse() const;
  /// Sizes beside `best`.
  std::vector<Sizes> finer(const SizedTiers& best) const;
  std::vector<Sizes> one_more(const SizedTiers& best) const;
  double gib(uint64_t blocks) const {
    return static_cast<double>(blocks) * options_.block_tokens *
           options_.saving.kv_bytes_per_token / kGib;
  }

 private:
  uint64_t blocks(double share) const {
    return static_cast<uint64_t>(std::ceil(share * static_cast<double>(unique_)));
  }
  const std::span<const TraceRequest> requests_;
  const AdviceOptions& options_;
  const uint64_t unique_;
  double months_ = 0;
};

SizedTiers Advisor::simulate(const Sizes& sizes, double write_budget) const {
  SizedTiers out{
      .dram_blocks = sizes.first, .nvme_blocks = sizes.second, .write_budget = write_budget};
  std::vector<double> times;
  times.reserve(requests_.size());
  TierSimOptions options;
  options.dram_blocks = sizes.first;
  options.nvme_blocks = sizes.second;
  options.block_tokens = options_.block_tokens;
  options.saving = options_.saving;
  options.nvme_bytes_per_day = static_cast<uint64_t>(std::ceil(write_budget));
  options.on_lookup = [&times, &out](const SimulatedLookup& found) {
    times.push_back(found.prefill_s);
    out.hit_tokens += found.hit_tokens;
  };
  TierSim sim(options_.policy, options);
  sim.run(requests_);
  const double rank = options_.percentile / 100 * static_cast<double>(times.size() - 1);
  const auto at = times.begin() + static_cast<std::ptrdiff_t>(rank);
  std::nth_element(times.begin(), at, times.end());
  out.first_token_s = *at;
  const CapacityPrices& prices = options_.prices;
  out.storage_month =
      gib(sizes.first) * prices.dram_gib_month + gib(sizes.second) * prices.nvme_gib_month;
  const double busy_s = sim.counts().recompute_s - sim.counts().saved_s;
  out.compute_month = busy_s / 3600 * prices.compute_hour / months_;
  const uint64_t written = sim.counts().writes[static_cast<size_t>(Tier::nvme)];
  out.nvme_bytes_per_day = gib(written) * kGib / (months_ * kDaysPerMonth);
  return out;
}

std::vector<SizedTiers> Advisor::simulate(const std::vector<Sizes>& all,
                                          const std::function<void(size_t)>& progress) const {
  std::vector<SizedTiers> out(all.size());
  std::atomic<size_t> next = 0, done = 0;
  const auto work = [&] {
    for (size_t i = next++; i < all.size(); i = next++) {
      out[i] = simulate(all[i], options_.write_budget);
      ++done;
    }
  };
  std::vector<std::thread> threads;
  for (unsigned i = 1; i < options_.threads; ++i) threads.emplace_back(work);
  for (size_t i = next++; i < all.size(); i = next++) {
    out[i] = simulate(all[i], options_.write_budget);
    if (progress) progress(++done);
  }
  for (std::thread& thread : threads) thread.join();
  return out;
}

std::vector<Sizes> Advisor::coarse() const {
  std::vector<Sizes> out;
  for (const double dram : kDramShares) {
    for (const double nvme : kNvmeShares) {
      if (nvme == 0 || nvme > dram) out.emplace_back(blocks(dram), blocks(nvme));
    }
  }
  return out;
}

std::vector<Sizes> Advisor::finer(const SizedTiers& best) const {
  std::set<Sizes> out;
  for (const double dram : {1 / kFiner, 1.0, kFiner}) {
    for (const double nvme : {1 / kFiner, 1.0, kFiner}) {
      const auto scaled = [](uint64_t size, double by) {
        return static_cast<uint64_t>(std::llround(static_cast<double>(size) * by));
      };
      out.emplace(std::clamp<uint64_t>(scaled(best.dram_blocks, dram), 1, unique_),
                  std::min(scaled(best.nvme_blocks, nvme), unique_));
    }
  }
  out.erase({best.dram_blocks, best.nvme_blocks});
  return {out.begin(), out.end()};
}

std::vector<Sizes> Advisor::one_more(const SizedTiers& best) const {
  const auto more = [this](uint64_t size) {
    return std::max(static_cast<uint64_t>(static_cast<double>(size) * kOneMore),
                    size + blocks(0.005));
  };
  return {{more(best.dram_blocks), best.nvme_blocks}, {best.dram_blocks, more(best.nvme_blocks)}};
}

/// The cheapest sizes that reach the goal come first.
void sort_by_advice(double goal_s, std::vector<SizedTiers>* tried) {
  std::sort(tried->begin(), tried->end(), [goal_s](const SizedTiers& a, const SizedTiers& b) {
    const bool late = a.first_token_s > goal_s, other_late = b.first_token_s > goal_s;
    return late != other_late ? other_late : a.total_month() < b.total_month();
  });
}

double shortest(const std::vector<SizedTiers>& tried) {
  const auto by_time = [](const SizedTiers& a, const SizedTiers& b) {
    return a.first_token_s < b.first_token_s;
  };
  return std::min_element(tried.begin(), tried.end(), by_time)->first_token_s;
}
}  // namespace

TierAdvice advise_tiers(std::span<const TraceRequest> requests, const AdviceOptions& options,
                        const std::function<void(size_t done, size_t all)>& progress) {
  const Advisor advisor(requests, options);
  TierAdvice advice;
  std::vector<Sizes> sizes = advisor.coarse();
  const size_t all = sizes.size() + 8 + 2 + 1 + std::size(kBudgetShares);
  size_t before = 0;
  const auto simulate = [&](const std::vector<Sizes>& some) {
    std::vector<SizedTiers> found = advisor.simulate(some, [&](size_t done) {
      if (progress) progress(before + done, all);
    });
    before += some.size();
    return found;
  };
  advice.none = simulate({{1, 0}}).front();
  advice.tried = simulate(sizes);
  advice.goal_s = std::max(options.goal_s, kNearlyShortest * shortest(advice.tried));
  sort_by_advice(advice.goal_s, &advice.tried);
  const std::vector<SizedTiers> finer = simulate(advisor.finer(advice.tried.front()));
  advice.tried.insert(advice.tried.end(), finer.begin(), finer.end());
  sort_by_advice(advice.goal_s, &advice.tried);
  advice.best = advice.tried.front();
  const std::vector<SizedTiers> more = simulate(advisor.one_more(advice.best));
  const double dram = advisor.gib(more[0].dram_blocks - advice.best.dram_blocks);
  const double nvme = advisor.gib(more[1].nvme_blocks - advice.best.nvme_blocks);
  advice.dram_gib_gain = (advice.best.total_month() - more[0].total_month()) / dram;
  advice.nvme_gib_gain = (advice.best.total_month() - more[1].total_month()) / nvme;
  if (advice.best.nvme_blocks == 0) return advice;
  const Sizes best{advice.best.dram_blocks, advice.best.nvme_blocks};
  advice.by_budget = {options.write_budget == 0 ? advice.best : advisor.simulate(best, 0)};
  for (const double share : kBudgetShares) {
    const double budget = share * advice.by_budget[0].nvme_bytes_per_day;
    advice.by_budget.push_back(advisor.simulate(best, budget));
    if (progress) progress(++before, all);
  }
  return advice;
}
}  // namespace terrace
