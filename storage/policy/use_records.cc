#include "storage/policy/use_records.h"

#include <algorithm>
#include <numeric>
#include <utility>

#include "base/recompute_cost.h"
#include "storage/policy/learned/popularity_model.h"

namespace terrace {
namespace {
constexpr Nanos kOneUse = milliseconds(100);  // a fetch and the touch after it are one use
constexpr float kMostWeight = 8;
constexpr size_t kRecordsPerBucket = 4;

double record_seconds(Nanos time) {
  return std::chrono::duration<double>(time).count();
}
}  // namespace

UseRecords::UseRecords(std::unique_ptr<ReuseModel> model, size_t ghosts)
    : model_(model != nullptr ? std::move(model) : std::make_unique<GapHistogram>()),
      ghosts_(ghosts) {}

double UseRecords::rate(uint32_t id, Nanos now) const {
  const Object& object = objects_[id];
  return model_->rate(object.history, record_seconds(std::max(now - object.last_use, Nanos(0))));
}

UseRecords::Object& UseRecords::add(uint32_t id, const ObjectWorth& worth, Nanos now) {
  objects_.grow_to(id + 1);
  Object& object = objects_[id];
  object = {};
  object.name = worth.name;
  object.last_use = now;
  object.history = {};
  const double per_byte = recompute_seconds(worth.recompute_s, worth.bytes) /
                          static_cast<double>(std::max<uint64_t>(worth.bytes, 1));
  object.density = static_cast<float>(per_byte * std::clamp(worth.importance, 0.0f, 1.0f) *
                                      std::clamp(worth.weight, 0.0f, kMostWeight));
  return object;
}

void UseRecords::known(uint32_t id, const ObjectWorth& worth, Nanos now) {
  Object& object = add(id, worth, now);
  Ghost& ghost = ghost_of(worth.name);
  if (ghost.name != worth.name || ghost.history.uses == 0) return model_->first_use();
  const double gap_s = record_seconds(std::max(now - ghost.last_use, Nanos(0)));
  model_->used_again(ghost.history, gap_s);
  object.history = ghost.history;
  object.history.use_again(gap_s);
  ghost = {};
}

void UseRecords::used(uint32_t id, Nanos now) {
  Object& object = objects_[id];
  const Nanos gap = now - object.last_use;
  if (gap >= kOneUse) {
    model_->used_again(object.history, record_seconds(gap));
    object.history.use_again(record_seconds(gap));
  }
  object.last_use = now;
}

void UseRecords::forgotten(uint32_t id) {
  Object& object = objects_[id];
  ghost_of(object.name) = {object.name, object.last_use, object.history};
  object.history = {0, 0};
}

uint64_t UseRecords::memory_bytes() const {
  return objects_.memory_bytes() + ghosts_.size() * sizeof(Ghost);
}

// Over a restart.

/// Recovery reads the rows in the order of their keys, whose first byte is the lowest of a name.
/// So it goes through neighbouring buckets, and few searches miss the CPU's cache.
size_t UseRecords::Recalled::bucket_of(uint64_t name) const {
  const uint64_t first_bytes = __builtin_bswap32(static_cast<uint32_t>(name));
  return first_bytes * (begins.size() - 1) >> 32;
}

void UseRecords::Recalled::build_buckets() {
  begins.resize(memory.objects.size() / kRecordsPerBucket + 2);
  for (const ReuseStats::Object& object : memory.objects) ++begins[bucket_of(object.name)];
  std::partial_sum(begins.begin(), begins.end(), begins.begin());
  std::vector<ReuseStats::Object> grouped(memory.objects.size());
  for (const ReuseStats::Object& object : memory.objects) {
    grouped[--begins[bucket_of(object.name)]] = object;
  }
  memory.objects = std::move(grouped);
  // Invented keys can all be in one bucket.
  for (size_t bucket = 0; bucket + 1 < begins.size(); ++bucket) {
    std::ranges::sort(records_of(bucket), {}, &ReuseStats::Object::name);
  }
}

std::span<ReuseStats::Object> UseRecords::Recalled::records_of(size_t bucket) {
  return std::span(memory.objects).subspan(begins[bucket], begins[bucket + 1] - begins[bucket]);
}

ReuseStats::Object* UseRecords::Recalled::find(uint64_t name) {
  const std::span<ReuseStats::Object> records = records_of(bucket_of(name));
  const auto found = std::ranges::lower_bound(records, name, {}, &ReuseStats::Object::name);
  const bool it = found != records.end() && found->name == name && found->history.uses > 0;
  return it ? &*found : nullptr;
}

void UseRecords::reserve(uint32_t objects) {
  objects_.reserve(objects);
  put_order_.reserve(objects);
}

bool UseRecords::recall(ReuseStats memory, Nanos taken) {
  if (!model_->restore(memory.model)) return false;
  Recalled recalled;
  recalled.taken = taken;
  recalled.oldest = taken;
  for (const ReuseStats::Object& object : memory.objects) {
    recalled.oldest = std::min<Nanos>(recalled.oldest, taken - milliseconds(object.age_ms));
  }
  recalled.memory = std::move(memory);
  recalled.build_buckets();
  recalled_ = std::move(recalled);
  return true;
}

bool UseRecords::known_again(uint32_t id, const ObjectWorth& worth, Nanos now) {
  Object& object = add(id, worth, now);
  put_order_.add(id, worth.generation);
  if (ReuseStats::Object* const found = recalled_ ? recalled_->find(worth.name) : nullptr) {
    object.history = std::exchange(found->history, {0, 0});
    object.outlook = found->outlook;
    object.last_use = recalled_->taken - milliseconds(found->age_ms);
    return true;
  }
  if (recalled_ && recalled_->memory.left_out > 0) {
    object.last_use = recalled_->oldest;  // left out, but counted by the model
  } else if (!worth.position.known()) {
    model_->first_use();  // it is newer than the statistics
  }
  return false;
}

void UseRecords::copy_uses(uint32_t id, uint32_t other) {
  objects_[id].last_use = objects_[other].last_use;
  objects_[id].history = objects_[other].history;
  objects_[id].outlook = objects_[other].outlook;
}

void UseRecords::recall_over() {
  put_order_.each_offset([this](uint32_t id, Nanos offset) { objects_[id].last_use += offset; });
  put_order_ = {};
  if (!recalled_) return;
  for (const ReuseStats::Object& object : recalled_->memory.objects) {
    if (object.history.uses == 0) continue;
    const Nanos last_use = recalled_->taken - milliseconds(object.age_ms);
    Ghost& ghost = ghost_of(object.name);
    const bool younger = ghost.history.uses > 0 && ghost.last_use >= last_use;
    if (!younger) ghost = {object.name, last_use, object.history};
  }
  recalled_.reset();
}

std::optional<ReuseStats> UseRecords::remember_step(
    UseScan* scan, const std::function<bool(uint32_t id)>& is_implied) const {
  for (size_t looked = 0; looked < kRememberedPerStep; ++looked, ++scan->next) {
    if (scan->next < ghosts_.size()) {
      const Ghost& ghost = ghosts_[scan->next];
      if (ghost.history.uses > 0) scan->add({ghost.name, 0, ghost.history, {}}, ghost.last_use);
      continue;
    }
    const size_t id = scan->next - ghosts_.size();
    if (id >= objects_.size()) {
      if (scan->again()) return std::nullopt;
      return scan->take(model_->counts());
    }
    const Object& object = objects_[static_cast<uint32_t>(id)];
    if (object.history.uses == 0 || is_implied(static_cast<uint32_t>(id))) continue;
    // The model of documents is not saved. After a restart, their own uses give their values.
    const Outlook outlook = PopularityModel::rates(object.outlook) ? Outlook() : object.outlook;
    scan->add({object.name, 0, object.history, outlook}, object.last_use);
  }
  return std::nullopt;
}
}  // namespace terrace
