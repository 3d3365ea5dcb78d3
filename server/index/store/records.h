// The records of logs and snapshots, as docs/reference/formats-index.md describes them. Every
// change of the store is made from records, so a restart repeats exactly what has happened. Values
// only.
#pragma once
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/bytes.h"
#include "server/index/store/binary_index.h"
#include "server/index/store/entry.h"

namespace terrace::vectors {

/// The numbers are part of the format. Never renumber.
enum class RecordKind : uint8_t {
  mark = 0,  // changes nothing; ends a snapshot
  scope = 1,
  add = 2,
  history = 3,
  notes = 4,
  remove = 5,
  drop = 6,
  centroids = 7,
  lists = 8,
};

inline constexpr size_t kRecordHeaderBytes = 24;
inline constexpr size_t kRecordBodyBytesMax = size_t{32} << 20;

struct RecordHeader {
  uint32_t body_bytes = 0;
  RecordKind kind = RecordKind::mark;
  bool more = false;  // the next record is part of the same change
  uint64_t scope = 0;
  uint32_t body_crc = 0;
};
/// From the first kRecordHeaderBytes. Nothing if they are damaged.
std::optional<RecordHeader> parse_record_header(std::string_view bytes);

/// The fields of an entry in a record. The views belong to the caller.
struct EntryFields {
  uint64_t id = 0;
  uint64_t serial = 0;
  int64_t expires_ms = 0;
  float worth = 1;
  std::string_view key;
  std::string_view data;
  const float* vector = nullptr;
};

/// The records of one change. A restart applies all of them or none.
class Change {
 public:
  void mark();
  /// Creates a scope, or gives its owner to one that exists.
  void scope(uint64_t scope, std::string_view tenant, std::string_view name,
             std::string_view owner = {});
  void add(uint64_t scope, uint32_t dimensions, std::span<const EntryFields> entries);
  /// The uses of an entry, and its last notes. `appended` counts all its notes, with these.
  void history(uint64_t scope, uint64_t id, uint32_t uses, uint32_t appended,
               std::span<const std::string_view> notes);
  void notes(uint64_t scope, uint64_t first_sequence, std::span<const std::string_view> notes);
  void remove(uint64_t scope, std::span<const uint64_t> ids);
  void drop(uint64_t scope);
  /// The centroids, and the list of each entry.
  void index(uint64_t scope, const BinaryIndex& index);
  void lists(uint64_t scope, const BinaryIndex& index, std::span<const EntryRef> entries,
             std::span<const uint16_t> lists);

  /// From now on each record is a change of its own, so a cut file loses no more than it must.
  void stand_alone() { alone_ = true; }
  size_t records() const { return records_; }
  size_t size() const { return bytes_.size(); }
  /// The bytes of the records. Nothing may be added afterwards.
  std::string_view finish();

 private:
  void append(RecordKind kind, uint64_t scope, ByteWriter body);
  void seal_last(bool more);

  std::string bytes_;
  size_t last_at_ = 0;
  size_t records_ = 0;
  bool alone_ = false;
};

/// The next entry of an `add` record. Null if a field is outside its limits.
EntryRef read_entry(ByteReader* in, uint32_t dimensions);
/// The notes up to the end of a record. Nothing if one is outside its limits.
std::optional<std::vector<std::string_view>> read_notes(ByteReader* in);
/// The empty index of a `centroids` record. Null if a field is outside its limits.
std::shared_ptr<BinaryIndex> read_centroids(ByteReader* in, uint32_t dimensions);
}  // namespace terrace::vectors
