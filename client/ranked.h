// Tables of KV in the order of importance: store a context once, and read any budget of it.
//
//   auto store = terrace::RankedStore::open(client, "llama-ranked", fingerprint);
//   store->put(name, {.shape = shape, .rows = kv, .scores = scores});
//   auto table = store->find(name);
//   auto budget = table->budget(0.25);            // or any number of rows for each head
//   table->fetch(budget, rows, tokens);
//
// The rows of each head are sorted by their scores, and cut into bands. A band is an object, and an
// earlier band has a higher importance. So the nodes keep the first bands in DRAM, and let the
// others sink to NVMe. One node holds all bands of a table. docs/reference/formats-ranked.md has
// the bytes.
//
// Rules for all calls:
// - They are thread-safe, and block until their deadline at most. Afterwards nothing accesses the
//   caller's memory. The client must outlive the store and its tables.
// - They take host memory, which need not be registered. Over RDMA each call registers it.
// - kInvalidArgument names the argument and its limit. kNotFound, kDataLoss, kAborted,
//   kUnavailable and kDeadlineExceeded are misses: the destination's bytes are undefined.
#pragma once
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "client/ranked_types.h"
#include "client/terrace.h"

namespace terrace {

/// A table that RankedStore::find() has found. It holds the order of the rows, but no row, and does
/// not keep the nodes from evicting them. Copies share that order.
class RankedTable {
 public:
  const TableShape& shape() const;
  /// What find() has read: 2 bytes a row, 4 above 65,536 tokens, none without scores.
  const TierBytes& index_bytes() const;
  /// The rows of each head in the first `share` of the bands. The share is clamped to 0 to 1.
  std::vector<uint32_t> budget(double share) const;
  /// Reads the first budget[h] rows of each head h, head after head. `tokens` gets the token of
  /// each row. Both must have exactly the size that this takes.
  StatusOr<TierBytes> fetch(std::span<const uint32_t> budget, std::span<std::byte> rows,
                            std::span<uint32_t> tokens, const RankedOptions& options = {}) const;
  /// Reads these rows, in this order. None may appear twice. From NVMe a row costs up to 64 KiB, so
  /// call prefetch() before many calls. The first call takes 4 bytes of memory for each row of a
  /// table with scores.
  StatusOr<TierBytes> fetch_rows(std::span<const RowId> ids, std::span<std::byte> rows,
                                 const RankedOptions& options = {}) const;
  /// Makes the node bring all bands to DRAM. Errors as for Client::prefetch().
  Status prefetch(const RankedOptions& options = {}) const;
  /// Erases the table on all nodes.
  Status erase(const RankedOptions& options = {}) const;

 private:
  friend class RankedStore;
  struct State;
  explicit RankedTable(std::shared_ptr<const State> state) : state_(std::move(state)) {}
  std::shared_ptr<const State> state_;
};

class RankedStore {
 public:
  /// Opens the namespaces `name` and `name`-profiles. The geometry of `model` is ignored, because
  /// each table has its own shape. Errors as for Client::open_namespace().
  static StatusOr<RankedStore> open(Client* client, const std::string& name, Fingerprint model);

  /// Stores a table, or the bands that it has lost. `name` has at most kRawKeyBytesMax bytes, and
  /// must cover all that determines the rows. Another order replaces the stored one, and erases its
  /// bands. Takes 64 MiB of memory, and about 20 bytes a row.
  Status put(std::string_view name, const TableContents& contents,
             const RankedOptions& options = {}) const;
  /// Reads the table's index. It does not check that the bands are there.
  StatusOr<RankedTable> find(std::string_view name, const RankedOptions& options = {}) const;

  /// Merges finite `scores`, [head][token], into the profile of this name. Any number of clients
  /// may report at once. A report whose `id` the profile has already changes nothing, so repeat a
  /// call that failed. kFailedPrecondition: the profile has another shape. kResourceExhausted: it
  /// has kProfileReportsMax reports. A profile is evicted like any object, and then begins anew.
  Status report(std::string_view name, uint64_t id, uint32_t heads, std::span<const float> scores,
                const RankedOptions& options = {}) const;
  StatusOr<Profile> profile(std::string_view name, const RankedOptions& options = {}) const;

 private:
  RankedStore(Client* client, NamespaceId tables, NamespaceId profiles)
      : client_(client), tables_(tables), profiles_(profiles) {}
  Client* client_;
  NamespaceId tables_;
  NamespaceId profiles_;
};

/// Summaries to choose pages by. `keys` has shape.rows() rows of f32, f16 or bf16. For each head
/// and each page of `page_tokens`, `bounds` gets two rows: the minimum of each channel, then the
/// maximum. The last page may be short. No q * k of a page exceeds the sum of max(q * min, q * max)
/// over the channels. Store them as a table of their own. Pure.
Status page_bounds(const TableShape& shape, Dtype dtype, std::span<const std::byte> keys,
                   uint32_t page_tokens, std::span<std::byte> bounds);
}  // namespace terrace
