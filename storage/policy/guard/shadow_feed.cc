#include "storage/policy/guard/shadow_feed.h"

namespace terrace {

void ShadowFeed::add(const Change& change) {
  if (!shadows_.follows(change.name)) return;
  if (waiting_.size() == kWaitingMax) pass_oldest();
  waiting_.push_back(change);
}

void ShadowFeed::pass_oldest() {
  weigh_runs();
  const Change change = waiting_.front();
  waiting_.pop_front();
  passed_s_ = change.time_s;
  if (change.kind == Change::Kind::removed) return shadows_.removed(change.name);
  if (change.kind != Change::Kind::evicted) {
    shadows_.set_bytes(change.name, change.bytes);
    shadows_.stored(change.name, change.bytes);
  }
  shadows_.set_held(change.name, change.kind == Change::Kind::stored);
}

void ShadowFeed::pass_until(double time_s) {
  while (!waiting_.empty() && waiting_.front().time_s <= time_s) pass_oldest();
}

/// Gives each stored object its own bytes. A cache that lacked it has only guessed them.
void ShadowFeed::weigh(const PromptUse& prompt, const BytesOf& bytes_of) {
  const bool is_first_part = prompt.places.empty();
  if (is_first_part) runs_.assign(prompt.names.size(), {});
  for (size_t i = 0; i < prompt.names.size(); ++i) {
    const uint64_t bytes = follows(prompt.names[i]) ? bytes_of(i) : 0;
    if (bytes == 0) continue;
    if (is_first_part) {
      runs_[i] = {prompt.names[i], bytes};
    } else {
      shadows_.set_bytes(prompt.names[i], bytes);
    }
  }
}

void ShadowFeed::merge_shards(const PromptUse& part, const BytesOf& bytes_of) {
  shadows_.will_use(part.names);
  for (size_t i = 0; i < part.names.size() && part.places[i] < runs_.size(); ++i) {
    if (follows(part.names[i])) shadows_.removed(part.names[i]);
    Run& run = runs_[part.places[i]];
    if (run.bytes > 0) run.bytes += bytes_of(i);
  }
}

/// Once all parts of their request are there.
void ShadowFeed::weigh_runs() {
  for (const Run& run : runs_) {
    if (run.bytes > 0) shadows_.set_bytes(run.name, run.bytes);
  }
  runs_.clear();
}

SampledHits ShadowFeed::requested(const PromptUse& prompt, size_t found, bool own_gap,
                                  const BytesOf& bytes_of) {
  if (prompt.places.empty()) weigh_runs();
  pass_until(prompt.time_s);
  if (bytes_of && prompt.has_further_shards()) {
    merge_shards(prompt, bytes_of);
    return {};
  }
  const SampledHits hits = shadows_.used(prompt.names, found, prompt.usable, own_gap);
  if (bytes_of) weigh(prompt, bytes_of);
  return prompt.places.empty() && passed_s_ <= prompt.time_s ? hits : SampledHits();
}
}  // namespace terrace
