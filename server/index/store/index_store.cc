#include "server/index/store/index_store.h"

#include <ctime>
#include <optional>
#include <utility>

#include "base/system/log.h"
#include "server/index/store/chore.h"
#include "server/index/store/editor.h"
#include "server/index/store/indexer.h"
#include "server/index/store/request_checks.h"
#include "server/index/store/snapshot.h"

namespace terrace {
namespace {
constexpr Nanos kSnapshotRetry = seconds(10);

int64_t system_unix_ms() {
  timespec now{};
  ::clock_gettime(CLOCK_REALTIME, &now);
  return int64_t{now.tv_sec} * 1000 + now.tv_nsec / 1'000'000;
}
}  // namespace

class IndexStore::Parts {
 public:
  explicit Parts(const IndexStoreOptions& options)
      : unix_ms(options.unix_ms ? options.unix_ms : system_unix_ms),
        editor(options),
        indexer(&editor, options),
        log_bytes_min_(options.log_bytes_min) {}
  ~Parts() { editor.stopping = true; }

  Status start(const std::string& directory) {
    const Nanos began = clock_.now();
    if (!directory.empty()) {
      const MutexLock lock(&editor.mutex);
      TERRACE_ASSIGN_OR_RETURN(editor.journal, vectors::Journal::open(directory, &editor.catalog));
      for (const auto& [log, scope] : editor.catalog.scopes()) indexer.notice(scope);
    }
    recovery_time = clock_.now() - began;
    indexing.emplace("index-build", [this] { return indexer.step(); });
    upkeep.emplace("index-files", [this] { return keep_up(); });
    return ok_status();
  }

  const std::function<int64_t()> unix_ms;
  vectors::Editor editor;
  vectors::Indexer indexer;
  Nanos recovery_time{0};
  std::atomic<uint64_t> snapshots{0};
  Mutex snapshotting;  // taken before the store's lock

 private:
  bool keep_up() {
    while (!editor.stopping && editor.expire(unix_ms())) std::this_thread::yield();
    if (!editor.journal) return false;
    editor.journal->sync();
    if (clock_.now() < no_snapshot_before_ || !wants_snapshot()) return false;
    const MutexLock one_at_a_time(&snapshotting);
    const Status written = vectors::write_snapshot(&editor);
    if (written.ok()) {
      ++snapshots;
    } else if (!editor.stopping) {
      snapshot_fault_.warning("event=index_snapshot_failed error=\"{}\"", written);
      no_snapshot_before_ = clock_.now() + kSnapshotRetry;
    }
    return written.ok();
  }
  bool wants_snapshot() {
    const MutexLock lock(&editor.mutex);
    return editor.journal->wants_snapshot(editor.catalog.bytes(), log_bytes_min_);
  }

  const uint64_t log_bytes_min_;
  SystemClock clock_;
  Nanos no_snapshot_before_{0};
  FaultLog snapshot_fault_;

 public:
  // Last, so that the threads end first.
  std::optional<vectors::Chore> indexing;
  std::optional<vectors::Chore> upkeep;
};

IndexStore::IndexStore(std::unique_ptr<Parts> parts) : parts_(std::move(parts)) {}

IndexStore::~IndexStore() {
  if (parts_->editor.journal) parts_->editor.journal->sync();
}

StatusOr<std::unique_ptr<IndexStore>> IndexStore::open(IndexStoreOptions options) {
  if (options.memory_bytes == 0) {
    return error(StatusCode::kInvalidArgument, "the memory of the index is 0 bytes: give it some");
  }
  auto parts = std::make_unique<Parts>(options);
  TERRACE_RETURN_IF_ERROR(parts->start(options.directory));
  return std::unique_ptr<IndexStore>(new IndexStore(std::move(parts)));
}

Status IndexStore::add(const std::string& tenant, const proto::IndexAddRequest& request,
                       proto::IndexAddReply* /*reply*/) {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<float> units, vectors::check_request(request));
  TERRACE_RETURN_IF_ERROR(parts_->editor.add(tenant, request, units, parts_->unix_ms()));
  const vectors::ScopeRef scope = parts_->editor.names.find(tenant, request.scope().name());
  if (!scope || !parts_->indexer.notice(scope)) return ok_status();
  // In the largest scopes the caller does this work, so that no load outruns the index.
  parts_->indexer.fill(scope.get(), vectors::SearchKind::binary,
                       static_cast<size_t>(request.entries_size()));
  parts_->indexing->wake();
  return ok_status();
}

