// What the stages of a load pass to each other: resolve.h, then acquire.h, then place.h.
#pragma once
#include <optional>
#include <span>
#include <vector>

#include "client/pool/block_map.h"
#include "proto/fragment_map.h"

namespace terrace {

/// What a chunk waits for.
enum class LoadStep : uint8_t {
  // In a coded namespace, to learn how it is stored:
  find_chunk,
  find_cold,
  read_heads,
  // Its sources. A chunk that one source does not have goes to the next.
  hbm_view,
  dram_view,
  nvme_view,  // the node reads the range into DRAM for it
  ring,
};
inline constexpr size_t kLoadSteps = 7;
inline bool is_source(LoadStep step) {
  return step >= LoadStep::hbm_view;
}
inline bool is_view(LoadStep step) {
  return is_source(step) && step != LoadStep::ring;
}
inline Tier tier_of_view(LoadStep step) {
  if (step == LoadStep::nvme_view) return Tier::nvme;
  return step == LoadStep::hbm_view ? Tier::hbm : Tier::dram;
}

/// A BlockBatch that a load owns.
struct LoadBatch {
  NamespaceId ns{};
  std::shared_ptr<const ObjectShape> shape;  // of a chunk
  std::shared_ptr<const ChunkCodec> codec;   // null: the namespace is not coded
  BlockMap blocks;
  std::vector<ChunkKey> keys;
  PromptPlace place{};
  std::vector<uint32_t> sources{};  // as Submitter::sources_of()
};

/// Bytes of one object.
struct ObjectRead {
  ChunkKey key;
  uint64_t object_bytes = 0;
  /// Bytes outside `data` that show whether another object has taken the key since the lookup.
  ByteRange proof{};
  ByteRange data{};
  // Once it is acquired:
  StatusCode code = StatusCode::kOk;
  std::span<std::byte> slot{};       // of the ring: room for `proof`, then for `data`
  std::span<std::byte> fetched{};    // the slot, or its place in the ring's mirror
  const ObjectView* view = nullptr;  // null: the bytes are in `fetched`
  ChunkCodec::Starts starts{};       // of a hot or a cold part
};

/// The objects that hold a range of one chunk.
struct ChunkRead {
  uint32_t chunk = 0;  // index in the batch
  bool coded = false;
  ObjectRead first{};  // the whole chunk, or its hot part
  std::optional<ObjectRead> cold{};
  uint64_t bytes = 0;  // that count as loaded: those that an earlier pass has read do not
  StatusCode code = StatusCode::kOk;
};

/// One request to the nodes: the same range of some chunks of one batch.
struct LoadPart {
  const LoadBatch* batch = nullptr;
  size_t pass = 0;  // of LoadProgress
  LoadStep step = LoadStep::ring;
  ByteRange range{};
  std::vector<ChunkRead> reads{};
  bool counted = false;  // by the node, for views that the device could not use
  /// Not empty: the transport stores the bytes in the engine's blocks, and the slot stays unused.
  std::vector<CopyPiece> redirection{};
  // Of the Acquirer:
  std::span<std::byte> slot{};
  Completion answer{};
  uint64_t released_before = 0;  // chunks whose views were released before the request
  uint64_t viewed = 0;           // chunks that have all their views
  bool waits_for_quota = false;  // what the node refused fits once other views are released
};
}  // namespace terrace
