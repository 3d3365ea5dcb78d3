#include "server/node/learning/prompt_observer.h"

#include <algorithm>
#include <cmath>

namespace terrace {
namespace {
constexpr Nanos kStepLongest = microseconds(100);       // and the rest of a first part or a slice
constexpr Nanos kHurriedStepLongest = milliseconds(1);  // the same, while tasks wait
constexpr Nanos kPauseShortest = microseconds(200);
constexpr Nanos kPauseLongest = milliseconds(100);
constexpr Nanos kUpdatePeriod = seconds(10);
/// An unlimited cache is one that has everything from the current and the last period.
constexpr Nanos kNewBlocksPeriod = std::chrono::hours(24);
/// Waiting blocks from which on plain lookups are left out. A flood of them is learned slowly, and
/// what is learned late is of less use.
constexpr size_t kLookedUpMax = size_t{1} << 16;
constexpr size_t kObjectsPerSlice = 256;  // of the other parts of a prompt
constexpr size_t kRecentPutsMax = size_t{1} << 16;
constexpr double kPutOvertakesSeconds = 1;  // a prompt's message, from another session

double prompt_seconds(Nanos time) {
  return std::chrono::duration<double>(time).count();
}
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
  if (recent_puts_.size() == kRecentPutsMax) {
    new_blocks_.use(recent_puts_.front().name);
    recent_puts_.pop_front();
  }
  recent_puts_.push_back({prompt_seconds(loop_->now()), name});
  tags_.add(name, retention);
}

void PromptObserver::asked(const AskedNamespace& ns, std::span<const ChunkKey> keys,
                           const FoundBlocks& found) {
  if (keys.empty()) return;
  const Nanos now = loop_->now();
  rate_.add(keys.size(), now);
  const std::span<uint64_t> names = queue_.room_for(keys.size());
  if (names.empty() || queue_.blocks() + keys.size() > kLookedUpMax) return metrics_.left_out.add();
  for (size_t i = 0; i < keys.size(); ++i) names[i] = block_name(ns.id, keys[i]);
  AskedPrompt prompt{.ns = ns.id, .use = {}, .found = found};
  prompt.use.names = names;
  if (ns.tokens >= 1) {
    prompt.use.block_tokens = static_cast<uint32_t>(std::lround(ns.tokens));
  }
  prompt.use.input_tokens = keys.size() * uint64_t{prompt.use.block_tokens};
  enqueue(std::move(prompt), now);
}

void PromptObserver::used(AskedPrompt prompt) {
  const std::span<uint64_t> names = queue_.room_for(prompt.use.names.size());
  if (names.empty()) return metrics_.left_out.add();
  std::copy(prompt.use.names.begin(), prompt.use.names.end(), names.begin());
  prompt.use.names = names;
  enqueue(std::move(prompt), loop_->now());
}

std::optional<Nanos> PromptObserver::queued_request_of(uint64_t name, Nanos since) const {
  const std::optional<double> time_s = queue_.last_request_of(name, prompt_seconds(since));
  if (!time_s) return std::nullopt;
  return std::chrono::round<Nanos>(std::chrono::duration<double>(*time_s));
}

void PromptObserver::enqueue(AskedPrompt prompt, Nanos now) {
  prompt.use.time_s = prompt_seconds(now);
  queue_.push(std::move(prompt));
  if (!next_step_.armed()) arm(kPauseShortest);
}

void PromptObserver::after_learning(Task task) {
  waiting_.push_back({metrics_.prompts.get() + queue_.size(), std::move(task)});
  loop_->arm(&next_step_, loop_->now());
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
    work_once();
    paused_ = loop_->now();
  } while (has_work() && paused_ - begin < (waiting_.empty() ? kStepLongest : kHurriedStepLongest));
  cpu_then_ = thread_cpu_time();
  metrics_.worked_ns.add(static_cast<uint64_t>((cpu_then_ - cpu).count()));
  if (!waiting_.empty()) return loop_->arm(&next_step_, paused_);
  if (!queue_.empty()) arm(background_pause(paused_ - begin, rate_.high(begin) ? 1 : busy));
}

void PromptObserver::work_once() {
  if (waiting_.empty() || waiting_.front().prompts > metrics_.prompts.get()) return learn_next();
  const Task task = std::move(waiting_.front().task);
  waiting_.pop_front();
  task();
}

