#include "client/plan/rates.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <numeric>
#include <utility>

namespace terrace {
namespace {

constexpr double kNewestCounts = 0.25;  // at least
constexpr double kSamplesMax = 16;
// One load that was held up must not change much, but two in a row must.
constexpr double kSurpriseMax = 8;
constexpr double kStalledSurprise = 4;  // at least
// A node answers sooner, so a load of so many bytes that takes longer has waited for its link.
constexpr double kNodeDelaySecondsMax = 0.05;
constexpr uint64_t kSlowLinkBytesMin = 64 << 10;

// Higher than most machines reach, by tier: a tier without measurements is worth a try.
constexpr std::array<LoadRate, kTierCount> kUnmeasured{
    {{20e9, 100e-6}, {10e9, 100e-6}, {4e9, 300e-6}, {1e9, 3e-3}}};

double seconds_of(Nanos time) {
  return static_cast<double>(time.count()) * 1e-9;
}

double gain_of(double samples) {
  return std::max(1 / (samples + 1), kNewestCounts);
}

/// How far measurement and expectation differ. The first samples may differ by any factor.
double surprise(double measured, double expected, double samples) {
  const double limit = samples < 1 ? 1e12 : kSurpriseMax;
  return std::clamp(measured / expected, 1 / limit, limit);
}

/// 1: it took far longer than expected; -1: far less long; else 0.
int direction_of_surprise(double measured, double expected) {
  if (measured > kSurpriseMax * expected) return 1;
  return expected > kSurpriseMax * measured ? -1 : 0;
}

/// From `from` to `to` by this share, on a logarithmic scale.
double between(double from, double to, double share) {
  return from * std::pow(to / from, share);
}

/// 1 for a new measurement, 0.5 after `half`. A clock that went back counts as no time.
double remaining(Nanos age, Nanos half) {
  const double passed = std::max(seconds_of(age), 0.0) / seconds_of(half);
  return 1 / (1 + passed * passed);
}

double confidence_of(double samples) {
  return samples / (samples + 1);
}
}  // namespace

MeasuredRate NodeMeasurements::rate(Tier tier, Nanos now) const {
  const LoadRate& unmeasured = kUnmeasured[static_cast<size_t>(tier)];
  const Measured& measured = tiers_[static_cast<size_t>(tier)];
  if (measured.samples == 0) return {unmeasured, 0};
  const double left = remaining(now - measured.at, kHalfFaded);
  return {{between(unmeasured.bytes_per_s, measured.rate.bytes_per_s, left),
           between(unmeasured.delay_s, measured.rate.delay_s, left)},
          confidence_of(measured.samples) * left};
}

double NodeMeasurements::samples_left(const Measured& measured, Nanos now) {
  return measured.samples * remaining(now - measured.at, kHalfFaded);
}

void NodeMeasurements::set(Measured* measured, const LoadRate& rate, Nanos now) {
  measured->samples = std::min(samples_left(*measured, now) + 1, kSamplesMax);
  measured->rate = {std::clamp(rate.bytes_per_s, 1.0, 1e13),
                    std::clamp(rate.delay_s, 1e-7, 3600.0)};
  measured->at = now;
}

/// The load took longer or shorter than expected by some factor. The part that was expected to take
/// longest changes by this factor, the others by less. So large loads teach the rate, small ones
/// the delay. A load that stalled had begun, so it teaches only the rate.
void NodeMeasurements::learn(const TierBytes& bytes, bool stalled, Nanos elapsed, Nanos now) {
  double took = seconds_of(elapsed);
  if (took <= 0) return;
  std::array<LoadRate, kTierCount> rates;
  std::array<double, kTierCount> transfer{};
  double delay = 0;
  for (size_t t = 0; t < kTierCount; ++t) {
    if (bytes[t] == 0) continue;
    if (tiers_[t].usual_delay_s > 0) tiers_[t].rate.delay_s = tiers_[t].usual_delay_s;
    tiers_[t].usual_delay_s = 0;
    rates[t] = rate(static_cast<Tier>(t), now).rate;
    transfer[t] = static_cast<double>(bytes[t]) / rates[t].bytes_per_s;
    if (!stalled) delay = std::max(delay, rates[t].delay_s);
  }
  double expected = std::accumulate(transfer.begin(), transfer.end(), delay);
  const bool slow_link = !stalled && took > std::max(expected, kNodeDelaySecondsMax) &&
                         bytes[static_cast<size_t>(Tier::shared)] == 0 &&
                         std::ranges::max(bytes) >= kSlowLinkBytesMin;
  if (slow_link) {
    took -= delay;
    expected -= std::exchange(delay, 0);
  }
  const double longest = std::max(delay, std::ranges::max(transfer));
  if (stalled) took = std::max(took, kStalledSurprise * expected);
  const int surprised = direction_of_surprise(took, expected);
  for (size_t t = 0; t < kTierCount; ++t) {
    if (bytes[t] == 0) continue;
    // Two surprises of the same kind mean another link, so the earlier samples no longer count.
    const int before = std::exchange(tiers_[t].surprised, tiers_[t].samples > 0 ? surprised : 0);
    if (surprised != 0 && surprised == before) {
      tiers_[t].samples = 0;
      tiers_[t].surprised = 0;
    }
    const double samples = samples_left(tiers_[t], now);
    const double factor = std::pow(surprise(took, expected, samples), gain_of(samples));
    set(&tiers_[t],
        {rates[t].bytes_per_s / std::pow(factor, transfer[t] / longest),
         rates[t].delay_s *
             std::pow(factor, stalled || slow_link ? 0 : rates[t].delay_s / longest)},
        now);
  }
}

void NodeMeasurements::add_given_up(Nanos elapsed, Nanos now) {
  for (size_t t = 0; t < kTierCount; ++t) {
    LoadRate known = rate(static_cast<Tier>(t), now).rate;
    if (seconds_of(elapsed) < known.delay_s) continue;  // nothing was expected yet
    if (tiers_[t].usual_delay_s == 0) tiers_[t].usual_delay_s = known.delay_s;
    known.delay_s = seconds_of(elapsed);
    set(&tiers_[t], known, now);
  }
}

SavedLoadRate NodeMeasurements::saved(Tier tier, Nanos now) const {
  const Measured& measured = tiers_[static_cast<size_t>(tier)];
  return {measured.rate, measured.samples, now - measured.at};
}

void NodeMeasurements::resume(Tier tier, const SavedLoadRate& saved, Nanos now) {
  Measured& measured = tiers_[static_cast<size_t>(tier)];
  if (!(saved.samples > 0 && saved.rate.bytes_per_s > 0 && saved.rate.delay_s >= 0)) return;
  const Nanos at = now - std::max(saved.age, Nanos(0));
  if (measured.samples > 0 && measured.at >= at) return;
  set(&measured, saved.rate, now);
  measured.samples = std::min(saved.samples, kSamplesMax);
  measured.at = at;
}

void PrefillMeasurements::add(uint64_t tokens, Nanos elapsed, Nanos now) {
  const double took = seconds_of(elapsed);
  if (tokens == 0 || took <= 0) return;
  Measured& measured = by_length_[static_cast<size_t>(std::bit_width(tokens)) - 1];
  newest_ = now;
  if (!counts(measured)) measured = {};
  const double length = static_cast<double>(tokens);
  const double per_token = took / length;
  // Two surprises of the same kind mean that the earlier samples were wrong, as during a warm-up.
  const int surprised = direction_of_surprise(per_token, measured.seconds_per_token);
  const int before = std::exchange(measured.surprised, surprised);
  if (measured.samples == 0 || (surprised != 0 && surprised == before)) {
    measured = {length, per_token, 1, now};
    return;
  }
  const double gain = gain_of(measured.samples);
  const double factor = surprise(per_token, measured.seconds_per_token, measured.samples);
  measured.seconds_per_token *= std::pow(factor, gain);
  measured.tokens += (length - measured.tokens) * gain;
  measured.samples = std::min(measured.samples + 1, kSamplesMax);
  measured.at = now;
}

/// A time from the future was measured before the clock went back.
bool PrefillMeasurements::counts(const Measured& measured) const {
  return measured.samples > 0 && newest_ - measured.at <= kOutdated;
}

PrefillTime PrefillMeasurements::times() const {
  std::vector<PrefillTime::Point> points;
  for (const Measured& m : by_length_) {
    if (counts(m)) points.push_back({m.tokens, m.tokens * m.seconds_per_token});
  }
  return PrefillTime(points);
}

double PrefillMeasurements::confidence(uint64_t tokens) const {
  double best = 0;
  for (const Measured& m : by_length_) {
    if (!counts(m)) continue;
    const double octaves =
        std::abs(std::log2(std::max(static_cast<double>(tokens), 1.0) / m.tokens));
    best = std::max(best, confidence_of(m.samples) / (1 + octaves));
  }
  return best;
}

std::vector<SavedPrefill> PrefillMeasurements::saved(Nanos now) const {
  std::vector<SavedPrefill> all;
  for (const Measured& m : by_length_) {
    if (counts(m)) all.push_back({m.tokens, m.seconds_per_token, m.samples, now - m.at});
  }
  return all;
}

void PrefillMeasurements::resume(const SavedPrefill& saved, Nanos now) {
  if (!(saved.samples > 0 && saved.tokens >= 1 && saved.seconds_per_token > 0)) return;
  const double tokens = std::min(saved.tokens, 0x1p62);
  Measured& measured =
      by_length_[static_cast<size_t>(std::bit_width(static_cast<uint64_t>(tokens))) - 1];
  const Nanos at = now - std::max(saved.age, Nanos(0));
  if (counts(measured) && measured.at >= at) return;
  measured = {tokens, std::clamp(saved.seconds_per_token, 1e-12, 3600.0),
              std::min(saved.samples, kSamplesMax), at};
  newest_ = std::max(newest_, at);
}

void Measurements::grow_to(size_t nodes) {
  const std::lock_guard lock(mutex_);
  nodes_.resize(std::max(nodes, nodes_.size()));
}

void Measurements::connected(uint32_t node, DataPath path) {
  const std::lock_guard lock(mutex_);
  nodes_.at(node).path = path;
}

void Measurements::add_load(uint32_t node, const TierBytes& bytes, bool given_up, Nanos elapsed,
                            Nanos now) {
  const bool empty = std::all_of(bytes.begin(), bytes.end(), [](uint64_t b) { return b == 0; });
  if (empty && !given_up) return;
  const std::lock_guard lock(mutex_);
  NodeMeasurements& its = nodes_.at(node).now();
  if (given_up)
    return empty ? its.add_given_up(elapsed, now) : its.add_stalled(bytes, elapsed, now);
  its.add(bytes, elapsed, now);
  for (size_t t = 0; t < kTierCount; ++t) {
    if (bytes[t] == 0) continue;
    const double rate = its.rate(static_cast<Tier>(t), now).rate.bytes_per_s;
    coding_.add_delivery(bytes[t], static_cast<double>(bytes[t]) / rate);
  }
}

void Measurements::add_decode(bool exact, uint64_t bytes, Nanos elapsed) {
  if (bytes == 0 || elapsed <= Nanos(0)) return;
  const std::lock_guard lock(mutex_);
  coding_.add_decode(exact, bytes, std::chrono::duration<double>(elapsed).count());
}

void Measurements::resume_decode(bool exact, double bytes_per_s) {
  const std::lock_guard lock(mutex_);
  coding_.resume_decode(exact, bytes_per_s);
}

CodingRates Measurements::coding() const {
  const std::lock_guard lock(mutex_);
  return coding_;
}

void Measurements::add_prefill(uint64_t tokens, Nanos elapsed, Nanos now) {
  const std::lock_guard lock(mutex_);
  prefill_.add(tokens, elapsed, now);
}

std::vector<NodeMeasurements> Measurements::loads() const {
  const std::lock_guard lock(mutex_);
  std::vector<NodeMeasurements> now;
  now.reserve(nodes_.size());
  for (const Node& node : nodes_) now.push_back(node.by_path[static_cast<size_t>(node.path)]);
  return now;
}

NodeMeasurements Measurements::load_over(uint32_t node, DataPath path) const {
  const std::lock_guard lock(mutex_);
  return nodes_.at(node).by_path[static_cast<size_t>(path)];
}

void Measurements::resume(uint32_t node, DataPath path, Tier tier, const SavedLoadRate& saved,
                          Nanos now) {
  const std::lock_guard lock(mutex_);
  nodes_.at(node).by_path.at(static_cast<size_t>(path)).resume(tier, saved, now);
}

void Measurements::resume_prefill(const SavedPrefill& saved, Nanos now) {
  const std::lock_guard lock(mutex_);
  prefill_.resume(saved, now);
}

PrefillMeasurements Measurements::prefill() const {
  const std::lock_guard lock(mutex_);
  return prefill_;
}
}  // namespace terrace
