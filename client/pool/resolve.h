// The first stage of a load: resolves ranges of chunks to ranges of objects. In a coded namespace
// it learns from the nodes how each chunk is stored, and judges the parts that arrive. No I/O.
#pragma once
#include <utility>

#include "client/pool/load_part.h"
#include "client/session/counters.h"

namespace terrace {

/// For one batch.
class Resolver {
 public:
  /// `batch` is the copy of `given`. It and `counters` outlive the resolver. `viewable`: by chunk,
  /// whether to try views. `in_ranges`: the load has several passes.
  Resolver(const LoadBatch* batch, const BlockBatch& given, std::vector<bool> viewable,
           bool in_ranges, ClientCounters* counters);

  LoadStep first_step(uint32_t chunk) const {
    return chunks_.empty() ? source_of(chunk) : LoadStep::find_chunk;
  }
  /// What `step` needs of a range of the chunk. For a lookup that is only a key.
  ChunkRead resolve(uint32_t chunk, LoadStep step, ByteRange range) const;
  /// Take the result of a lookup, or of LoadStep::read_heads. Return the chunk's next step, unless
  /// they set the code of `read`.
  LoadStep found(LoadStep step, const KeyInfo& info, ChunkRead* read);
  LoadStep take_heads(ChunkRead* read);
  /// Sets the code of an acquired chunk, and finds the planes of its parts. Their heads are in the
  /// slots. In KvForm::hot it drops a cold part that is of no use.
  void check(ByteRange range, ChunkRead* read);
  /// Sets the code of a chunk whose parts are damaged.
  void refuse(ChunkRead* read);

  bool exact() const { return form_ != KvForm::hot; }
  /// The cold parts to erase, since the last call. Otherwise lookups would go on finding them.
  std::vector<ChunkKey> take_useless() { return std::exchange(useless_, {}); }
  /// At the end of the load. The chunk has so many of the caller's keys.
  void count_loaded(uint32_t chunk, uint32_t keys) const;

 private:
  struct Chunk {
    bool coded = false;
    bool fault_counted = false;
    bool is_in_memory = false;                   // its hot part
    uint64_t cold_bytes = 0;                     // 0: it is decoded without
    ChunkCodec::Starts hot_starts, cold_starts;  // only for a load in ranges
  };
  LoadStep source_of(uint32_t chunk) const {
    return viewable_[chunk] ? LoadStep::hbm_view : LoadStep::ring;
  }
  void lose_cold(StatusCode why, ChunkRead* read);

  const LoadBatch& batch_;
  const KvForm form_;
  const uint32_t exact_first_, exact_last_;
  const std::vector<bool> viewable_;
  const bool in_ranges_;
  ClientCounters* const counters_;
  std::vector<Chunk> chunks_;  // empty: the namespace is not coded
  std::vector<ChunkKey> useless_;
};
}  // namespace terrace
