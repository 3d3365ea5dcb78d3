// RocksDB for the metadata store: opened within a memory limit, with its errors as terrace::Status.
// Only storage/index/metadata_*.cc includes this header. Thread-safe.
#pragma once
#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <shared_mutex>
#include <span>
#include <string>
#include <string_view>

#include "base/status.h"
#include "base/system/log.h"
#include "storage/index/metadata_log.h"
#include "storage/index/metadata_store.h"

namespace rocksdb {
class Cache;
class DB;
class Status;
struct Options;
}  // namespace rocksdb

namespace terrace {

/// DB::Open() with one signature for all releases of RocksDB. `db` is null after a failure.
rocksdb::Status open_rocksdb(const rocksdb::Options& options, const std::string& path,
                             std::unique_ptr<rocksdb::DB>* db);

class MetadataDb {
 public:
  /// Two sets of keys, separated by a prefix. They are not column families, because with those
  /// RocksDB 7.8 syncs a finished WAL in the background and aborts if that fails twice (Debian
  /// builds it with assertions).
  enum class Family : uint8_t {
    meta = 0,  // format, generations, namespaces: keys that begin with kMetaPrefix
    rows = 1,  // objects: keys that begin with a namespace, which is below kMetaPrefix
  };
  static constexpr char kMetaPrefix = '\xFF';
  /// The bytes must stay valid until write() returns.
  struct Change {
    Family family = Family::rows;
    std::string_view key;
    std::string_view value;
    bool erase = false;
  };
  /// As MetadataStore::open.
  static StatusOr<std::unique_ptr<MetadataDb>> open(const MetadataStore::Options& options);
  ~MetadataDb();

  /// kNotFound: no such key.
  Status get(Family family, std::string_view key, std::string* value);
  /// Writes all changes atomically. After an error, the changes may still be found after a restart.
  /// kResourceExhausted: no space. kDataLoss, kUnavailable: the medium failed. After an error that
  /// a second attempt does not cure, every write fails at once, until recover() succeeds.
  Status write(std::span<const Change> changes, bool sync);
  /// OK, or the error after which all writes fail. Costs one load while there is none.
  Status failure() const;
  /// Reopens the database and tries a write. Blocks for as long as the medium needs.
  Status recover();
  /// Visits the keys that begin with `prefix`, in order, without filling the cache. Stops at the
  /// first error of `visit` and returns it.
  Status each(Family family, std::string_view prefix,
              const std::function<Status(std::string_view key, std::string_view value)>& visit);
  /// 0 while the database is being reopened.
  uint64_t memory_bytes() const;
  /// As MetadataStore::estimated_rows.
  uint64_t estimated_rows() const;
  /// As MetadataStore::log_repairs.
  uint64_t log_repairs() const { return commits_.repairs(); }

 private:
  explicit MetadataDb(const MetadataStore::Options& options);
  Status reopen();
  void close();
  /// Opens `db_` and repairs its log. The caller holds `mutex_` exclusively.
  Status open_and_repair();
  Status write_once(std::span<const Change> changes, bool sync);
  Status write_format();
  Status failed(const Status& why);

  const MetadataStore::Options options_;
  const std::shared_ptr<rocksdb::Cache> cache_;
  MetadataLog commits_;
  mutable std::shared_mutex mutex_;   // held exclusively while the database is replaced
  std::unique_ptr<rocksdb::DB> db_;   // null: the last attempt to open it failed
  std::atomic<bool> broken_{false};   // RocksDB does not recover by itself: reopen it
  std::atomic<bool> failing_{false};  // failure_ is an error
  mutable std::mutex failure_mutex_;
  Status failure_;  // guarded by failure_mutex_
  FaultLog log_;
};
}  // namespace terrace
