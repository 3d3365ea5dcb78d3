// Where each row of a ranked table lies, and the index object that says so. Pure; thread-safe.
//
// All rows form one sequence of slots: band after band, in a band head after head, in a head by
// rank. A part is an object: consecutive slots of one band.
#pragma once
#include <memory>
#include <mutex>
#include <span>
#include <string>
#include <vector>

#include "base/status.h"
#include "client/ranked_types.h"

namespace terrace {

/// kInvalidArgument: an empty shape, or one over a limit.
Status check_shape(const TableShape& shape);
/// kInvalidArgument unless `has` equals `needs`.
Status check_size(const char* what, uint64_t has, uint64_t needs);

/// Bytes of a part, and their offset in the caller's memory.
struct RowRun {
  uint32_t part = 0;
  uint64_t part_offset = 0;
  uint64_t offset = 0;
  uint64_t bytes = 0;
};

class RankLayout {
 public:
  /// Ignores the bytes of the rows. kInvalidArgument.
  static StatusOr<std::unique_ptr<RankLayout>> make(const TableContents& contents);
  /// kDataLoss.
  static StatusOr<std::unique_ptr<RankLayout>> parse(std::string index);

  const std::string& index() const { return index_; }
  const TableShape& shape() const { return shape_; }
  uint32_t parts() const { return static_cast<uint32_t>(part_slots_.size() - 1); }
  uint64_t part_bytes(uint32_t part) const;
  /// Covers the layout, so that no reader combines the index of one writer with another's parts.
  ChunkKey part_key(const ChunkKey& table, uint32_t part) const;
  /// For PutItem::importance.
  float importance(uint32_t part) const;
  /// Copies the part's rows from `rows`, [head][token], to `into`.
  void gather(uint32_t part, std::span<const std::byte> rows, std::byte* into) const;

  /// The next three serve the calls of RankedTable. Extents are in the order of the slots.
  std::vector<uint32_t> budget(double share) const;
  StatusOr<std::vector<RowRun>> locate(std::span<const uint32_t> budget,
                                       std::span<uint32_t> tokens) const;
  StatusOr<std::vector<RowRun>> locate(std::span<const RowId> ids) const;

 private:
  Status read_bands(std::string_view bytes);
  bool is_permutation() const;
  /// A run is the rows of one head in one band. Its number is band * heads + head.
  uint32_t first_rank(size_t run) const {
    return run < shape_.heads ? 0 : ends_[run - shape_.heads];
  }
  uint32_t token_at(uint32_t head, uint32_t rank) const;
  uint32_t rank_of(RowId id) const;
  void add_extents(uint64_t slot, uint64_t rows, uint64_t to, std::vector<RowRun>* out) const;

  std::string index_;
  TableShape shape_;
  std::string_view order_;            // in index_; empty: the tokens keep their order
  std::vector<uint32_t> ends_;        // by run: the rank after its last row
  std::vector<uint64_t> run_slots_;   // the first of each run, then the number of slots
  std::vector<uint64_t> part_slots_;  // likewise
  mutable std::once_flag inverted_;
  mutable std::vector<uint32_t> ranks_;  // [head][token]
};
}  // namespace terrace
