// A record of each object that was looked up, fetched, viewed, put or removed, for `terrace trace
// record --accesses`. It is a ring of fixed size, so a slow reader misses the oldest requests, each
// as a whole. Records nothing without a reader. No I/O. Thread-confined.
#pragma once
#include <cstdint>
#include <optional>
#include <vector>

#include "base/chunk_key.h"
#include "base/clock.h"
#include "server/node/accounting/client_account.h"
#include "server/node/learning/tag_table.h"

namespace terrace {

/// What happened to one object. The strings are literals.
struct ObjectAccess {
  const char* kind = "";     // lookup, fetch, view, put, removal
  const char* outcome = "";  // name of a status code, or of the reason of a removal
  std::optional<Tier> tier{};
  uint32_t position = 0;  // in its request
};

struct AccessRecord {
  ObjectAccess access;
  Nanos at{0};
  NamespaceId ns{};
  uint32_t tokens = 0;  // 0: unknown
  uint64_t name = 0;    // as block_name()
  uint64_t parent = 0;  // name of the object before it in the request, unless its position is 0
  ObjectTags tags;
};

class AccessLog {
 public:
  static constexpr uint64_t kFromNow = ~uint64_t{0};

  /// `clock` and `tags` outlive the log. `records_max` is above 0.
  AccessLog(const Clock* clock, const TagTable* tags, size_t records_max = size_t{1} << 16)
      : clock_(clock), tags_(tags), records_max_(records_max) {}
  /// Whether add() keeps records.
  bool recording() const { return !ring_.empty(); }
  /// Call it for all objects of a request in order, without other calls in between.
  void add(const AskedNamespace& ns, const ChunkKey& key, const ObjectAccess& access);
  /// Copies whole requests from record number `*next` on, until it has at least `records` records,
  /// and moves `*next` behind them. Begin with kFromNow. Adds the number of missed records to
  /// `lost`. The log records for 10 s after this call.
  std::vector<AccessRecord> read(uint64_t* next, size_t records, uint64_t* lost);

 private:
  AccessRecord& record(uint64_t number) { return ring_[number % records_max_]; }

  const Clock* const clock_;
  const TagTable* const tags_;
  const size_t records_max_;
  std::vector<AccessRecord> ring_;  // empty without a reader
  uint64_t first_ = 0;              // number of the oldest record
  uint64_t end_ = 0;                // number of the next one
  Nanos request_at_{0};
  Nanos read_at_{0};
};
}  // namespace terrace
