#include "server/node/learning/prompt_observer.h"

#include <algorithm>
#include <cmath>

namespace terrace {
namespace {
constexpr Nanos kStepLongest = microseconds(100);  // and the rest of one request
constexpr Nanos kPauseShortest = microseconds(200);
constexpr Nanos kPauseLongest = milliseconds(100);
constexpr Nanos kUpdatePeriod = seconds(10);
/// An unlimited cache is one that has everything from the current and the last period.
constexpr Nanos kNewBlocksPeriod = std::chrono::hours(24);
}  // namespace

PromptObserver::PromptObserver(Loop* loop, ChunkStore* store)
    : loop_(loop),
      store_(store),
      next_step_([this] { step(); }),
      next_update_([this] { update_windows(); }),
      next_period_([this] {
        new_blocks_.begin_period();
        loop_->arm(&next_period_, loop_->now() + kNewBlocksPeriod);
      }) {
  constexpr std::array<std::pair<const char*, int>, 3> kWindows = {
      {{"15m", 15}, {"1h", 60}, {"1d", 24 * 60}}};
  for (size_t i = 0; i < kWindows.size(); ++i) {
    metrics_.windows[i].name = kWindows[i].first;
    metrics_.windows[i].length = std::chrono::minutes(kWindows[i].second);
  }
  loop_->arm(&next_update_, loop_->now() + kUpdatePeriod);
  loop_->arm(&next_period_, loop_->now() + kNewBlocksPeriod);
  store_->on_removal([this](const Removal& removal) {
    accesses_.add({removal.ns}, removal.key, {"removal", name_of(removal.reason), removal.tier});
  });
}

PromptObserver::~PromptObserver() {
  store_->on_removal(nullptr);
  for (Timer* timer : {&next_step_, &next_update_, &next_period_}) loop_->disarm(timer);
}

void PromptObserver::stored(NamespaceId ns, const ChunkKey& key, const Retention& retention) {
  const uint64_t name = block_name(ns, key);
  new_blocks_.use(name);  // an unlimited cache has it from now on
  tags_.add(name, retention);
}

void PromptObserver::asked(const AskedNamespace& ns, std::span<const ChunkKey> keys,
                           const FoundBlocks& found) {
  if (keys.empty()) return;
  const Nanos now = loop_->now();
  rate_.add(keys.size(), now);
  const std::span<uint64_t> names = queue_.room_for(keys.size());
  if (names.empty()) return metrics_.left_out.add();
  for (size_t i = 0; i < keys.size(); ++i) names[i] = block_name(ns.id, keys[i]);
  AskedPrompt prompt{.ns = ns.id, .use = {}, .found = found};
  prompt.use.time_s = std::chrono::duration<double>(now).count();
  prompt.use.names = names;
  if (ns.tokens >= 1) {
    prompt.use.block_tokens = static_cast<uint32_t>(std::lround(ns.tokens));
  }
  prompt.use.input_tokens = keys.size() * uint64_t{prompt.use.block_tokens};
  queue_.push(prompt);
  if (!next_step_.armed()) arm(kPauseShortest);
}

void PromptObserver::arm(Nanos pause) {
  loop_->arm(&next_step_, loop_->now() + std::clamp(pause, kPauseShortest, kPauseLongest));
}

void PromptObserver::step() {
  const Nanos begin = loop_->now();
  const Nanos cpu = thread_cpu_time();
  const auto worked = static_cast<double>((cpu - cpu_then_).count());
  const double busy = worked / static_cast<double>(std::max<int64_t>(1, (begin - paused_).count()));
  do {
    learn(queue_.front());
    queue_.pop();
    paused_ = loop_->now();
  } while (!queue_.empty() && paused_ - begin < kStepLongest);
  cpu_then_ = thread_cpu_time();
  metrics_.worked_ns.add(static_cast<uint64_t>((cpu_then_ - cpu).count()));
  if (!queue_.empty()) arm(background_pause(paused_ - begin, rate_.high(begin) ? 1 : busy));
}

void PromptObserver::learn(AskedPrompt prompt) {
  const Nanos now = loop_->now();
  tags_.describe(prompt.found.usable, &prompt.use);
  HitCounts counts;
  counts.asked = static_cast<double>(prompt.use.names.size());
  counts.found = prompt.found.usable;
  counts.unlimited = counts.asked;
  for (const uint64_t name : prompt.use.names) counts.unlimited -= new_blocks_.use(name);
  const ShadowGains gains = store_->requested(prompt.use, prompt.found.local);
  counts.gained_by_twice = gains.twice;
  counts.gained_by_lru = gains.lru;
  history_.add(counts, now);
  log_.add(prompt, now);
  metrics_.prompts.add();
  metrics_.blocks.add(prompt.use.names.size());
}

void PromptObserver::update_windows() {
  const auto whole = [](double blocks) {
    return static_cast<uint64_t>(std::llround(std::max(0.0, blocks)));
  };
  for (Window& window : metrics_.windows) {
    const HitCounts sum = history_.last(window.length, loop_->now());
    window.asked.set(whole(sum.asked));
    window.found.set(whole(sum.found));
    window.lru.set(whole(sum.found + sum.gained_by_lru));
    // An estimate; the real cache cannot have more.
    window.unlimited.set(whole(std::max(sum.found, sum.unlimited)));
    window.gained_by_twice.set(whole(sum.gained_by_twice));
  }
  loop_->arm(&next_update_, loop_->now() + kUpdatePeriod);
}
}  // namespace terrace
