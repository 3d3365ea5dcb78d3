#include "storage/index/metadata_log.h"

#include <rocksdb/db.h>
#include <rocksdb/env.h>
#include <rocksdb/write_batch.h>

#include <algorithm>
#include <memory>
#include <string_view>
#include <vector>

#include "base/bytes.h"
#include "base/system/log.h"

namespace terrace {
namespace {

// Each commit adds a row with its number, and deletes that of the commit before it. A gap in the
// log therefore leaves two such rows. One counter would not show the gap.
constexpr std::string_view kCommitKeyPrefix = "\xFFlog/";
// This row is never in the log, so it is old or missing if a table is lost.
constexpr std::string_view kCheckpointKey = "\xFFlog_checkpoint";

std::string commit_key(uint64_t commit) {
  ByteWriter out;
  out.raw(kCommitKeyPrefix);
  out.u64(__builtin_bswap64(commit));  // big-endian, so that the keys sort by number
  return out.take();
}

/// The commits in a database. All numbers are 0 if it has none.
struct StoredCommits {
  uint64_t contiguous = 0;  // the last one before any gap
  uint64_t last = 0;
  uint64_t checkpoint = 0;  // the last one before the latest checkpoint
};

/// Ignores the commits before `first`.
rocksdb::Status find_commits(rocksdb::DB* db, uint64_t first, StoredCommits* stored) {
  std::string checkpoint;
  rocksdb::Status status = db->Get(rocksdb::ReadOptions(), kCheckpointKey, &checkpoint);
  if (!status.ok() && !status.IsNotFound()) return status;
  stored->checkpoint = ByteReader(checkpoint).u64();
  const std::unique_ptr<rocksdb::Iterator> row(db->NewIterator(rocksdb::ReadOptions()));
  for (row->Seek(commit_key(first)); row->Valid(); row->Next()) {
    ByteReader key(row->key().ToStringView());
    if (key.raw(kCommitKeyPrefix.size()) != kCommitKeyPrefix) break;
    stored->last = __builtin_bswap64(key.u64());
    if (stored->contiguous == 0) stored->contiguous = stored->last;
  }
  return row->status();
}

/// Corruption: the database and the copy together lack a commit, which may have been an erase.
rocksdb::Status check_complete(const StoredCommits& stored, const MetadataLog::Files& files) {
  const MetadataLogCopy::Contents& copy = files.copy;
  const uint64_t base = copy.base.value_or(0);
  if (stored.checkpoint < base || stored.contiguous < base) {
    return rocksdb::Status::Corruption("the tables or the MANIFEST have lost commits");
  }
  const uint64_t restorable = std::max<uint64_t>(stored.contiguous, base + copy.batches.size());
  const bool both_missing = stored.last > 0 && !copy.base && !files.has_log;
  if (both_missing || restorable < std::max(stored.last, copy.synced)) {
    return rocksdb::Status::Corruption("the log and its copy have both lost commits");
  }
  return rocksdb::Status::OK();
}

bool has_log_bytes(rocksdb::Env* env, const std::string& directory) {
  std::vector<std::string> names;
  if (!env->GetChildren(directory, &names).ok()) return false;
  const std::string prefix = directory + "/";
  return std::ranges::any_of(names, [&](const std::string& name) {
    if (!name.ends_with(".log")) return false;
    uint64_t bytes = 0;
    const rocksdb::Status status = env->GetFileSize(prefix + name, &bytes);
    return status.ok() && bytes > 0;
  });
}
}  // namespace

MetadataLog::MetadataLog(rocksdb::Env* env, const std::string& directory, uint64_t copy_bytes_max)
    : env_(env), directory_(directory), copy_bytes_max_(copy_bytes_max), copy_(env, directory) {}

rocksdb::Status MetadataLog::inspect(Files* files, rocksdb::Options* options) {
  const MutexLock lock(&mutex_);
  writable_ = false;
  files->has_log = has_log_bytes(env_, directory_);
  rocksdb::Status status = copy_.read(&files->copy);
  // Only the copy can tell a torn tail from damage. Without it, a wrong checksum is an error.
  options->wal_recovery_mode = files->copy.base
                                   ? rocksdb::WALRecoveryMode::kPointInTimeRecovery
                                   : rocksdb::WALRecoveryMode::kTolerateCorruptedTailRecords;
  // The log must stay until there is a new copy, or the next start may find neither.
  options->avoid_flush_during_recovery = !files->copy.base;
  return status;
}

rocksdb::Status MetadataLog::recover(rocksdb::DB* db, const Files& files) {
  const MutexLock lock(&mutex_);
  const MetadataLogCopy::Contents& copy = files.copy;
  const uint64_t base = copy.base.value_or(0);
  StoredCommits stored;
  rocksdb::Status status = find_commits(db, base, &stored);
  if (status.ok()) status = check_complete(stored, files);
  if (!status.ok()) return status;

  for (last_commit_ = stored.contiguous; last_commit_ < base + copy.batches.size();
       ++last_commit_) {
    rocksdb::WriteBatch batch(copy.batches[last_commit_ - base]);
    status = db->Write(rocksdb::WriteOptions(), &batch);
    if (!status.ok()) return status;
  }
  const uint64_t restored = last_commit_ - stored.contiguous;
  if (stored.contiguous < copy.synced) {
    report_repair("*.log", restored);
  } else if (copy.damaged || (!copy.base && stored.last > 0)) {
    report_repair(MetadataLogCopy::kFileName, restored);
  } else if (restored > 0) {  // they were not synced, so a power cut explains their loss
    log_info("event=index_tail_restored path={} restored_commits={}", directory_, restored);
  }

  if (last_commit_ == 0) {
    status = write_first_commit(db);
  } else if (!copy.base) {
    status = copy_.reset(stored.checkpoint);  // before the flush deletes the log
  }
  if (status.ok()) status = checkpoint(db);
  writable_ = status.ok();
  return status;
}

/// A commit in the tables shows later starts that the directory must have a copy.
rocksdb::Status MetadataLog::write_first_commit(rocksdb::DB* db) {
  rocksdb::WriteBatch empty;
  rocksdb::Status status = copy_.reset(0);
  if (status.ok()) status = commit(db, &empty, false);
  return status;
}

void MetadataLog::report_repair(const char* file, uint64_t restored_commits) {
  ++repairs_;
  log_warning("event=index_repaired damaged={}/{} restored_commits={} remedy=\"check that disk\"",
              directory_, file, restored_commits);
}

rocksdb::Status MetadataLog::write(rocksdb::DB* db, rocksdb::WriteBatch* batch, bool sync) {
  const MutexLock lock(&mutex_);
  if (!writable_) return rocksdb::Status::IOError("an earlier write to the log has failed");
  rocksdb::Status status;
  if (copy_.bytes() >= copy_bytes_max_) status = checkpoint(db);
  if (status.ok()) status = commit(db, batch, sync);
  writable_ = status.ok();
  return status;
}

/// The copy comes second, so that its record proves that RocksDB has synced the commit.
rocksdb::Status MetadataLog::commit(rocksdb::DB* db, rocksdb::WriteBatch* batch, bool sync) {
  rocksdb::WriteOptions options;
  options.sync = sync;
  rocksdb::Status status = batch->Delete(commit_key(last_commit_));
  ++last_commit_;
  if (status.ok()) status = batch->Put(commit_key(last_commit_), rocksdb::Slice());
  if (status.ok()) status = db->Write(options, batch);
  if (status.ok()) status = copy_.append(last_commit_, batch->Data(), sync);
  return status;
}

rocksdb::Status MetadataLog::checkpoint(rocksdb::DB* db) {
  ByteWriter number;
  number.u64(last_commit_);
  rocksdb::WriteOptions unlogged;
  unlogged.disableWAL = true;
  rocksdb::Status status = db->Put(unlogged, kCheckpointKey, number.take());
  rocksdb::FlushOptions options;
  options.allow_write_stall = true;  // otherwise the flush waits for compactions
  if (status.ok()) status = db->Flush(options);
  if (status.ok()) status = copy_.reset(last_commit_);
  return status;
}
}  // namespace terrace
