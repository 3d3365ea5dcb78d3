#include "storage/shared/medium/shared_directory.h"

#include <fcntl.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <utility>
#include <vector>

#include "base/chunk_key.h"
#include "base/system/prng.h"

namespace terrace {
namespace {

// A name may be a link or a pipe. Do not follow the link, and do not wait for the other end of the
// pipe.
constexpr int kLookFlags = O_RDONLY | O_NONBLOCK | O_NOFOLLOW;
constexpr mode_t kSharedFileMode = 0660;
constexpr const char* kTemporaries = "tmp";

/// Converts an error of a system call. All errors that may be temporary become kUnavailable.
/// kResourceExhausted means that the file system is full, and not that this process lacks memory or
/// descriptors.
Status directory_status(int negative, const std::string& what) {
  const int number = -negative;
  Status status = errno_status(number, what);
  if (number == ENOSPC || number == EDQUOT) return status;
  switch (status.code()) {
    case StatusCode::kNotFound:
    case StatusCode::kPermissionDenied:
      return status;
    default:
      if (number == EEXIST) return error(StatusCode::kAlreadyExists, what + ": exists");
      return error(StatusCode::kUnavailable, status.message());
  }
}

/// Closes a descriptor of FileCalls::open() on destruction.
class File {
 public:
  File(std::shared_ptr<FileCalls> files, int fd) : files_(std::move(files)), fd_(fd) {}
  File(const File&) = delete;
  File& operator=(const File&) = delete;
  ~File() { (void)close(); }
  /// Makes what was written durable, and closes the file. Returns the first error as -errno.
  int finish() {
    const int synced = files_->sync(fd_);
    const int closed = close();
    return synced < 0 ? synced : closed;
  }
  int fd() const { return fd_; }
  explicit operator bool() const { return fd_ >= 0; }

 private:
  int close() {
    const int fd = std::exchange(fd_, -1);
    return fd < 0 ? 0 : files_->close(fd);
  }
  const std::shared_ptr<FileCalls> files_;
  int fd_;  // negative: it is closed, or the error of open()
};

class OpenFile final : public SharedBytes {
 public:
  OpenFile(std::shared_ptr<FileCalls> files, int fd, uint64_t bytes, std::string path)
      : files_(files), file_(std::move(files), fd), bytes_(bytes), path_(std::move(path)) {}
  void set_age(Nanos age) { age_ = age; }
  uint64_t size() const override { return bytes_; }
  std::optional<Nanos> age() const override { return age_; }
  Status read(uint64_t offset, std::span<std::byte> into) override {
    while (!into.empty()) {
      const ssize_t got = files_->read(file_.fd(), into, offset);
      if (got == -EINTR) continue;
      if (got < 0) return directory_status(static_cast<int>(got), "read " + path_);
      if (got == 0) {
        return error(StatusCode::kOutOfRange, path_ + " ends at " + std::to_string(offset));
      }
      into = into.subspan(static_cast<size_t>(got));
      offset += static_cast<uint64_t>(got);
    }
    return ok_status();
  }
  void forget() override { files_->forget(file_.fd()); }

 private:
  const std::shared_ptr<FileCalls> files_;
  const File file_;
  const uint64_t bytes_;
  const std::string path_;
  std::optional<Nanos> age_;
};

class DirectoryPages final : public SharedPages {
 public:
  /// `fd` is negative for a folder that does not exist.
  DirectoryPages(std::shared_ptr<FileCalls> files, int fd, std::string path)
      : files_(files), folder_(std::move(files), fd), path_(std::move(path)), over_(fd < 0) {}
  StatusOr<std::vector<std::string>> next() override {
    std::vector<std::string> names;
    if (over_) return names;
    const int got = files_->read_names(folder_.fd(), &names);
    over_ = got == 0 || got == -ENOENT;  // a sweeper may remove an empty folder
    if (got < 0 && !over_) return directory_status(got, "list " + path_);
    return names;
  }
  bool over() const override { return over_; }

