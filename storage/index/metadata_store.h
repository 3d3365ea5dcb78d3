// The durable form of the index. RocksDB is used only in this directory.
//
// A separate thread commits the changes of the loops in groups and reports the results through the
// loop's mailbox. RocksDB never runs on a loop's thread. Rows are read only at recovery.
#pragma once
#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "base/chunk_key.h"
#include "base/loop/loop.h"
#include "base/loop/op.h"
#include "base/prompt_position.h"
#include "base/status.h"
#include "storage/allocator/extent_map.h"
#include "storage/format/object_hints.h"

namespace rocksdb {
class Env;
}

namespace terrace {

/// A second copy of an object, on another device.
struct SpareCopy {
  std::vector<Extent> extents;  // all of them
  uint32_t header_crc = 0;
  bool operator==(const SpareCopy&) const = default;
};

/// What the node must know of a durable object without reading its header. At most 160 bytes
/// encoded, without position and spare copy. Extents that do not fit are in the header only
/// (`extents_complete` is false).
struct MetadataRow {
  ChunkKey key;
  NamespaceId ns{};
  uint64_t generation = 0;
  uint64_t logical_bytes = 0;
  uint64_t stored_bytes = 0;
  uint32_t sections = 0;
  uint32_t header_crc = 0;  // of the encoded object header
  uint32_t header_bytes = 0;
  bool extents_complete = true;
  std::vector<Extent> extents;  // the first extents, in object order; enough to read the header
  std::optional<RetentionRecord> kept;  // its current retention; empty if that is the default
  uint32_t worth = 0;                   // as the client gave it, packed: object_hints.h
  PromptPosition position;
  std::optional<SpareCopy> spare;
  bool operator==(const MetadataRow&) const = default;
};
/// The row as if its spare copy, which must exist, were the only one.
MetadataRow row_of_spare(MetadataRow row);
inline constexpr size_t kRowKeyBytes = 36;
inline constexpr size_t kRowExtentsMax = 10;
/// The key of a row: namespace as u32be ‖ digest.
std::string row_key(NamespaceId ns, const ChunkKey& key);
/// The value of a row; docs/reference/formats.md specifies it. Leaves out extents beyond
/// kRowExtentsMax and those for which the hints leave no space. `extents_complete` is then written
/// as false.
std::string encode_row(const MetadataRow& row);
/// kDataLoss: wrong length, version, checksum or counts.
StatusOr<MetadataRow> decode_row(std::string_view key, std::string_view value);
/// The same into a row whose memory is used again. After an error its contents are undefined.
Status decode_row(std::string_view key, std::string_view value, MetadataRow* into);

struct NamespaceRow {
  NamespaceId id{};
  std::string tenant;
  std::string name;
  std::string fingerprint;  // in canonical encoding
  bool operator==(const NamespaceRow&) const = default;
};

class MetadataStore {
 public:
  static constexpr uint64_t kCacheBytes = uint64_t{16} << 20;
  static constexpr uint64_t kWriteBufferBytes = uint64_t{8} << 20;
  struct Options {
    std::string path;                    // directory
    uint64_t cache_bytes = kCacheBytes;  // block cache
    uint64_t write_buffer_bytes = kWriteBufferBytes;
    uint32_t queue_max = 65536;  // operations that wait for the thread
    /// After an error, the time between attempts to write to the database again.
    std::chrono::milliseconds retry_pause{5000};
    bool sync = true;             // false only in a test that must detect the loss of data
    rocksdb::Env* env = nullptr;  // for tests: a file system that loses what was not synced
  };
  /// Opens or creates the store. kDataLoss: damaged. kUnavailable: another process has it open.
  /// kFailedPrecondition: written by a newer format. `loop` must outlive the store. It may be null
  /// for a tool that neither puts nor erases rows.
  static StatusOr<std::unique_ptr<MetadataStore>> open(const Options& options, Loop* loop);
  /// Commits all accepted changes, then closes. Must run on the loop's thread. Results that were
  /// not yet delivered arrive in later turns of the loop.
  virtual ~MetadataStore();
  MetadataStore(const MetadataStore&) = delete;
  MetadataStore& operator=(const MetadataStore&) = delete;

  /// Visits every row. Runs on the calling thread and must be called before any other operation
  /// starts. Rows that cannot be decoded are passed to `bad`, with the bytes of their key.
  Status recover(const std::function<void(const MetadataRow&)>& visit,
                 const std::function<void(std::string_view key, const Status& why)>& bad);
  /// About as many as recover() visits; 0: unknown. Blocks.
  uint64_t estimated_rows() const;
  StatusOr<std::vector<NamespaceRow>> namespaces();
  /// Reserves `count` generations and returns the highest one reserved before: the caller may use
  /// result + 1 .. result + count. Durable on return. Any thread.
  StatusOr<uint64_t> reserve_generations(uint64_t count);
  /// The highest generation that warm recovery may not recover from DRAM; 0 if it was never set. A
  /// node that starts without warm recovery sets it: objects that this node erases may still be in
  /// the memory that a keeper holds. Durable on return. Must be called before any other operation
  /// starts.
  StatusOr<uint64_t> kept_after() const;
  Status set_kept_after(uint64_t generation);

  /// Called on the loop's thread. `op` is done on the loop when the row is in the store. If
  /// `durable`, the row then survives a power cut. kResourceExhausted: the queue is full. Also
  /// returns failure(): then the row was certainly not written.
  virtual Status put(const MetadataRow& row, bool durable, Op* op);
  /// `op` is done when the deletion is durable in the WAL. Only then may the extents be reused. The
  /// row is deleted only if it has this generation.
  Status erase(NamespaceId ns, const ChunkKey& key, uint64_t generation, Op* op);
  /// Blocks, so only control threads may call it. Durable on return.
  Status put_namespace(const NamespaceRow& row);
  /// The same, and erases the rows of `erased` in the same write.
  Status replace_namespaces(std::span<const NamespaceId> erased, const NamespaceRow& row);
  /// OK, or why the store takes no changes now, for example that its file system is full. It tries
  /// again by itself. Any thread; never blocks for long.
  Status failure() const;
  /// Memory of the database: caches, write buffers, table readers. Any thread.
  uint64_t memory_bytes() const;
  /// How often the store has repaired its write-ahead log, in open() or later. Any thread.
  uint64_t log_repairs() const;

 protected:
  /// For a derived store that fails on request, in tests. `other` may not be used afterwards.
  MetadataStore(MetadataStore&& other) noexcept;

 private:
  StatusOr<uint64_t> number(std::string_view key) const;
  Status set_number(std::string_view key, uint64_t number);
  class Core;
  explicit MetadataStore(std::unique_ptr<Core> core);
  std::unique_ptr<Core> core_;
};
}  // namespace terrace