void PromptObserver::learn_next() {
  const AskedPrompt& whole = queue_.front();
  if (done_.blocks == 0) {
    learn_first_part(whole);
  } else {
    learn_other_part(whole);
  }
  if (done_.names < whole.use.names.size()) return;
  metrics_.prompts.add();
  metrics_.blocks.add(done_.names);
  done_ = {};
  queue_.pop();
}

void PromptObserver::learn_first_part(const AskedPrompt& whole) {
  const Nanos now = loop_->now();
  AskedPrompt prompt{.ns = whole.ns, .use = whole.use, .found = whole.found};
  size_t blocks = whole.use.names.size();
  for (const AskedPart& part : whole.others) blocks -= part.objects;
  done_.blocks = done_.names = blocks;
  prompt.use.names = whole.use.names.first(blocks);
  if (whole.use.kind == PartKind::runs && blocks > 0) done_.last_run = prompt.use.names.back();
  prompt.use.has_more_parts = !whole.others.empty();
  tags_.describe(prompt.found.usable, &prompt.use);
  // Its answer is expected to be as long as the previous one.
  prompt.use.output_tokens = tags_.last_output(whole.use.names);
  HitCounts counts;
  counts.asked = static_cast<double>(blocks);
  counts.found = prompt.found.usable;
  counts.unlimited = counts.asked - count_new(prompt);
  const ShadowGains gains = store_->requested(prompt.use, prompt.found.local);
  counts.gained_by_twice = gains.twice;
  counts.gained_by_lru = gains.lru;
  for (double* const count : {&counts.asked, &counts.found, &counts.unlimited,
                              &counts.gained_by_twice, &counts.gained_by_lru})
    *count *= prompt.found.run_blocks;
  history_.add(counts, now);
  log_.add(prompt, now);
}

/// Passes the next slice of the parts after the first one to the policy.
void PromptObserver::learn_other_part(const AskedPrompt& whole) {
  const AskedPart& part = whole.others[done_.part];
  const size_t first = done_.in_part;
  const size_t count = std::min(kObjectsPerSlice, part.objects - first);
  std::array<uint32_t, kObjectsPerSlice> places{};
  for (size_t i = 0; i < count; ++i) {  // the block in which the object ends
    const size_t end = part.tail ? part.objects : first + i + 1;
    places[i] = static_cast<uint32_t>((end * done_.blocks - 1) / part.objects);
    if (part.kind != PartKind::checkpoints) continue;
    // The last block that ends with it or before it.
    const uint64_t tokens = (uint64_t{part.first} + first + i + 1) * part.tokens;
    places[i] = static_cast<uint32_t>(
        std::clamp<uint64_t>(tokens / whole.use.block_tokens, 1, done_.blocks) - 1);
  }
  PromptUse slice;
  slice.time_s = whole.use.time_s;
  slice.names = whole.use.names.subspan(done_.names, count);
  slice.whole = true;
  slice.places = std::span(places).first(count);
  slice.before = first == 0 ? 0 : whole.use.names[done_.names - 1];
  if (first == 0 && part.kind == PartKind::tail) slice.before = done_.last_run;
  if (part.kind == PartKind::runs) done_.last_run = slice.names.back();
  slice.kind = part.kind;
  slice.block_tokens = part.tokens;
  slice.first_token = (uint64_t{part.first} + first) * part.tokens;
  slice.cold = part.cold;
  slice.optional = part.cold && part.trailing;
  const size_t here = part.trailing || part.tail
                          ? 0
                          : objects_within(whole.found.local, done_.blocks, part.objects);
  store_->requested(slice, std::clamp(here, first, first + count) - first);
  done_.names += count;
  done_.in_part += count;
  if (done_.in_part < part.objects) return;
  ++done_.part;
  done_.in_part = 0;
}

/// Estimates the blocks of the request that even an unlimited cache misses. That cache has all that
/// was stored before the request, but not what was stored for it.
double PromptObserver::count_new(const AskedPrompt& prompt) {
  const double asked_s = prompt.use.time_s - (prompt.use.whole ? kPutOvertakesSeconds : 0);
  for (; !recent_puts_.empty() && recent_puts_.front().time_s <= asked_s;
       recent_puts_.pop_front()) {
    new_blocks_.use(recent_puts_.front().name);
  }
  double count = 0;
  for (size_t i = 0; i < prompt.use.names.size(); ++i) {
    const double stands_for = new_blocks_.use(prompt.use.names[i]);
    if (i >= prompt.found.usable) count += stands_for;  // another node may have had the others
  }
  return count;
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
