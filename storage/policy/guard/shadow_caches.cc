#include "storage/policy/guard/shadow_caches.h"

namespace terrace {

ShadowCaches::ShadowCaches(ReuseLearner* learner) {
  if (learner != nullptr) learned_ = std::make_unique<ShadowLearned>(learner);
}

void ShadowCaches::resize(uint64_t bytes) {
  bytes_ = bytes;
  lru_.resize(bytes);
}

void ShadowCaches::will_use(std::span<const uint64_t> names) const {
  for (const uint64_t name : names) {
    if (!lru_.follows(name)) continue;
    lru_.will_use(name);
    if (learned_ != nullptr) learned_->will_use(name);
  }
}

SampledHits ShadowCaches::used(std::span<const uint64_t> names, size_t found, size_t usable,
                               bool own_gap) {
  SampledHits hits;
  will_use(names);
  names_.clear();
  no_hits_.clear();
  for (size_t i = names.size(); i-- > 0;) {  // so that a prompt loses its end first
    if (!lru_.follows(names[i])) continue;
    ++hits.asked;
    const bool counts = i < found || (i >= usable && (own_gap || !lru_.held(names[i])));
    (counts ? names_ : no_hits_).push_back(names[i]);
    const ShadowLru::Hit hit = lru_.used(names[i]);
    if (!counts) continue;
    hits.real += i < found ? 1 : 0;
    hits.lru += hit == ShadowLru::Hit::yes ? 1 : 0;
    hits.twice += hit != ShadowLru::Hit::no ? 1 : 0;
  }
  if (learned_ != nullptr) {
    learned_->used(no_hits_);
    hits.learned = learned_->used(names_);
  }
  // A cache that lacks a block gets it now. But clients do not store what the real cache has.
  if (const uint64_t bytes = lru_.mean_bytes(); bytes > 0) {
    for (const uint64_t name : std::span(names_).last(hits.real)) stored(name, bytes);
  }
  return hits;
}

void ShadowCaches::stored(uint64_t name, uint64_t bytes) {
  const uint64_t before = lru_.one_in();
  lru_.stored(name, bytes);
  if (learned_ == nullptr) return;
  if (lru_.one_in() != before) learned_->follow([this](uint64_t n) { return lru_.follows(n); });
  if (lru_.follows(name)) learned_->stored(name, bytes, bytes_ / lru_.one_in());
}

void ShadowCaches::set_bytes(uint64_t name, uint64_t bytes) {
  lru_.set_bytes(name, bytes);
  if (learned_ != nullptr) learned_->set_bytes(name, bytes);
}

void ShadowCaches::removed(uint64_t name) {
  lru_.removed(name);
  if (learned_ != nullptr) learned_->removed(name);
}
}  // namespace terrace
