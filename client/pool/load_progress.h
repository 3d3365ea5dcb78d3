// The order of one load of blocks, and what has come of its keys. No I/O, no clock.
//
// A load consists of passes. A pass is one range of bytes of all chunks of one batch. Usually the
// range is the whole chunk. A load by layer, or of chunks larger than half the ring, has several.
#pragma once
#include <array>
#include <deque>

#include "client/plan/rates.h"
#include "client/pool/load_part.h"

namespace terrace {

class LoadProgress {
 public:
  /// No pass is longer than `range_bytes_max`. Each chunk then needs start().
  LoadProgress(std::span<const LoadBatch> batches, bool by_layer, uint64_t range_bytes_max);
  bool in_ranges(size_t batch) const { return passes_of_[batch].size() > 1; }
  void start(size_t batch, uint32_t chunk, LoadStep step);

  struct Pass {
    size_t batch = 0;
    ByteRange range{};
    uint32_t layers_before = 0;  // of its batch, that need no byte from here on
    size_t open = 0;             // chunks that have not ended
    std::array<std::deque<uint32_t>, kLoadSteps> waiting{};  // chunks, by LoadStep
  };
  /// The earliest pass in which a chunk waits for `step`.
  std::optional<size_t> next(LoadStep step) const;
  const Pass& pass(size_t index) const { return passes_[index]; }
  /// The part has the first chunks that wait for its step in its pass.
  void take(const LoadPart& part);
  /// kNotFound promises unchanged blocks. So the part's chunks that have this code from another
  /// pass get it here too, and a later miss of those that it writes becomes kAborted.
  void before_writing(LoadPart* part);
  /// For a redirected part that has its answer. The chunks that it may have written get kAborted
  /// for a miss in any other pass.
  void after_writing(const LoadPart& part);

  // Each chunk of a part ends with one of these calls.
  void arrived(const LoadPart& part) { end_chunk(part.pass); }
  void move_on(const LoadPart& part, uint32_t chunk, LoadStep step);
  void failed(size_t pass, uint32_t chunk, const Status& why);
  /// Counts loaded bytes, in the tiers from which the part was read. Returns those shares.
  TierBytes add_bytes(const LoadPart& part, uint64_t bytes);
  /// All chunks that wait for a part fail.
  void fail_waiting(const Status& why);

  bool ended() const { return first_open_ == passes_.size(); }
  /// As Client::layers_ready(): the layers that have ended for all keys.
  uint32_t layers() const { return ended() ? layers_ : passes_[first_open_].layers_before; }
  /// The keys that have failed since the last call, as indexes in the whole load.
  std::vector<uint32_t> take_lost();
  /// Status, key codes and bytes so far.
  const Completion& result() const { return result_; }
  uint32_t first_key(size_t batch) const { return first_key_[batch]; }

 private:
  void end_chunk(size_t pass);

  std::vector<Pass> passes_;                    // by layers_before
  std::vector<std::vector<size_t>> passes_of_;  // by batch
  std::vector<uint32_t> first_key_;             // by batch
  size_t first_open_ = 0;                       // of passes_
  uint32_t layers_ = 0;
  std::vector<uint32_t> lost_;
  std::vector<bool> written_;  // by key
  Completion result_;
};
}  // namespace terrace