 private:
  const std::shared_ptr<FileCalls> files_;
  const File folder_;
  const std::string path_;
  bool over_;
};
}  // namespace

SharedDirectory::SharedDirectory(std::string root, std::shared_ptr<FileCalls> files,
                                 const Clock* clock)
    : root_(std::move(root)), files_(std::move(files)), clock_(clock) {
  std::array<std::byte, 32> random{};
  secure_random(random);
  self_ = ChunkKey{random}.hex().substr(0, 16);
}

std::unique_ptr<SharedDirectory> SharedDirectory::make(const std::string& root,
                                                       std::unique_ptr<FileCalls> files,
                                                       const Clock* clock) {
  return std::unique_ptr<SharedDirectory>(new SharedDirectory(root, std::move(files), clock));
}

Status SharedDirectory::check() {
  const File directory(files_, files_->open(root_, O_RDONLY | O_DIRECTORY, 0));
  if (directory) return ok_status();
  if (directory.fd() == -ENOTDIR) {
    return error(StatusCode::kInvalidArgument, "shared_directory " + root_ + ": not a directory");
  }
  return directory_status(directory.fd(), "shared_directory " + root_);
}

std::string SharedDirectory::temporary() {
  return std::string(kTemporaries) + "/" + self_ + "." + std::to_string(next_.fetch_add(1));
}

Status SharedDirectory::sync_folder(const std::string& path) {
  const File folder(files_, files_->open(path, O_RDONLY | O_DIRECTORY, 0));
  if (!folder) return directory_status(folder.fd(), "open " + path);
  const int synced = files_->sync(folder.fd());
  // Some file systems need no sync of directories, and return EINVAL.
  if (synced < 0 && synced != -EINVAL) return directory_status(synced, "fsync " + path);
  return ok_status();
}

Status SharedDirectory::make_folders(const std::string& name, bool again) {
  std::string above = root_;
  for (size_t slash = name.find('/'); slash != std::string::npos;
       slash = name.find('/', slash + 1)) {
    const std::string folder = path_of(name.substr(0, slash));
    bool known = false;
    {
      const std::lock_guard lock(mutex_);
      known = folders_.contains(folder);
    }
    if (!known || again) {
      const int made = files_->make_directory(folder);
      if (made < 0 && made != -EEXIST) return directory_status(made, "mkdir " + folder);
      TERRACE_RETURN_IF_ERROR(sync_folder(above));
      const std::lock_guard lock(mutex_);
      if (folders_.size() >= kFoldersMax) folders_.clear();
      folders_.insert(folder);
    }
    above = folder;
  }
  return ok_status();
}

Status SharedDirectory::write_all(int fd, std::span<const iovec> pieces, const std::string& path) {
  std::vector<iovec> left(pieces.begin(), pieces.end());
  for (size_t first = 0; first < left.size();) {
    if (left[first].iov_len == 0) {
      ++first;
      continue;
    }
    const ssize_t put = files_->write(fd, std::span(left).subspan(first));
    if (put == -EINTR) continue;
    if (put < 0) return directory_status(static_cast<int>(put), "write " + path);
    if (put == 0) return directory_status(-ENOSPC, "write " + path);
    for (auto done = static_cast<size_t>(put); done > 0;) {
      iovec& piece = left[first];
      if (done < piece.iov_len) {
        piece = {static_cast<std::byte*>(piece.iov_base) + done, piece.iov_len - done};
        break;
      }
      done -= piece.iov_len;
      ++first;
    }
  }
  return ok_status();
}

StatusOr<int> SharedDirectory::create_file(const std::string& name) {
  constexpr int kFlags = O_WRONLY | O_CREAT | O_EXCL;
  TERRACE_RETURN_IF_ERROR(make_folders(name, false));
  int fd = files_->open(path_of(name), kFlags, kSharedFileMode);
  if (fd == -ENOENT) {  // another process removed the folder
    TERRACE_RETURN_IF_ERROR(make_folders(name, true));
    fd = files_->open(path_of(name), kFlags, kSharedFileMode);
  }
  if (fd < 0) return directory_status(fd, "create " + path_of(name));
  return fd;
}

Status SharedDirectory::write_and_close(int fd, std::span<const iovec> pieces,
                                        const std::string& path) {
  File file(files_, fd);
  TERRACE_RETURN_IF_ERROR(write_all(fd, pieces, path));
  const int finished = file.finish();
  return finished < 0 ? directory_status(finished, "fsync " + path) : ok_status();
}

Status SharedDirectory::publish(const std::string& name, std::span<const iovec> pieces) {
  const std::string beside = temporary();
  const StatusOr<int> fd = create_file(beside);
  Status done = fd.ok() ? write_and_close(*fd, pieces, path_of(beside)) : fd.status();
  if (done.ok()) done = make_folders(name, false);
  if (done.ok()) done = move(beside, name);
  if (!done.ok()) {
    (void)files_->unlink(path_of(beside));  // if this fails, the sweeper removes it
    return done;
  }
  const std::string path = path_of(name);
  return sync_folder(path.substr(0, path.rfind('/')));
}

Status SharedDirectory::create(const std::string& name, std::string_view bytes) {
  TERRACE_ASSIGN_OR_RETURN(const int fd, create_file(name));
  const std::string path = path_of(name);
  std::string copy(bytes);
  const iovec piece{copy.data(), copy.size()};
  Status done = write_and_close(fd, {&piece, 1}, path);
  if (done.ok()) done = sync_folder(path.substr(0, path.rfind('/')));
  if (!done.ok()) (void)files_->unlink(path);  // otherwise the file would hold the name
  return done;
}

StatusOr<std::unique_ptr<SharedBytes>> SharedDirectory::open(const std::string& name) {
  const std::string path = path_of(name);
  const int fd = files_->open(path, kLookFlags, 0);
  if (fd < 0) return directory_status(fd, "open " + path);
  FileCalls::Facts found;
  const int looked = files_->facts(fd, &found);
  auto file = std::make_unique<OpenFile>(files_, fd, found.bytes, path);
  if (looked < 0) return directory_status(looked, "stat " + path);
  if (!found.regular) return error(StatusCode::kDataLoss, path + " is no file");
  if (const auto now = now_ns(); now.ok()) {
    file->set_age(Nanos(std::max<int64_t>(0, *now - found.modified_ns)));
  }
  return StatusOr<std::unique_ptr<SharedBytes>>(std::move(file));
}

Status SharedDirectory::touch_clock(FileCalls::Facts* found) {
  const std::string name = std::string(kTemporaries) + "/clock." + self_;
  std::string path = path_of(name);
  Status made = make_folders(name, false);
  int fd = made.ok() ? files_->open(path, O_WRONLY | O_CREAT, kSharedFileMode) : -ENOSPC;
  if (!made.ok() && made.code() != StatusCode::kResourceExhausted) return made;
  if (fd == -ENOSPC || fd == -EDQUOT) {
    path = root_;
    fd = files_->open(path, O_RDONLY | O_DIRECTORY, 0);
  }
  const File file(files_, fd);
  if (!file) return directory_status(fd, "open " + path);
  if (const int touched = files_->touch(fd); touched < 0) {
    return directory_status(touched, "touch " + path);
  }
  const int looked = files_->facts(fd, found);
  return looked < 0 ? directory_status(looked, "stat " + path) : ok_status();
}

StatusOr<int64_t> SharedDirectory::now_ns() {
  {
    const std::lock_guard lock(mutex_);
    const Nanos since = clock_->now() - sampled_at_;
    if (sampled_at_ != Nanos(0) && since < kClockGoodFor) return sampled_ns_ + since.count();
  }
  FileCalls::Facts found;
  TERRACE_RETURN_IF_ERROR(touch_clock(&found));
  const std::lock_guard lock(mutex_);
  sampled_ns_ = found.modified_ns;
  sampled_at_ = clock_->now();
  return sampled_ns_;
}

StatusOr<SharedMedium::Facts> SharedDirectory::facts(const std::string& name) {
  // Opens the file, because a network file system may answer stat() from its cache.
  const std::string path = path_of(name);
  const File file(files_, files_->open(path, kLookFlags, 0));
  if (!file) return directory_status(file.fd(), "open " + path);
  FileCalls::Facts found;
  if (const int looked = files_->facts(file.fd(), &found); looked < 0) {
    return directory_status(looked, "stat " + path);
  }
  TERRACE_ASSIGN_OR_RETURN(const int64_t now, now_ns());
  return Facts{found.bytes, Nanos(std::max<int64_t>(0, now - found.modified_ns)),
               found.modified_ns};
}

Status SharedDirectory::touch(const std::string& name) {
  const std::string path = path_of(name);
  const File file(files_, files_->open(path, O_WRONLY | O_NONBLOCK | O_NOFOLLOW, 0));
  if (!file) return directory_status(file.fd(), "open " + path);
  if (const int touched = files_->touch(file.fd()); touched < 0) {
    return directory_status(touched, "touch " + path);
  }
  return ok_status();
}

Status SharedDirectory::move(const std::string& from, const std::string& to) {
  int moved = files_->rename(path_of(from), path_of(to));
  if (moved == -ENOENT) {
    TERRACE_RETURN_IF_ERROR(make_folders(to, true));
    moved = files_->rename(path_of(from), path_of(to));
  }
  return moved < 0 ? directory_status(moved, "rename " + path_of(from)) : ok_status();
}

Status SharedDirectory::settle(const std::string& folder) {
  return sync_folder(path_of(folder));
}

Status SharedDirectory::remove(const std::string& name) {
  const int gone = files_->unlink(path_of(name));
  return gone < 0 ? directory_status(gone, "unlink " + path_of(name)) : ok_status();
}

/// The name goes last, so that a repetition finds a file that still has bytes.
Status SharedDirectory::destroy(const std::string& name) {
  const std::string path = path_of(name);
  const File file(files_, files_->open(path, O_WRONLY | O_NONBLOCK | O_NOFOLLOW, 0));
  if (!file) return directory_status(file.fd(), "open " + path);
  FileCalls::Facts found;
  if (const int asked = files_->facts(file.fd(), &found); asked < 0) {
    return directory_status(asked, "stat " + path);
  }
  std::vector<std::byte> zeros(std::min<uint64_t>(found.bytes, uint64_t{1} << 20));
  for (uint64_t left = found.bytes; left > 0;) {
    const iovec piece{zeros.data(), std::min<size_t>(left, zeros.size())};
    const ssize_t put = files_->write(file.fd(), {&piece, 1});
    if (put == -EINTR) continue;
    if (put <= 0)
      return directory_status(put < 0 ? static_cast<int>(put) : -ENOSPC, "write " + path);
    left -= static_cast<uint64_t>(put);
  }
  if (const int synced = files_->sync(file.fd()); synced < 0) {
    return directory_status(synced, "sync " + path);
  }
  return remove(name);
}

void SharedDirectory::remove_folder(const std::string& name) {
  (void)files_->remove_directory(path_of(name));  // a publish creates the folder again
}

SharedShortage SharedDirectory::shortage(uint64_t bytes) {
  FileCalls::Room room;
  if (files_->room(root_, &room) < 0) return SharedShortage::quota;
  // Publishes that failed have removed their files and parts since.
  constexpr uint64_t kFewFiles = 64;
  constexpr uint64_t kFewObjects = 8;
  if (room.files < kFewFiles) return SharedShortage::files;
  return room.bytes < kFewObjects * bytes ? SharedShortage::bytes : SharedShortage::quota;
}

StatusOr<std::vector<std::string>> SharedDirectory::list(const std::string& folder, size_t max) {
  std::vector<std::string> names;
  const int listed = files_->list(path_of(folder), max, &names);
  if (listed == -ENOENT) {  // an empty folder, or a file system that is not mounted
    TERRACE_RETURN_IF_ERROR(check_mounted());
    return names;
  }
  if (listed < 0) return directory_status(listed, "list " + path_of(folder));
  return names;
}

StatusOr<std::unique_ptr<SharedPages>> SharedDirectory::list_pages(const std::string& folder) {
  const std::string path = path_of(folder);
  const int fd = files_->open(path, O_RDONLY | O_DIRECTORY, 0);
  if (fd == -ENOENT) {
    TERRACE_RETURN_IF_ERROR(check_mounted());
  } else if (fd < 0) {
    return directory_status(fd, "list " + path);
  }
  return std::unique_ptr<SharedPages>(std::make_unique<DirectoryPages>(files_, fd, path));
}

Status SharedDirectory::check_mounted() {
  const File root(files_, files_->open(root_, O_RDONLY | O_DIRECTORY, 0));
  return root ? ok_status() : error(StatusCode::kUnavailable, root_ + " is not there");
}

Status SharedDirectory::probe() {
  const std::string name = temporary();
  std::byte content{'p'};
  const iovec piece{&content, 1};
  TERRACE_RETURN_IF_ERROR(publish(name, {&piece, 1}));
  std::byte back{};
  {
    TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<SharedBytes> file, open(name));
    TERRACE_RETURN_IF_ERROR(file->read(0, {&back, 1}));
  }
  TERRACE_RETURN_IF_ERROR(remove(name));
  return back == content ? ok_status()
                         : error(StatusCode::kUnavailable, root_ + " gives back other bytes");
}
}  // namespace terrace
