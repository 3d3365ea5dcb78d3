// The file system calls of the shared directory, as an interface that tests can replace: by calls
// that fail, write only a part, hang, or stop as if the process had died. Blocking; any thread.
#pragma once
#include <sys/types.h>
#include <sys/uio.h>

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

namespace terrace {

/// Like the system calls of these names, but errors are returned as -errno.
class FileCalls {
 public:
  struct Facts {
    uint64_t bytes = 0;
    int64_t modified_ns = 0;  // by the file system's clock, not this machine's
    bool regular = false;     // a regular file: no directory, pipe or device
  };
  /// What a file system has left for users without privileges.
  struct Room {
    uint64_t bytes = 0;
    uint64_t files = 0;  // the highest number if the file system has no limit of files
  };
  virtual ~FileCalls() = default;
  virtual int open(const std::string& path, int flags, mode_t mode);
  /// May write only a part of the bytes, as writev(2) does.
  virtual ssize_t write(int fd, std::span<const iovec> pieces);
  virtual ssize_t read(int fd, std::span<std::byte> into, uint64_t offset);
  /// Drops the file's pages from the page cache, except those that are dirty or in use.
  virtual void forget(int fd);
  virtual int sync(int fd);
  /// The descriptor is closed, whatever it returns. Network file systems report here that written
  /// data was lost.
  virtual int close(int fd);
  virtual int rename(const std::string& from, const std::string& to);
  virtual int unlink(const std::string& path);
  virtual int make_directory(const std::string& path);
  /// Only an empty directory can be removed.
  virtual int remove_directory(const std::string& path);
  virtual int facts(int fd, Facts* out);
  virtual int room(const std::string& path, Room* out);
  /// Sets the time of the last change to now, by the file system's clock.
  virtual int touch(int fd);
  /// Appends the names in a directory, without . and .., until `out` has `max`. It is undefined
  /// which names are left out.
  virtual int list(const std::string& path, size_t max, std::vector<std::string>* out);
  /// Appends the next names of an open directory, without . and .., as getdents(2) does. Returns 0
  /// at the end of the directory, and a positive number before it.
  virtual int read_names(int fd, std::vector<std::string>* out);
};
}  // namespace terrace
