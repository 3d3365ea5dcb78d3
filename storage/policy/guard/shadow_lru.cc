#include "storage/policy/guard/shadow_lru.h"

#include <utility>

namespace terrace {
namespace {
// Uniform names never get here. Others, which a client may invent, must not halve it for ever.
constexpr uint64_t kOneInMost = uint64_t{1} << 32;
}  // namespace

ShadowLru::ShadowLru(uint32_t objects_max) : items_(objects_max + 2), by_name_(objects_max) {
  items_[kFar].older = items_[kFar].younger = kFar;
  for (auto item = static_cast<uint32_t>(items_.size() - 1); item > kFar; --item) {
    items_[item].next = free_;
    free_ = item;
  }
}

void ShadowLru::resize(uint64_t bytes) {
  if (bytes_ == bytes) return;
  bytes_ = bytes;
  keep_size();
}

ShadowLru::Hit ShadowLru::used(uint64_t name) {
  if (!follows(name)) return Hit::no;
  const uint32_t item = find(name);
  if (item == 0) return Hit::no;
  const Hit hit = items_[item].segment == kNear ? Hit::yes : Hit::with_twice;
  unlink(item);
  link(item, kNear);
  keep_size();
  return hit;
}

void ShadowLru::stored(uint64_t name, uint64_t bytes) {
  if (!follows(name) || find(name) != 0) return;
  while (free_ == 0) follow_fewer();
  if (!follows(name)) return;
  const uint32_t item = free_;
  free_ = items_[item].next;
  items_[item].name = name;
  items_[item].bytes = bytes;
  items_[item].held = false;
  by_name_.add(name, item);
  link(item, kNear);
  keep_size();
}

void ShadowLru::set_bytes(uint64_t name, uint64_t bytes) {
  const uint32_t item = find(name);
  if (item == 0) return;
  Item& it = items_[item];
  used_[it.segment] += bytes - std::exchange(it.bytes, bytes);
  keep_size();
}

void ShadowLru::set_held(uint64_t name, bool held) {
  if (const uint32_t item = find(name); item != 0) items_[item].held = held;
}

void ShadowLru::removed(uint64_t name) {
  if (const uint32_t item = find(name); item != 0) drop(item);
}

uint32_t ShadowLru::find(uint64_t name) const {
  const uint32_t item = by_name_.find(name);
  return item == NameTable::kNoItem ? 0 : item;
}

/// Adds the item as the youngest of the segment.
void ShadowLru::link(uint32_t item, uint32_t segment) {
  Item& it = items_[item];
  it.segment = static_cast<uint16_t>(segment);
  it.younger = segment;
  it.older = items_[segment].older;
  items_[it.older].younger = item;
  items_[segment].older = item;
  used_[segment] += it.bytes;
}

void ShadowLru::unlink(uint32_t item) {
  const Item& it = items_[item];
  items_[it.older].younger = it.younger;
  items_[it.younger].older = it.older;
  used_[it.segment] -= it.bytes;
}

void ShadowLru::drop(uint32_t item) {
  unlink(item);
  by_name_.remove(items_[item].name);
  items_[item].next = free_;
  free_ = item;
}

/// What does not fit into the cache is still in the one of twice the size.
void ShadowLru::keep_size() {
  if (bytes_ == 0) return;
  const uint64_t limit = bytes_ / one_in_;
  while (used_[kNear] > limit) {
    const uint32_t oldest = items_[kNear].younger;
    unlink(oldest);
    link(oldest, kFar);
  }
  while (used_[kFar] > limit) drop(items_[kFar].younger);
}

void ShadowLru::follow_fewer() {
  if (one_in_ == kOneInMost) return drop(items_[used_[kFar] > 0 ? kFar : kNear].younger);
  one_in_ *= 2;
  for (const uint32_t segment : {kNear, kFar}) {
    for (uint32_t item = items_[segment].younger; item != segment;) {
      const uint32_t next = items_[item].younger;
      if (!follows(items_[item].name)) drop(item);
      item = next;
    }
  }
  keep_size();
}
}  // namespace terrace
