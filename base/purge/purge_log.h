// The purges of a cluster. Commands, nodes and controllers each have a log, and merge the logs of
// the others into it. The order of the merges does not matter. No I/O, no clock. Values.
#pragma once
#include <compare>
#include <cstdint>
#include <initializer_list>
#include <map>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/bytes.h"
#include "base/status.h"

namespace terrace {

/// Erases the objects of a tenant that were stored before it. Each field that is set narrows it.
struct Purge {
  std::string tenant;
  /// Above the numbers of the tenant's earlier purges. If the command was confirmed, also above the
  /// time in us since 1970.
  uint64_t number = 0;
  std::string ns{};       // with the namespaces of its runs
  std::string session{};  // as in Retention, like the next. A purge has at most one of the two
  uint64_t salt_tag = 0;
  bool keeps_pinned = false;  // only without a session and a salt
  bool overwrite = false;     // nodes also write zeros over the bytes on their disks
  auto operator<=>(const Purge&) const = default;  // NOLINT(modernize-use-nullptr): has no pointer

  /// kInvalidArgument names the field and its limit.
  Status validate() const;
  void write(ByteWriter* out) const;
  /// The caller checks `in` and validates the result.
  static Purge read(ByteReader* in);
};

/// The number for a new purge, if `highest` is the highest number or stamp that nodes report. It is
/// a multiple of 1,000, which leaves room for the numbers of unordered_purge_number().
uint64_t next_purge_number(uint64_t highest, int64_t unix_s);
/// The same for a purge that the cluster's controller has not accepted. It is below every further
/// result of next_purge_number(), so its stamp stands for no purge that the nodes have missed.
inline uint64_t unordered_purge_number(uint64_t highest) {
  return highest + 1;
}
/// The stamp of what was stored at this time by a release without stamps.
uint64_t purge_stamp_at(int64_t unix_s);

class PurgeLog {
 public:
  /// Beyond this size, the tenant with the most purges loses its oldest ones.
  static constexpr size_t kBytesMax = size_t{1} << 20;

  /// A number of a purge for each tenant; 0 for the others.
  using Numbers = std::map<std::string, uint64_t>;
  /// What a merge has done. A purge may be in both lists.
  struct Changes {
    std::vector<Purge> added, dropped;
  };

  PurgeLog() = default;
  explicit PurgeLog(const Purge& one) { add(one); }
  /// Returns whether this log has changed. The time grows with the size of `other` alone.
  bool merge(const PurgeLog& other, Changes* changes = nullptr);
  bool operator==(const PurgeLog&) const = default;
  bool empty() const { return purges_.empty() && floors_.empty(); }

  /// By tenant, then by number.
  const std::set<Purge>& purges() const { return purges_; }
  /// By tenant: the log has dropped its purges up to this number.
  const Numbers& floors() const { return floors_; }
  /// The highest number of the tenant; 0: it has had no purge.
  uint64_t newest(const std::string& tenant) const;
  Numbers newest() const;
  PurgeLog of_tenant(const std::string& tenant) const;
  /// The floors, and the purges with higher numbers than these.
  PurgeLog after(const Numbers& numbers) const;

  /// docs/reference/formats.md has the format. An empty log has no bytes.
  std::string encode() const;
  /// Leaves out what one of the logs `known` has. kInvalidArgument: the bytes are no log.
  static StatusOr<PurgeLog> decode(std::string_view bytes,
                                   std::initializer_list<const PurgeLog*> known = {});
  /// Equal for equal logs, and 0 for an empty one. Encodes the log.
  uint64_t digest() const;

 private:
  uint64_t floor_of(const std::string& tenant) const;
  bool add(const Purge& purge);
  void drop_up_to(const std::string& tenant, uint64_t number, Changes* changes);
  void fit(Changes* changes);

  std::set<Purge> purges_;
  Numbers floors_;
  std::map<std::string, size_t> bytes_by_tenant_;  // of those that have purges
  size_t bytes_ = 0;
};
}  // namespace terrace
