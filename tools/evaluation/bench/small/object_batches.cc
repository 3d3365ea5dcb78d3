#include "tools/evaluation/bench/small/object_batches.h"

#include <algorithm>
#include <cstring>
#include <utility>

namespace terrace {

ObjectBatches::ObjectBatches(BatchShape shape, std::span<std::byte> memory)
    : shape_(std::move(shape)),
      memory_(memory),
      keys_(memory.size() / 2 / shape_.batch_bytes() * shape_.objects),
      blocks_(scattered_blocks(keys_.size())) {}

Status ObjectBatches::open(const NodeAccess& node) {
  const std::string name = "bench-" + shape_.field + "-" + std::to_string(shape_.batch_bytes()) +
                           "-" + std::to_string(shape_.objects) + "-" +
                           std::to_string(shape_.sections.size());
  TERRACE_RETURN_IF_ERROR(session_.open(node, name, shape_.fingerprint, memory_));
  source_ = describe(0);
  destination_ = describe(memory_.size() / 2);
  fetches_.clear();
  for (size_t i = 0; i < keys_.size(); ++i) {
    fetches_.push_back(item_of<FetchItem>(i, destination_));
  }
  return ok_status();
}

ObjectBatches::Half ObjectBatches::describe(uint64_t base) const {
  const RegionId region = session_.region();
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

StatusOr<LoopResult> ObjectBatches::store(uint32_t depth, Durability durability) {
  keys_ = bench_keys(run_, next_key_, keys_.size());
  next_key_ += keys_.size();
  puts_.clear();
  for (size_t i = 0; i < keys_.size(); ++i) {
    fetches_[i].key = keys_[i];
    puts_.push_back(item_of<PutItem>(i, source_));
    if (shape_.fingerprint.raw()) puts_.back().sections = shape_.sections;
  }
  PutOptions options;
  options.pool = source_.pool;
  options.durability = durability;
  return session_.run({.depth = depth, .operations_max = batches()}, [&](uint64_t n) {
    const auto items = std::span(puts_).subspan(n * shape_.objects, shape_.objects);
    return session_.client().put(session_.ns(), items, options);
  });
}

StatusOr<LoopResult> ObjectBatches::fetch(const LoopOptions& loop, bool by_object) {
  FetchOptions options;
  options.by_object = by_object;
  options.pool = destination_.pool;
  return session_.run(loop, [&](uint64_t n) {
    const auto items = std::span(fetches_).subspan(n % batches() * shape_.objects, shape_.objects);
    return session_.client().fetch(session_.ns(), items, options);
  });
}

Status ObjectBatches::compare() {
  const std::span<std::byte> stored = memory_.first(memory_.size() / 2);
  const std::span<std::byte> fetched = memory_.last(memory_.size() / 2);
  std::fill(fetched.begin(), fetched.end(), std::byte{0});
  TERRACE_RETURN_IF_ERROR(fetch({.operations_max = batches()}).status());
  if (std::memcmp(stored.data(), fetched.data(), stored.size()) == 0) return ok_status();
  return error(StatusCode::kDataLoss, shape_.name + ": what came back is not what was stored");
}
}  // namespace terrace
