#include "storage/policy/guard/shadow_feed.h"

namespace terrace {

void ShadowFeed::add(const Change& change) {
  if (!shadows_.follows(change.name)) return;
  if (waiting_.size() == kWaitingMax) pass_oldest();
  waiting_.push_back(change);
}

void ShadowFeed::pass_oldest() {
  const Change change = waiting_.front();
  waiting_.pop_front();
  passed_s_ = change.time_s;
  if (change.kind == Change::Kind::removed) return shadows_.removed(change.name);
  if (change.kind != Change::Kind::evicted) shadows_.stored(change.name, change.bytes);
  shadows_.set_held(change.name, change.kind == Change::Kind::stored);
}

void ShadowFeed::pass_until(double time_s) {
  while (!waiting_.empty() && waiting_.front().time_s <= time_s) pass_oldest();
}

SampledHits ShadowFeed::requested(const PromptUse& prompt, size_t found, bool own_gap) {
  pass_until(prompt.time_s);
  const SampledHits hits = shadows_.used(prompt.names, found, prompt.usable, own_gap);
  return prompt.places.empty() && passed_s_ <= prompt.time_s ? hits : SampledHits();
}
}  // namespace terrace
