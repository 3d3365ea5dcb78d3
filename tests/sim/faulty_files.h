// A file system that fails on request: with an errno from the n-th call on or only there, with
// short writes, with calls that hang until the test releases them, or because it has few inodes.
// Thread-safe.
#pragma once
#include <fcntl.h>
#include <sys/uio.h>

#include <algorithm>
#include <atomic>
#include <cerrno>
#include <condition_variable>
#include <filesystem>
#include <memory>
#include <mutex>
#include <string>
#include <vector>

#include "storage/shared/medium/file_calls.h"

namespace terrace::testing {

/// The faults that a test has requested. Threads that hang share them, so they may outlive the
/// files.
struct FileFaults {
  std::mutex mutex;
  std::condition_variable changed;
  uint64_t calls = 0;        // calls that change or read something, since the last reset
  uint64_t fail_at = ~0ull;  // number of the call that fails, from 0
  bool for_ever = false;     // all later calls fail too, as after the death of the process
  int error = EIO;
  int close_error = 0;            // with which each close fails after it has closed; 0: none does
  size_t write_max = ~size_t{0};  // upper limit of one write
  bool hang = false;
  std::atomic<bool> renames_wait = false;  // other calls go on
  std::atomic<int> segment_files_opened = 0;
  int hanging = 0;
  std::string root;            // of the file system with files_max
  uint64_t files_max = ~0ull;  // files and directories below root, as the inodes of a disk
  int full = ENOSPC;           // the error of a further one

  void reset() {
    const std::lock_guard lock(mutex);
    calls = 0;
    fail_at = ~0ull;
    for_ever = false;
    close_error = 0;
    write_max = ~size_t{0};
  }
  /// The n-th call from now on fails, counted from 0.
  void fail(uint64_t n, int with, bool also_later) {
    const std::lock_guard lock(mutex);
    calls = 0;
    fail_at = n;
    error = with;
    for_ever = also_later;
  }
  /// Nodes with the same limit and root share a small file system.
  void limit_files(const std::string& below, uint64_t max, int with = ENOSPC) {
    const std::lock_guard lock(mutex);
    root = below;
    files_max = max;
    full = with;
  }
  /// How many files can be created.
  uint64_t files_left() {
    const std::lock_guard lock(mutex);
    if (files_max == ~0ull) return files_max;
    uint64_t count = 0;
    std::error_code gone;  // by another thread
    for (std::filesystem::recursive_directory_iterator it(root, gone), end; it != end && !gone;
         it.increment(gone)) {
      ++count;
    }
    return count < files_max ? files_max - count : 0;
  }
  void set_hang(bool on) {
    const std::lock_guard lock(mutex);
    hang = on;
    changed.notify_all();
  }
  void hold_renames(bool on) {
    renames_wait = on;
    renames_wait.notify_all();
  }
  int now_hanging() {
    const std::lock_guard lock(mutex);
    return hanging;
  }
};

class FaultyFiles final : public FileCalls {
 public:
  explicit FaultyFiles(std::shared_ptr<FileFaults> faults) : faults_(std::move(faults)) {}
  int open(const std::string& path, int flags, mode_t mode) override {
    if (const int failed = enter(); failed != 0) return failed;
    if ((flags & O_DIRECTORY) == 0 && path.find("/segments/") != std::string::npos) {
      ++faults_->segment_files_opened;
    }
    if ((flags & O_CREAT) != 0 && no_room_for(path)) return -faults_->full;
    return FileCalls::open(path, flags, mode);
  }
  ssize_t write(int fd, std::span<const iovec> pieces) override {
    size_t max = 0;
    if (const int failed = enter(&max); failed != 0) return failed;
    iovec first = pieces[0];
    if (first.iov_len <= max) return FileCalls::write(fd, pieces);
    first.iov_len = max;
    return FileCalls::write(fd, {&first, 1});
  }
  ssize_t read(int fd, std::span<std::byte> into, uint64_t offset) override {
    const int failed = enter();
    return failed != 0 ? failed : FileCalls::read(fd, into, offset);
  }
  int sync(int fd) override {
    const int failed = enter();
    return failed != 0 ? failed : FileCalls::sync(fd);
  }
  int close(int fd) override {
    const int closed = FileCalls::close(fd);
    const std::lock_guard lock(faults_->mutex);
    return faults_->close_error != 0 ? -faults_->close_error : closed;
  }
  int rename(const std::string& from, const std::string& to) override {
    faults_->renames_wait.wait(true);
    const int failed = enter();
    return failed != 0 ? failed : FileCalls::rename(from, to);
  }
  int unlink(const std::string& path) override {
    const int failed = enter();
    return failed != 0 ? failed : FileCalls::unlink(path);
  }
  int make_directory(const std::string& path) override {
    if (const int failed = enter(); failed != 0) return failed;
    return no_room_for(path) ? -faults_->full : FileCalls::make_directory(path);
  }
  int room(const std::string& path, Room* out) override {
    const int failed = FileCalls::room(path, out);
    if (faults_->full == ENOSPC) out->files = std::min(out->files, faults_->files_left());
    return failed;
  }
  int touch(int fd) override {
    const int failed = enter();
    return failed != 0 ? failed : FileCalls::touch(fd);
  }
  int list(const std::string& path, size_t max, std::vector<std::string>* out) override {
    const int failed = enter();
    return failed != 0 ? failed : FileCalls::list(path, max, out);
  }
  int read_names(int fd, std::vector<std::string>* out) override {
    const int failed = enter();
    return failed != 0 ? failed : FileCalls::read_names(fd, out);
  }

 private:
  bool no_room_for(const std::string& path) {
    return faults_->files_left() == 0 && !std::filesystem::exists(path);
  }
  int enter(size_t* write_max = nullptr) {
    std::unique_lock lock(faults_->mutex);
    if (write_max != nullptr) *write_max = faults_->write_max;
    if (faults_->hang) {
      ++faults_->hanging;
      faults_->changed.wait(lock, [this] { return !faults_->hang; });
      --faults_->hanging;
    }
    const uint64_t call = faults_->calls++;
    const bool fails = call == faults_->fail_at || (faults_->for_ever && call > faults_->fail_at);
    return fails ? -faults_->error : 0;
  }
  const std::shared_ptr<FileFaults> faults_;
};
}  // namespace terrace::testing
