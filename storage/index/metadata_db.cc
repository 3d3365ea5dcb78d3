#include "storage/index/metadata_db.h"

#include <rocksdb/cache.h>
#include <rocksdb/db.h>
#include <rocksdb/env.h>
#include <rocksdb/perf_level.h>
#include <rocksdb/table.h>
#include <rocksdb/version.h>
#include <rocksdb/write_batch.h>

#include <algorithm>
#include <array>
#include <cstdarg>
#include <cstdio>
#include <string>
#include <utility>
#include <vector>

#include "base/bytes.h"

namespace terrace {
namespace {

constexpr std::string_view kFormatKey = "format";
constexpr uint32_t kFormat = 1;
constexpr size_t kReadAheadBytes = 2 << 20;  // for a scan
constexpr size_t kBlockBytes = 16 * 1024;
constexpr uint64_t kWalBytesMax = uint64_t{64} << 20;
constexpr int kOpenFilesMax = 64;
static_assert(MetadataStore::kCacheBytes + 2 * MetadataStore::kWriteBufferBytes <= uint64_t{32}
                                                                                       << 20,
              "what the node promises for RocksDB");

constexpr const char* kDamagedIndexCure =
    "; delete the folder index in data_directory to start with an empty NVMe tier, or run `terrace "
    "fsck --rebuild`, which can bring back objects that were erased by key";

Status from(const rocksdb::Status& s) {
  if (s.ok()) return ok_status();
  StatusCode code = StatusCode::kInternal;
  const bool damaged = s.IsCorruption() || s.IsPathNotFound();
  if (s.IsNotFound()) {
    return StatusCode::kNotFound;  // without a message, so that a miss allocates no memory
  } else if (s.IsNoSpace() || s.IsMemoryLimit()) {
    code = StatusCode::kResourceExhausted;
  } else if (damaged) {
    code = StatusCode::kDataLoss;
  } else if (s.IsIOError() || s.IsBusy() || s.IsTimedOut() || s.IsTryAgain() || s.IsIncomplete() ||
             s.IsAborted() || s.IsShutdownInProgress()) {
    code = StatusCode::kUnavailable;
  } else if (s.IsNotSupported() || s.IsInvalidArgument()) {
    code = StatusCode::kFailedPrecondition;
  }
  const char* cure = "";
  if (s.IsNoSpace()) cure = "; free space or inodes in its file system";
  if (damaged) cure = kDamagedIndexCure;
  return error(code, "index: " + s.ToString() + cure);
}

/// Takes the messages of RocksDB. Its own logger writes them to a file beside the database, and
/// aborts the process if that file system is full (Debian builds it with assertions).
class IndexLogger final : public rocksdb::Logger {
 public:
  using rocksdb::Logger::Logv;
  void Logv(const char* format, va_list arguments) override {
    if (!logs(LogLevel::debug)) return;
    std::array<char, 512> text{};
    std::vsnprintf(text.data(), text.size(), format, arguments);
    log_at(LogLevel::debug, "event=rocksdb text=\"{}\"", text.data());
  }
};

std::string full_key(MetadataDb::Family family, std::string_view key) {
  std::string out;
  out.reserve(key.size() + 1);
  if (family == MetadataDb::Family::meta) out += MetadataDb::kMetaPrefix;
  out += key;
  return out;
}

Status closed() {
  return error(StatusCode::kUnavailable, "index: closed after an error");
}

/// A new database has no format row, and passes.
Status check_index_format(rocksdb::DB* db) {
  std::string value;
  const std::string key = full_key(MetadataDb::Family::meta, kFormatKey);
  const rocksdb::Status read = db->Get(rocksdb::ReadOptions(), key, &value);
  if (read.IsNotFound()) return ok_status();
  TERRACE_RETURN_IF_ERROR(from(read));
  ByteReader in(value);
  const uint32_t format = in.u32();
  if (!in.ok() || in.left() != 0 || format == 0) {
    return error(StatusCode::kDataLoss,
                 "index: format row of " + std::to_string(value.size()) + " bytes");
  }
  if (format > kFormat) {
    return error(StatusCode::kFailedPrecondition, "index: format " + std::to_string(format) +
                                                      "; this build reads up to " +
                                                      std::to_string(kFormat));
  }
  return ok_status();
}

std::shared_ptr<rocksdb::Cache> make_cache(uint64_t bytes) {
  rocksdb::LRUCacheOptions cache;
  cache.capacity = bytes;
  cache.num_shard_bits = 2;
  return rocksdb::NewLRUCache(cache);
}

rocksdb::DBOptions db_options(const MetadataStore::Options& options) {
  rocksdb::DBOptions out;
  if (options.env != nullptr) out.env = options.env;
  out.create_if_missing = true;
  out.info_log = std::make_shared<IndexLogger>();
  out.max_bgerror_resume_count = 0;        // heal() reopens the database instead
  out.avoid_flush_during_shutdown = true;  // the log has a copy, and a table has none
  out.max_open_files = kOpenFilesMax;
  out.table_cache_numshardbits = 2;
  out.max_background_jobs = 2;
  out.max_file_opening_threads = 1;
  out.db_write_buffer_size = options.write_buffer_bytes;
  out.max_total_wal_size = kWalBytesMax;
  out.stats_dump_period_sec = 0;
  out.stats_persist_period_sec = 0;
  out.info_log_level = rocksdb::InfoLogLevel::WARN_LEVEL;
  out.skip_stats_update_on_db_open = true;
  out.compaction_readahead_size = kReadAheadBytes;
  out.writable_file_max_buffer_size = 256 * 1024;
  return out;
}

rocksdb::ColumnFamilyOptions family_options(const MetadataStore::Options& options,
                                            const std::shared_ptr<rocksdb::Cache>& cache) {
  rocksdb::BlockBasedTableOptions table;
  table.block_cache = cache;
  table.block_size = kBlockBytes;
  table.cache_index_and_filter_blocks = true;  // so that the cache's limit includes them
  table.format_version = 5;
  rocksdb::ColumnFamilyOptions out;
  out.table_factory.reset(rocksdb::NewBlockBasedTableFactory(table));
  out.compression = rocksdb::kNoCompression;  // digests do not compress
  out.write_buffer_size = options.write_buffer_bytes / 2;
  out.max_write_buffer_number = 2;
  out.arena_block_size = 64 * 1024;
  out.target_file_size_base = uint64_t{16} << 20;
  out.max_bytes_for_level_base = uint64_t{64} << 20;
  return out;
}
}  // namespace

MetadataDb::MetadataDb(const MetadataStore::Options& options)
    : options_(options),
      cache_(make_cache(options.cache_bytes)),
      commits_(db_options(options).env, options.path, options.write_buffer_bytes),
      log_(log_text("index_works path={}", options.path)) {}

StatusOr<std::unique_ptr<MetadataDb>> MetadataDb::open(const MetadataStore::Options& options) {
  auto out = std::unique_ptr<MetadataDb>(new MetadataDb(options));
  TERRACE_RETURN_IF_ERROR(out->reopen());
  TERRACE_RETURN_IF_ERROR(out->write_format());
  return out;
}

MetadataDb::~MetadataDb() {
  // After this sync, the next start knows that a missing tail of the log is damage.
  if (!broken_) (void)write_once({}, options_.sync);
  close();
}

rocksdb::Status open_rocksdb(const rocksdb::Options& options, const std::string& path,
                             std::unique_ptr<rocksdb::DB>* db) {
#if ROCKSDB_MAJOR >= 10
  return rocksdb::DB::Open(options, path, db);
#else
  rocksdb::DB* opened = nullptr;
  rocksdb::Status status = rocksdb::DB::Open(options, path, &opened);
  db->reset(opened);
  return status;
#endif
}

void MetadataDb::close() {
  if (db_ == nullptr) return;
  db_->Close().PermitUncheckedError();
  db_.reset();
}

Status MetadataDb::reopen() {
  const std::unique_lock lock(mutex_);
  close();
  const Status opened = open_and_repair();
  broken_ = !opened.ok();
  if (opened.ok()) return ok_status();
  close();
  return error(opened.code(), "open " + options_.path + ": " + opened.message());
}

Status MetadataDb::open_and_repair() {
  rocksdb::Options options(db_options(options_), family_options(options_, cache_));
  MetadataLog::Files files;
  TERRACE_RETURN_IF_ERROR(from(commits_.inspect(&files, &options)));
  // A database with column families fails to open with InvalidArgument: only a newer build can have
  // written it.
  TERRACE_RETURN_IF_ERROR(from(open_rocksdb(options, options_.path, &db_)));
  TERRACE_RETURN_IF_ERROR(check_index_format(db_.get()));
  return from(commits_.recover(db_.get(), files));
}

Status MetadataDb::failure() const {
  if (!failing_.load(std::memory_order_relaxed)) return ok_status();
  const std::lock_guard lock(failure_mutex_);
  return failure_;
}

Status MetadataDb::failed(const Status& why) {
  log_.error("event=index_fails path={} error=\"{}\"", options_.path, why);
  const std::lock_guard lock(failure_mutex_);
  failure_ = why;
  failing_ = true;
  return why;
}

Status MetadataDb::recover() {
  Status works = reopen();
  if (works.ok()) works = write_format();
  if (!works.ok()) return failed(works);
  log_.over();
  failing_ = false;
  return ok_status();
}

Status MetadataDb::write_format() {
  ByteWriter out;
  out.u32(kFormat);
  const std::string format = out.take();
  const Change change{Family::meta, kFormatKey, format, false};
  return write_once({&change, 1}, options_.sync);
}

Status MetadataDb::get(Family family, std::string_view key, std::string* value) {
  const std::shared_lock lock(mutex_);
  if (db_ == nullptr) return closed();
  return from(db_->Get(rocksdb::ReadOptions(), full_key(family, key), value));
}

Status MetadataDb::write(std::span<const Change> changes, bool sync) {
  TERRACE_RETURN_IF_ERROR(failure());
  Status written = write_once(changes, sync);
  if (!broken_) return written;
  // Every change can be applied twice, so it does not matter how much the first attempt wrote.
  written = reopen();
  if (written.ok()) written = write_once(changes, sync);
  return written.ok() ? written : failed(written);
}

Status MetadataDb::write_once(std::span<const Change> changes, bool sync) {
  const std::shared_lock lock(mutex_);
  if (db_ == nullptr) return closed();
  rocksdb::WriteBatch batch;
  for (const Change& change : changes) {
    const std::string key = full_key(change.family, change.key);
    const rocksdb::Slice value(change.value.data(), change.value.size());
    const rocksdb::Status added = change.erase ? batch.Delete(key) : batch.Put(key, value);
    if (!added.ok()) return from(added);
  }
  const rocksdb::Status written = commits_.write(db_.get(), &batch, sync);
  if (!written.ok()) broken_ = true;  // RocksDB writes no more to a WAL that failed
  return from(written);
}

Status MetadataDb::each(
    Family family, std::string_view prefix,
    const std::function<Status(std::string_view key, std::string_view value)>& visit) {
  const std::shared_lock lock(mutex_);
  if (db_ == nullptr) return closed();
  rocksdb::ReadOptions options;
  options.fill_cache = false;
  options.readahead_size = kReadAheadBytes;
  options.ignore_range_deletions = true;                // the index has none
  rocksdb::SetPerfLevel(rocksdb::PerfLevel::kDisable);  // nothing reads this thread's counters
  const std::unique_ptr<rocksdb::Iterator> at(db_->NewIterator(options));
  const std::string first = full_key(family, prefix);
  for (at->Seek(first); at->Valid(); at->Next()) {
    std::string_view key = at->key().ToStringView();
    if (!key.starts_with(first)) break;
    if (family == Family::rows && key.starts_with(kMetaPrefix)) break;
    if (family == Family::meta) key.remove_prefix(1);
    TERRACE_RETURN_IF_ERROR(visit(key, at->value().ToStringView()));
  }
  return from(at->status());
}

uint64_t MetadataDb::estimated_rows() const {
  const std::shared_lock lock(mutex_);
  rocksdb::TablePropertiesCollection tables;
  if (db_ == nullptr || !db_->GetPropertiesOfAllTables(&tables).ok()) return 0;
  uint64_t entries = 0;
  uint64_t deleted = 0;  // each deletion is an entry, and hides another one
  for (const auto& [path, table] : tables) {
    entries += table->num_entries;
    deleted += 2 * table->num_deletions;
  }
  return entries - std::min(entries, deleted);
}

uint64_t MetadataDb::memory_bytes() const {
  const std::shared_lock lock(mutex_, std::try_to_lock);
  if (!lock.owns_lock() || db_ == nullptr) return 0;
  uint64_t buffers = 0;
  uint64_t readers = 0;
  uint64_t cached = 0;
  db_->GetAggregatedIntProperty(rocksdb::DB::Properties::kSizeAllMemTables, &buffers);
  db_->GetAggregatedIntProperty(rocksdb::DB::Properties::kEstimateTableReadersMem, &readers);
  db_->GetIntProperty(rocksdb::DB::Properties::kBlockCacheUsage, &cached);
  return buffers + readers + cached;
}
}  // namespace terrace
