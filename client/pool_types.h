// The values of Client::load_blocks() and Client::save_blocks(). client/terrace.h includes this
// file. The calls copy these values, but not the memory of the pool.
#pragma once
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string_view>

#include "client/hot_cold.h"
#include "client/types.h"

namespace terrace {

class LoadMeter;  // client/pool/load_meter.h

/// One plane of a paged KV cache in the memory of ClientConfig::device: block b is the
/// `block_bytes` bytes at `address + b * block_stride`. A pool has a segment for each K and V plane
/// of the namespace's geometry. If the blocks of a plane are not contiguous, for example because
/// heads lie apart, the plane has several segments, in the order of the object's bytes.
/// In a namespace without layers, an object is its blocks one after the other, and a block is all
/// segments in their order. A load of a longer object takes its first bytes.
struct DeviceSegment {
  std::byte* address = nullptr;
  uint64_t block_stride = 0;  // bytes, at least block_bytes
  uint64_t block_bytes = 0;
  uint32_t block_count = 0;  // a higher block id is refused
  uint16_t layer = 0;
  SectionKind kind = SectionKind::k_plane;
};

/// Consecutive chunks of a prompt that are one object: see Client::open_runs().
struct ChunkRun {
  ChunkKey key;  // of its last chunk
  /// The index of its first chunk among the keys of the batch. A load may need only a part of a
  /// run, which then begins before the first key or ends behind the last one.
  int64_t first = 0;
};

/// Chunks of one namespace, and their blocks in a pool.
struct BlockBatch {
  NamespaceId ns{};
  std::span<const DeviceSegment> pool{};
  std::span<const ChunkKey> keys{};
  std::span<const uint32_t> block_ids{};  // equally many for each key, first token to last
  // Only for a save:
  std::span<const std::string_view> raw_keys{};  // none, or what list() returns for each key
  std::span<const uint64_t> recompute_us{};      // none, or PutItem::recompute_us of each key
  Retention retention{};
  /// The block before the first key. If it is given, each key is the parent of the next one.
  std::optional<ChunkKey> parent{};
  // For a load or a save:
  PromptPlace place{};  // as in OpOptions
  // Only in a coded namespace:
  KvForm form = KvForm::exact;
  /// A load in KvForm::hot also takes the cold parts of so many first and last keys, if they are
  /// there. With a hot part in memory, it takes none from a disk. Attention needs the first block
  /// and the last 64 tokens of a prompt most. A save gives the first ones the worth of
  /// KvForm::exact.
  uint32_t exact_first = 0, exact_last = 0;
  Scores scores{};  // of a save
  /// In their order. The other keys are single chunks. Each key of a run gets the run's code.
  std::span<const ChunkRun> runs{};
  /// Of a save: none, or PutItem::position of each key. A run has that of its last key.
  std::span<const PromptPosition> positions{};
  std::optional<uint64_t> claim_stamp{};  // of a save; as in PutItem
};

/// The engine's work that the device must finish before it touches the blocks. On the device "cpu"
/// both fields are ignored.
struct DeviceOrder {
  void* stream = nullptr;  // a cudaStream_t: all work on it so far. Null: the default stream
  void* event = nullptr;   // a recorded cudaEvent_t, in place of `stream`; free after the call
};

struct BlockOptions {
  /// As in OpOptions. That of a save begins when its blocks are gathered.
  std::chrono::milliseconds deadline{0};
  uint64_t user_tag = 0;
  DeviceOrder after{};
  /// A load: the first layers of all keys arrive first, for Client::wait_layer(). Layer n is that
  /// of each batch. Such a load goes before others, and takes up to eight times as many launches.
  bool by_layer = false;
  Durability durability = Durability::memory;  // of a save
  /// For the library's planned loads, whose completions only Client::wait() returns. Engines leave
  /// it null.
  LoadMeter* meter = nullptr;
  /// A save of any size: it waits for room in the ring, and takes a quarter of it at a time. So a
  /// slow node delays Client::blocks_gathered(). Each part has the whole deadline. After a part has
  /// failed, the later keys get its error.
  bool in_parts = false;
  /// A load: it asks the nodes only when this earlier load has all its answers, or has failed or
  /// was cancelled. So a chain of loads arrives in its order. The wait is no part of the deadline.
  std::optional<OpId> behind{};
  /// A load: above 0, it goes on beyond its deadline while the nodes deliver at this rate. Each
  /// delivered part gives back the time that it would take at this rate, up to the whole deadline.
  /// Parts of other loads count too, if they come from the same tier of the same node. Each request
  /// to a node must still end within the time that was left when it was sent.
  uint64_t bytes_per_s_min = 0;
};
}  // namespace terrace
