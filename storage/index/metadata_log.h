// Writes each commit of the index to RocksDB's write-ahead log and to a copy, and repairs one from
// the other. RocksDB alone takes damage for the end of its log, and drops the later commits. See
// docs/design/storage.md, "Index". All calls block. Thread-safe.
#pragma once
#include <atomic>
#include <cstdint>
#include <string>

#include "kernels/mutex.h"
#include "storage/index/metadata_log_copy.h"

namespace rocksdb {
class DB;
class WriteBatch;
struct Options;
}  // namespace rocksdb

namespace terrace {

class MetadataLog {
 public:
  /// What inspect() has found, for recover().
  struct Files {
    MetadataLogCopy::Contents copy;
    bool has_log = false;  // a log of RocksDB is not empty
  };

  /// Does not access the directory. `env` must outlive this object.
  MetadataLog(rocksdb::Env* env, const std::string& directory, uint64_t copy_bytes_max);

  /// Reads the files, and sets the recovery mode in `options`. Call it before RocksDB opens the
  /// directory, because that deletes its logs.
  rocksdb::Status inspect(Files* files, rocksdb::Options* options);
  /// Gives the newly opened `db` the commits that it has lost, and logs any damage. Corruption:
  /// commits are lost that the copy lacks too. Later attempts then fail in the same way.
  rocksdb::Status recover(rocksdb::DB* db, const Files& files);
  /// Adds the commit's number to `batch`, and writes it. After an error, every write fails until
  /// recover() has succeeded.
  rocksdb::Status write(rocksdb::DB* db, rocksdb::WriteBatch* batch, bool sync);
  /// How often recover() has repaired damage. Does not block.
  uint64_t repairs() const { return repairs_.load(); }

 private:
  rocksdb::Status commit(rocksdb::DB* db, rocksdb::WriteBatch* batch, bool sync)
      TERRACE_REQUIRES(mutex_);
  /// Moves all commits into RocksDB's tables, and empties the copy.
  rocksdb::Status checkpoint(rocksdb::DB* db) TERRACE_REQUIRES(mutex_);
  rocksdb::Status write_first_commit(rocksdb::DB* db) TERRACE_REQUIRES(mutex_);
  void report_repair(const char* file, uint64_t restored_commits);

  rocksdb::Env* const env_;
  const std::string directory_;
  const uint64_t copy_bytes_max_;
  std::atomic<uint64_t> repairs_{0};
  Mutex mutex_;
  MetadataLogCopy copy_ TERRACE_GUARDED_BY(mutex_);
  uint64_t last_commit_ TERRACE_GUARDED_BY(mutex_) = 0;
  bool writable_ TERRACE_GUARDED_BY(mutex_) = false;
};
}  // namespace terrace