Status IndexStore::search(const std::string& tenant, const proto::IndexSearchRequest& request,
                          proto::IndexSearchReply* reply) {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<float> query, vectors::check_request(request));
  const vectors::ScopeRef scope = parts_->editor.names.find(tenant, request.scope().name());
  return scope ? scope->search(query, request.count(), parts_->unix_ms(), reply) : ok_status();
}

Status IndexStore::update(const std::string& tenant, const proto::IndexUpdateRequest& request,
                          proto::IndexUpdateReply* /*reply*/) {
  TERRACE_RETURN_IF_ERROR(vectors::check_request(request));
  return parts_->editor.update(tenant, request, parts_->unix_ms());
}

Status IndexStore::read_notes(const std::string& tenant,
                              const proto::IndexReadNotesRequest& request,
                              proto::IndexReadNotesReply* reply) {
  TERRACE_RETURN_IF_ERROR(vectors::check_scope(request.scope()));
  const vectors::ScopeRef scope = parts_->editor.names.find(tenant, request.scope().name());
  if (!scope) return ok_status();
  const uint64_t first = request.log() == scope->log() ? request.sequence() : 0;
  scope->read_notes(request.only_cursor() ? ~uint64_t{0} : first, reply);
  return ok_status();
}

Status IndexStore::remove(const std::string& tenant, const proto::IndexRemoveRequest& request,
                          proto::IndexRemoveReply* reply) {
  TERRACE_RETURN_IF_ERROR(vectors::check_request(request));
  TERRACE_ASSIGN_OR_RETURN(const uint64_t removed,
                           parts_->editor.remove(tenant, request, parts_->unix_ms()));
  reply->set_removed(removed);
  return ok_status();
}

Status IndexStore::purge(const std::string& tenant, const proto::IndexPurgeRequest& request,
                         proto::IndexPurgeReply* reply) {
  TERRACE_RETURN_IF_ERROR(vectors::check_scope(request.scope()));
  // Another snapshot would delete the old files before they are overwritten.
  const MutexLock lock(&parts_->snapshotting);
  vectors::Editor& editor = parts_->editor;
  TERRACE_RETURN_IF_ERROR(editor.purge(tenant, request.scope().owner(), reply));
  if (!editor.journal) return ok_status();
  if (request.overwrite()) return vectors::write_snapshot(&editor, true);
  return editor.journal->sync_now();
}

void IndexStore::set_max_ages(std::map<std::string, std::chrono::seconds> by_tenant) {
  parts_->editor.set_max_ages(std::move(by_tenant));
}

void IndexStore::set_quotas(std::map<std::string, uint64_t> quota_bytes,
                            uint64_t default_quota_bytes) {
  parts_->editor.set_quotas(std::move(quota_bytes), default_quota_bytes);
}

Status IndexStore::health() const {
  return parts_->editor.journal ? parts_->editor.journal->health() : ok_status();
}

IndexStoreStats IndexStore::stats() const {
  IndexStoreStats stats;
  parts_->editor.add_stats(&stats);
  parts_->indexer.add_stats(&stats);
  stats.snapshots = parts_->snapshots;
  stats.recovery_time = parts_->recovery_time;
  if (const vectors::Journal* journal = parts_->editor.journal.get()) {
    stats.disk_bytes = journal->disk_bytes();
    stats.damaged_files = journal->damaged_files();
  }
  return stats;
}

void IndexStore::settle() {
  parts_->upkeep->finish();  // expiry makes work for the indexer, and that for the log
  parts_->indexing->finish();
  parts_->upkeep->finish();
}
}  // namespace terrace
