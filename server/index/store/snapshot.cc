// The snapshot has exactly the entries of the moment at which the new log began. Their uses and
// notes may be later ones: those are numbered, so the log does not add them twice.
#include "server/index/store/snapshot.h"

#include <fcntl.h>

#include <algorithm>
#include <cerrno>

#include "server/index/store/record_file.h"

namespace terrace::vectors {
namespace {
constexpr size_t kSnapshotPieceBytes = size_t{1} << 20;
constexpr size_t kSnapshotSyncBytes = size_t{64} << 20;
constexpr size_t kSnapshotEntriesAtOnce = 128;

struct ScopeCopy {
  ScopeRef scope;
  uint32_t dimensions;
  std::vector<EntryRef> entries;
  std::shared_ptr<VectorIndex> index;
  std::string owner;
};

class SnapshotWriter {
 public:
  SnapshotWriter(StoreState* state, int fd)
      : state_(state), fd_(fd), path_(state->journal->draft_path()) {
    piece_.stand_alone();
  }

  Status write(std::vector<ScopeCopy> copies) {
    TERRACE_RETURN_IF_ERROR(write_at(fd_, path_, 0, file_head()));
    for (ScopeCopy& copy : copies) TERRACE_RETURN_IF_ERROR(write_scope(std::move(copy)));
    piece_.mark();
    TERRACE_RETURN_IF_ERROR(flush(0));
    return sync();
  }

 private:
  Status write_scope(ScopeCopy copy) {
    const Scope& scope = *copy.scope;
    piece_.scope(scope.log(), scope.tenant(), scope.name(), copy.owner);
    proto::IndexReadNotesReply read;
    scope.read_notes(0, &read);
    const std::vector<std::string_view> notes(read.notes().begin(), read.notes().end());
    if (!notes.empty()) piece_.notes(scope.log(), read.sequence() - notes.size(), notes);
    for (std::span<EntryRef> left = copy.entries; !left.empty();) {
      const std::span<EntryRef> part = left.first(std::min(left.size(), kSnapshotEntriesAtOnce));
      write_entries(scope, copy.dimensions, part);
      std::fill(part.begin(), part.end(), nullptr);  // frees those that are gone by now
      left = left.subspan(part.size());
      TERRACE_RETURN_IF_ERROR(flush(kSnapshotPieceBytes));
    }
    if (copy.index && copy.index->kind() == SearchKind::binary) {
      piece_.index(scope.log(), static_cast<const BinaryIndex&>(*copy.index));
    }
    return flush(kSnapshotPieceBytes);
  }

  void write_entries(const Scope& scope, uint32_t dimensions, std::span<const EntryRef> entries) {
    std::vector<EntryFields> fields;
    for (const EntryRef& entry : entries) {
      fields.push_back({entry->id, entry->serial, entry->expires_ms, entry->worth, entry->key(),
                        entry->data(), entry->vector.get()});
    }
    piece_.add(scope.log(), dimensions, fields);
    for (const EntryRef& entry : entries) {
      const auto [uses, notes] = scope.history(*entry);
      if (uses == 0 && notes.appended == 0) continue;
      piece_.history(scope.log(), entry->id, uses, notes.appended, notes.list());
    }
  }

  Status flush(size_t bytes_min) {
    if (piece_.size() < bytes_min) return ok_status();
    if (state_->stopping) return StatusCode::kCancelled;
    TERRACE_RETURN_IF_ERROR(write_at(fd_, path_, written_, piece_.finish()));
    written_ += piece_.size();
    piece_ = Change();
    piece_.stand_alone();
    return written_ - synced_ < kSnapshotSyncBytes ? ok_status() : sync();
  }

  /// The log too: its turn comes only after the snapshot otherwise.
  Status sync() {
    state_->journal->sync();
    synced_ = written_;
    return ::fdatasync(fd_) == 0 ? ok_status() : errno_status(errno, "sync " + path_);
  }

  StoreState* const state_;
  const int fd_;
  const std::string path_;
  Change piece_;
  uint64_t written_ = kFileHeadBytes;
  uint64_t synced_ = 0;
};
}  // namespace

Status write_snapshot(StoreState* state, bool overwrite) {
  Journal& journal = *state->journal;
  journal.sync();  // leaves little for the sync under the lock
  uint64_t number = 0;
  std::vector<ScopeCopy> copies;
  {
    const MutexLock lock(&state->mutex);
    TERRACE_ASSIGN_OR_RETURN(number, journal.start_log());
    for (const auto& [log, scope] : state->catalog.scopes()) {
      copies.push_back(
          {scope, scope->dimensions(), scope->all_entries(), scope->index(), scope->books.owner});
    }
  }
  const std::string path = journal.draft_path();
  const Fd fd(::open(path.c_str(), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0640));
  if (!fd) return errno_status(errno, "create " + path);
  Status written = SnapshotWriter(state, fd.get()).write(std::move(copies));
  if (written.ok()) written = journal.adopt_snapshot(number, overwrite);
  if (!written.ok()) ::unlink(path.c_str());
  return written;
}
}  // namespace terrace::vectors
