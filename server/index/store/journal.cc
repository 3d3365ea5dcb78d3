#include "server/index/store/journal.h"

#include <fcntl.h>

#include <cerrno>
#include <charconv>
#include <filesystem>
#include <utility>

#include "base/system/directory_lock.h"
#include "base/system/durable_file.h"
#include "base/system/log.h"
#include "server/index/store/record_file.h"

namespace terrace::vectors {
namespace {
// A short record takes as long to apply as this many bytes of vectors.
constexpr uint64_t kRecordWeightBytes = 256;

uint64_t bytes_of_file(const std::string& path) {
  std::error_code failed;
  const uint64_t bytes = std::filesystem::file_size(path, failed);
  return failed ? 0 : bytes;
}
}  // namespace

Journal::Journal(std::string directory, Fd lock)
    : directory_(std::move(directory)), lock_(std::move(lock)) {}

StatusOr<std::unique_ptr<Journal>> Journal::open(const std::string& directory, Catalog* catalog) {
  const std::string in_use = "another process uses the data directory " + directory +
                             ": stop it, or give this index service a directory of its own";
  TERRACE_ASSIGN_OR_RETURN(Fd lock, lock_data_directory(directory, in_use));
  std::unique_ptr<Journal> journal(new Journal(directory, std::move(lock)));
  Journal& opened = *journal;
  const MutexLock held(&opened.mutex_);
  TERRACE_RETURN_IF_ERROR(opened.load(catalog));
  return journal;
}

std::string Journal::path(const char* kind, uint64_t number) const {
  return directory_ + "/" + kind + "." + std::to_string(number);
}

StatusOr<std::set<uint64_t>> Journal::numbers(const std::string& kind) const {
  std::set<uint64_t> found;
  std::error_code failed;
  for (std::filesystem::directory_iterator file(directory_, failed), end; !failed && file != end;
       file.increment(failed)) {
    const std::string name = file->path().filename();
    uint64_t number = 0;
    std::from_chars(name.data() + name.find('.') + 1, name.data() + name.size(), number);
    if (number > 0 && name == kind + "." + std::to_string(number)) found.insert(number);
  }
  if (failed) return errno_status(failed.value(), "list " + directory_);
  return found;
}

Status Journal::load(Catalog* catalog) {
  TERRACE_ASSIGN_OR_RETURN(const std::set<uint64_t> snapshots, numbers("snapshot"));
  TERRACE_ASSIGN_OR_RETURN(const std::set<uint64_t> logs, numbers("log"));
  const uint64_t first = snapshots.empty() ? 1 : *snapshots.rbegin();
  if (!snapshots.empty()) TERRACE_RETURN_IF_ERROR(load_snapshot(first, catalog));
  uint64_t next = first;
  for (auto log = logs.lower_bound(first); log != logs.end(); next = *log++ + 1) {
    if (*log != next) {
      report_damage(path("log", next), "all earlier entries");
      catalog->clear();  // the missing log may have removed anything
    }
    TERRACE_RETURN_IF_ERROR(load_log(*log, *log == *logs.rbegin(), catalog));
  }
  if (next == first && !snapshots.empty()) {
    report_damage(path("log", next++), "all earlier entries");
    catalog->clear();
  }
  catalog->finish_loading();
  ::unlink(draft_path().c_str());
  delete_before(first);
  return log_ ? ok_status() : create_log(next);
}

Status Journal::load_snapshot(uint64_t number, Catalog* catalog) {
  const std::string file = path("snapshot", number);
  const Fd fd(::open(file.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK));
  if (!fd) return errno_status(errno, "open " + file);
  TERRACE_ASSIGN_OR_RETURN(const FileRead read, read_records(fd.get(), file, catalog));
  // A snapshot removes nothing, so its other records stay true.
  const bool lost = read.damaged_records > 0 || !read.ends_with_mark;
  if (lost || read.corrected) report_damage(file, lost ? "some entries" : "nothing");
  older_bytes_ += bytes_of_file(file);
  return ok_status();
}

Status Journal::load_log(uint64_t number, bool last, Catalog* catalog) {
  const std::string file = path("log", number);
  Fd fd(::open(file.c_str(), O_RDWR | O_CLOEXEC | O_NONBLOCK));
  if (!fd) return errno_status(errno, "open " + file);
  TERRACE_ASSIGN_OR_RETURN(const FileRead read, read_records(fd.get(), file, catalog));
  const bool whole = read.end == FileRead::End::clean || (last && read.end == FileRead::End::torn);
  if (!whole) catalog->clear();
  if (!whole || read.damaged_records > 0) {
    report_damage(file, whole ? "some entries" : "all earlier entries");
  } else if (read.corrected) {
    report_damage(file, "nothing");
  }
  if (!whole || !last) {
    older_bytes_ += bytes_of_file(file);
    older_records_ += read.records;
    return ok_status();
  }
  log_ = std::make_shared<Fd>(std::move(fd));
  number_ = number;
  log_bytes_ = read.whole_bytes;
  log_records_ = read.records;
  return cut_log();
}

void Journal::report_damage(const std::string& file, const char* lost) {
  log_warning("event=index_file_damaged file={} lost=\"{}\"", file, lost);
  ++damaged_files_;
  in_doubt_ = true;
}

Status Journal::create_log(uint64_t number) {
  const std::string file = path("log", number);
  Status made = write_durably(directory_, "log." + std::to_string(number), file_head());
  Fd fd(made.ok() ? ::open(file.c_str(), O_RDWR | O_CLOEXEC) : -1);
  if (made.ok() && !fd) made = errno_status(errno, "open " + file);
  if (!made.ok()) {
    ::unlink(file.c_str());  // only the last log may be torn, and the current one goes on
    return made;
  }
  log_ = std::make_shared<Fd>(std::move(fd));
  number_ = number;
  older_bytes_ += std::exchange(log_bytes_, kFileHeadBytes);
  older_records_ += std::exchange(log_records_, 0);
  return ok_status();
}

Status Journal::cut_log() {
  if (::ftruncate(log_->get(), static_cast<off_t>(log_bytes_)) == 0) return ok_status();
  return errno_status(errno, "truncate " + path("log", number_));
}

Status Journal::append(Change* change) {
  const std::string_view bytes = change->finish();
  const MutexLock lock(&mutex_);
  if (!append_failure_.ok()) TERRACE_RETURN_IF_ERROR(cut_log());  // a part may be there
  append_failure_ = write_at(log_->get(), path("log", number_), log_bytes_, bytes);
  TERRACE_RETURN_IF_ERROR(append_failure_);
  log_bytes_ += bytes.size();
  log_records_ += change->records();
  unsynced_ = true;
  return ok_status();
}

void Journal::sync() {
  std::shared_ptr<Fd> log;
  {
    const MutexLock lock(&mutex_);
    if (!append_failure_.ok() && cut_log().ok()) {
      // Zeros at the end of a log are no damage, so a kill may come before the cut.
      Status probe = write_at(log_->get(), path("log", number_), log_bytes_,
                              std::string(size_t{64} << 10, '\0'));
      probe.update(cut_log());
      append_failure_ = probe;
    }
    if (!std::exchange(unsynced_, false)) return;
    log = log_;
  }
  if (::fdatasync(log->get()) == 0) return;
  const Status failed = errno_status(errno, "sync the log in " + directory_);
  // The kernel may have dropped the pages. Only a snapshot brings them to the disk.
  const MutexLock lock(&mutex_);
  sync_failure_ = failed;
  in_doubt_ = true;
}

Status Journal::sync_now() {
  const MutexLock lock(&mutex_);
  if (::fdatasync(log_->get()) != 0) return errno_status(errno, "sync " + path("log", number_));
  return sync_failure_;
}

StatusOr<uint64_t> Journal::start_log() {
  const MutexLock lock(&mutex_);
  if (log_bytes_ == kFileHeadBytes) return number_;
  TERRACE_RETURN_IF_ERROR(cut_log());
  if (::fdatasync(log_->get()) != 0) return errno_status(errno, "sync " + path("log", number_));
  TERRACE_RETURN_IF_ERROR(create_log(number_ + 1));
  return number_;
}

Status Journal::adopt_snapshot(uint64_t number, bool overwrite) {
  const std::string file = path("snapshot", number);
  if (std::rename(draft_path().c_str(), file.c_str()) != 0) {
    return errno_status(errno, "rename " + draft_path());
  }
  if (::fsync(lock_.get()) != 0) return errno_status(errno, "sync " + directory_);
  if (overwrite) TERRACE_RETURN_IF_ERROR(overwrite_before(number));
  delete_before(number);
  const MutexLock lock(&mutex_);
  older_bytes_ = bytes_of_file(file);
  older_records_ = 0;
  in_doubt_ = false;
  sync_failure_ = ok_status();
  return ok_status();
}

Status Journal::overwrite_before(uint64_t number) const {
  const std::string zeros(size_t{1} << 20, '\0');
  for (const char* kind : {"snapshot", "log"}) {
    TERRACE_ASSIGN_OR_RETURN(const std::set<uint64_t> found, numbers(kind));
    for (auto old = found.begin(); old != found.end() && *old < number; ++old) {
      const std::string file = path(kind, *old);
      const Fd fd(::open(file.c_str(), O_WRONLY | O_CLOEXEC | O_NONBLOCK));
      if (!fd) return errno_status(errno, "open " + file);
      for (uint64_t at = 0, bytes = bytes_of_file(file); at < bytes; at += zeros.size()) {
        TERRACE_RETURN_IF_ERROR(
            write_at(fd.get(), file, at, std::string_view(zeros).substr(0, bytes - at)));
      }
      if (::fdatasync(fd.get()) != 0) return errno_status(errno, "sync " + file);
    }
  }
  return ok_status();
}

void Journal::delete_before(uint64_t number) const {
  for (const char* kind : {"snapshot", "log"}) {
    const StatusOr<std::set<uint64_t>> found = numbers(kind);
    if (!found.ok()) continue;  // the next snapshot or start deletes them
    for (const uint64_t old : *found) {
      if (old < number) ::unlink(path(kind, old).c_str());
    }
  }
}

bool Journal::wants_snapshot(uint64_t live_bytes, uint64_t slack_bytes) const {
  const MutexLock lock(&mutex_);
  const uint64_t records = older_records_ + log_records_;
  const uint64_t weight = older_bytes_ + log_bytes_ + records * kRecordWeightBytes;
  return in_doubt_ || (records > 0 && weight > live_bytes + live_bytes / 4 + slack_bytes);
}

Status Journal::health() const {
  const MutexLock lock(&mutex_);
  return append_failure_.ok() ? sync_failure_ : append_failure_;
}

uint64_t Journal::disk_bytes() const {
  const MutexLock lock(&mutex_);
  return older_bytes_ + log_bytes_;
}
}  // namespace terrace::vectors
