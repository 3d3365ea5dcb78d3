#include "client/pool/resolve.h"

#include <algorithm>

namespace terrace {
namespace {

/// A hot part is shorter than its chunk, so the last bytes prove that an object is a whole chunk.
/// So many keep the slots aligned.
constexpr uint64_t kTailBytes = 16;

bool is_in_memory(const KeyInfo& info) {
  return (info.tiers & (mask_of(Tier::hbm) | mask_of(Tier::dram))) != 0;
}

/// The bytes of a part for a range of its chunk. Those of all passes add up to the part.
ByteRange range_in_part(const ChunkCodec& codec, const ChunkCodec::Starts& starts,
                        uint64_t part_bytes, ByteRange range) {
  const auto offset_of = [&](uint64_t in_chunk) -> uint64_t {
    if (in_chunk == 0) return 0;
    return in_chunk == codec.chunk_bytes() ? part_bytes : starts[codec.planes_before(in_chunk)];
  };
  const uint64_t begin = offset_of(range.offset);
  return {begin, offset_of(range.end()) - begin};
}

/// Every pass reads the heads, because a writer may replace one of the two parts at any time.
ObjectRead with_head(const ChunkKey& key, uint64_t part_bytes, uint64_t head_bytes,
                     ByteRange data) {
  if (data.offset > head_bytes) return {key, part_bytes, {0, head_bytes}, data};
  return {key, part_bytes, {}, {0, std::max(head_bytes, data.end())}};
}

bool has_planes(const ObjectRead& part, size_t first, size_t end) {
  return first == end ||
         (part.starts[first] >= part.data.offset && part.starts[end] <= part.data.end());
}
}  // namespace

Resolver::Resolver(const LoadBatch* batch, const BlockBatch& given, std::vector<bool> viewable,
                   bool in_ranges, ClientCounters* counters)
    : batch_(*batch),
      form_(given.form),
      exact_first_(given.exact_first),
      exact_last_(given.exact_last),
      viewable_(std::move(viewable)),
      in_ranges_(in_ranges),
      counters_(counters),
      chunks_(batch->codec != nullptr ? batch->keys.size() : 0) {}

ChunkRead Resolver::resolve(uint32_t chunk, LoadStep step, ByteRange range) const {
  const ChunkKey& key = batch_.keys[chunk];
  if (step == LoadStep::find_chunk) return {chunk, false, {key}};
  if (step == LoadStep::find_cold) return {chunk, false, {cold_key(key)}};
  if (chunks_.empty() || !chunks_[chunk].coded) {
    const uint64_t bytes = batch_.shape->bytes();
    const uint64_t tail = chunks_.empty() ? 0 : std::min(kTailBytes, bytes - range.end());
    return {chunk, false, {key, bytes, {bytes - tail, tail}, range}, {}, range.bytes};
  }
  const ChunkCodec& codec = *batch_.codec;
  const Chunk& stored = chunks_[chunk];
  if (step == LoadStep::read_heads) range = {};
  const ByteRange hot = range_in_part(codec, stored.hot_starts, codec.hot_bytes(), range);
  ChunkRead read{
      chunk, true, with_head(key, codec.hot_bytes(), codec.hot_head_bytes(), hot), {}, hot.bytes};
  if (stored.cold_bytes == 0) return read;
  const ByteRange cold = range_in_part(codec, stored.cold_starts, stored.cold_bytes, range);
  read.cold = with_head(cold_key(key), stored.cold_bytes, codec.cold_head_bytes(), cold);
  read.bytes += cold.bytes;
  return read;
}

LoadStep Resolver::found(LoadStep step, const KeyInfo& info, ChunkRead* read) {
  const ChunkCodec& codec = *batch_.codec;
  const uint32_t chunk = read->chunk;
  if (step == LoadStep::find_chunk) {
    read->code = info.code;
    if (info.code != StatusCode::kOk || info.bytes == codec.chunk_bytes()) return source_of(chunk);
    if (info.bytes != codec.hot_bytes() || info.bytes > codec.chunk_bytes()) refuse(read);
    chunks_[chunk].coded = true;
    chunks_[chunk].is_in_memory = is_in_memory(info);
    if (exact() || chunk < exact_first_ || chunks_.size() - chunk <= exact_last_)
      return LoadStep::find_cold;
  } else if (info.code != StatusCode::kOk) {
    lose_cold(info.code, read);
  } else if (!exact() && chunks_[chunk].is_in_memory && !is_in_memory(info)) {
    lose_cold(StatusCode::kNotFound, read);  // the whole load would wait for a disk
  } else if (info.bytes < codec.cold_head_bytes() ||
             codec.hot_bytes() + info.bytes >= codec.chunk_bytes()) {
    lose_cold(StatusCode::kDataLoss, read);  // a client stores only parts that save bytes
  } else {
    chunks_[chunk].cold_bytes = info.bytes;
  }
  return in_ranges_ ? LoadStep::read_heads : source_of(chunk);
}

LoadStep Resolver::take_heads(ChunkRead* read) {
  check({}, read);
  chunks_[read->chunk].hot_starts = std::move(read->first.starts);
  if (read->cold) chunks_[read->chunk].cold_starts = std::move(read->cold->starts);
  return source_of(read->chunk);
}

void Resolver::check(ByteRange range, ChunkRead* read) {
  ObjectRead& hot = read->first;
  read->code = hot.code;
  if (!read->coded || hot.code != StatusCode::kOk) return;
  const ChunkCodec& codec = *batch_.codec;
  hot.starts = codec.hot_starts(hot.slot);
  if (hot.starts.empty()) return refuse(read);
  const size_t first = codec.planes_before(range.offset), end = codec.planes_before(range.end());
  if (!has_planes(hot, first, end)) read->code = StatusCode::kAborted;
  if (!read->cold || read->code != StatusCode::kOk) return;
  ObjectRead& cold = *read->cold;
  if (cold.code != StatusCode::kOk) return lose_cold(cold.code, read);
  cold.starts = codec.cold_starts(hot.slot, cold.slot, cold.object_bytes);
  if (cold.starts.empty()) return lose_cold(StatusCode::kDataLoss, read);
  if (!has_planes(cold, first, end)) lose_cold(StatusCode::kAborted, read);
}

void Resolver::lose_cold(StatusCode why, ChunkRead* read) {
  Chunk& stored = chunks_[read->chunk];
  read->code = why;
  if (read->first.view != nullptr && why != StatusCode::kNotFound)
    return;  // the next source decides
  if (why == StatusCode::kDataLoss || why == StatusCode::kOutOfRange) refuse(read);
  if (why == StatusCode::kNotFound && !std::exchange(stored.fault_counted, true))
    counters_->cold_missing.add();
  if (exact()) return;
  stored.cold_bytes = 0;
  read->code = StatusCode::kOk;
  read->cold.reset();
  read->bytes = std::min(read->bytes, read->first.data.bytes);
}

/// Without its cold part the chunk is a miss, and its next save replaces the hot part too.
void Resolver::refuse(ChunkRead* read) {
  read->code = StatusCode::kDataLoss;
  // A view may have been revoked, so only verified bytes condemn a part.
  if (read->first.view != nullptr || std::exchange(chunks_[read->chunk].fault_counted, true))
    return;
  counters_->cold_foreign.add();
  useless_.push_back(cold_key(batch_.keys[read->chunk]));
}

void Resolver::count_loaded(uint32_t chunk, uint32_t keys) const {
  if (chunks_.empty() || !chunks_[chunk].coded) return;
  (chunks_[chunk].cold_bytes > 0 ? counters_->chunks_exact : counters_->chunks_hot).add(keys);
}
}  // namespace terrace
