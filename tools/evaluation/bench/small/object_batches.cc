#include "tools/evaluation/bench/small/object_batches.h"

#include <algorithm>
#include <cstring>
#include <numeric>
#include <utility>

#include "base/system/prng.h"

namespace terrace {
namespace {
constexpr uint32_t kBatchCompareDepth = 2;
}

ObjectBatches::ObjectBatches(BatchShape shape, uint32_t connections, std::span<std::byte> memory)
    : shape_(std::move(shape)), connections_(connections), memory_(memory), run_(random_run()) {
  const uint64_t count = memory.size() / 2 / shape_.batch_bytes() * shape_.objects;
  keys_.resize(count);
  blocks_.resize(count);
  std::iota(blocks_.begin(), blocks_.end(), 0);
  Prng prng(1);
  for (size_t i = count; i > 1; --i) std::swap(blocks_[i - 1], blocks_[prng.below(i)]);
}

StatusOr<std::unique_ptr<ObjectBatches>> ObjectBatches::open(const Globals& globals,
                                                             BatchShape shape, uint32_t connections,
                                                             std::span<std::byte> memory) {
  std::unique_ptr<ObjectBatches> batches(new ObjectBatches(std::move(shape), connections, memory));
  TERRACE_RETURN_IF_ERROR(batches->reconnect(globals));
  return batches;
}

Status ObjectBatches::reconnect(const Globals& globals) {
  session_.reset();
  SessionOptions options;
  options.ns = "bench-" + shape_.field + "-" + std::to_string(shape_.batch_bytes()) + "-" +
               std::to_string(shape_.objects) + "-" + std::to_string(shape_.sections.size());
  options.fingerprint = shape_.fingerprint;
  options.connections = connections_;
  options.memory = memory_;
  TERRACE_ASSIGN_OR_RETURN(session_, BenchSession::open(globals, options));
  timeout_ = milliseconds(globals.timeout_ms);
  source_ = describe(0);
  destination_ = describe(memory_.size() / 2);
  fetches_.clear();
  for (size_t i = 0; i < keys_.size(); ++i) {
    fetches_.push_back(item_of<FetchItem>(i, destination_));
  }
  return ok_status();
}

ObjectBatches::Half ObjectBatches::describe(uint64_t base) const {
  const RegionId region = session_->region();
  Half half;
  if (shape_.memory == BatchShape::Memory::together) {
    const uint64_t bytes = total_bytes(shape_.sections);
    for (size_t i = 0; i < keys_.size(); ++i) {
      half.fragments.push_back({0, region, base + i * bytes, bytes});
    }
    return half;
  }
  for (const SectionSpec& section : shape_.sections) {
    half.pool.push_back({section.layer, section.kind, region, base, section.bytes, section.bytes});
    base += section.bytes * keys_.size();
  }
  if (shape_.memory == BatchShape::Memory::blocks) return half;
  for (const uint32_t block : blocks_) {
    uint64_t at = 0;
    for (const PoolSegment& plane : half.pool) {
      half.fragments.push_back(
          {at, region, plane.offset + block * plane.block_stride, plane.block_bytes});
      at += plane.block_bytes;
    }
  }
  half.pool.clear();
  return half;
}

template <class Item>
Item ObjectBatches::item_of(size_t object, const Half& half) const {
  Item item;
  item.key = keys_[object];
  if (half.fragments.empty()) {
    item.block_ids = std::span(blocks_).subspan(object, 1);
  } else {
    const size_t each = half.fragments.size() / keys_.size();
    item.fragments = std::span(half.fragments).subspan(object * each, each);
  }
  return item;
}

StatusOr<OpId> ObjectBatches::put_batch(uint64_t batch, Durability durability) {
  PutOptions options;
  options.deadline = timeout_;
  options.pool = source_.pool;
  options.durability = durability;
  const auto items = std::span(puts_).subspan(batch * shape_.objects, shape_.objects);
  return session_->client().put(session_->ns(), items, options);
}

StatusOr<OpId> ObjectBatches::fetch_batch(uint64_t batch) {
  FetchOptions options;
  options.deadline = timeout_;
  options.pool = destination_.pool;
  const auto items = std::span(fetches_).subspan(batch * shape_.objects, shape_.objects);
  return session_->client().fetch(session_->ns(), items, options);
}

StatusOr<LoopResult> ObjectBatches::store(uint32_t depth, Durability durability) {
  keys_ = bench_keys(run_, next_key_, keys_.size());
  next_key_ += keys_.size();
  puts_.clear();
  for (size_t i = 0; i < keys_.size(); ++i) {
    fetches_[i].key = keys_[i];
    puts_.push_back(item_of<PutItem>(i, source_));
    if (shape_.fingerprint.raw()) puts_.back().sections = shape_.sections;
  }
  LoopOptions loop;
  loop.depth = depth;
  loop.operations_max = batches();
  return session_->run(loop, [&](uint64_t n) { return put_batch(n, durability); });
}

Status ObjectBatches::erase() {
  return session_->erase_all(keys_);
}

StatusOr<LoopResult> ObjectBatches::fetch(const LoopOptions& loop) {
  return session_->run(loop, [&](uint64_t n) { return fetch_batch(n % batches()); });
}

Status ObjectBatches::compare() {
  const std::span<std::byte> stored = memory_.first(memory_.size() / 2);
  const std::span<std::byte> fetched = memory_.last(memory_.size() / 2);
  std::fill(fetched.begin(), fetched.end(), std::byte{0});
  LoopOptions loop;
  loop.depth = kBatchCompareDepth;
  loop.operations_max = batches();
  TERRACE_RETURN_IF_ERROR(fetch(loop).status());
  if (std::memcmp(stored.data(), fetched.data(), stored.size()) == 0) return ok_status();
  return error(StatusCode::kDataLoss, shape_.name + ": what came back is not what was stored");
}
}  // namespace terrace
