// A file system in memory that loses unsynced data in a power cut. It does not depend on RocksDB;
// sim_env.h connects the two. Thread-safe.
//
// After a power cut, each file has its synced bytes and a prefix of the others. The seed determines
// the length of the prefix, which may end at any byte. The end of a write-ahead log (*.log,
// WAL-COPY) may also be garbage. Other files do not end in garbage, because RocksDB refuses to open
// a MANIFEST that does. RocksDB and Terrace rely on a file system that never extends a file over
// blocks that it has not written (ext4 in ordered mode, XFS). Creations, renames and deletions
// become durable in order, with the next sync of a directory. A power cut keeps a prefix of the
// others.
#pragma once
#include <cstdint>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "tests/sim/sim_disk.h"

namespace terrace::sim {

class SimFiles {
 public:
  struct File {  // contents without a name; guarded by SimFiles::mutex_
    std::string data;
    size_t synced = 0;
  };
  /// An open file. It is unusable after restart().
  struct Open {
    std::shared_ptr<File> file;
    uint64_t life = 0;
  };

  explicit SimFiles(SimDisk* disk) : disk_(disk) {}

  /// Creates the file, or truncates an existing one unless `keep`.
  StatusOr<Open> create(const std::string& name, bool keep);
  StatusOr<Open> open(const std::string& name) const;
  Status append(const Open& open, std::string_view bytes);
  Status truncate(const Open& open, uint64_t bytes);
  Status sync(const Open& open);
  /// Returns at most `bytes` bytes, fewer at the end of the file.
  StatusOr<std::string> read(const Open& open, uint64_t offset, size_t bytes) const;
  uint64_t size(const Open& open) const;

  Status remove(const std::string& name);
  Status rename(const std::string& from, const std::string& to);
  Status link(const std::string& from, const std::string& to);
  Status make_directory(const std::string& name);
  Status sync_directories();
  bool exists(const std::string& name) const;
  bool is_directory(const std::string& name) const;
  std::vector<std::string> children(const std::string& directory) const;
  Status lock(const std::string& name);
  void unlock(const std::string& name);

  /// Call it after a power cut. Applies the cut to all files and releases all locks.
  void restart();
  /// Lets `skip` more changes succeed, then fails the next one with `error`, and all later ones too
  /// if `persistent`.
  void fail(uint64_t skip, Status error, bool persistent = false);
  void heal();
  /// False only in canary tests: syncs then return OK and make nothing durable.
  void keep_promises(bool keep);
  uint64_t syncs() const;
  uint64_t bytes_stored() const;

 private:
  struct NameChange {  // `file` is null if the name is removed
    std::string name;
    std::shared_ptr<File> file;
    bool with_next = false;  // for a rename: its two changes survive together or not at all
  };
  using Names = std::map<std::string, std::shared_ptr<File>>;
  static std::string clean(const std::string& name);
  static void apply(Names* names, const NameChange& change);
  Status step();
  Status usable(const Open& open) const;
  void note(NameChange change);
  void survive(File* file, bool garbage);

  SimDisk* const disk_;
  mutable std::mutex mutex_;
  Names names_;
  Names durable_names_;
  std::vector<NameChange> unsynced_names_;
  std::set<std::string> directories_;
  std::set<std::string> locks_;
  uint64_t life_ = 0;
  uint64_t changes_ = 0;
  uint64_t syncs_ = 0;
  bool honest_ = true;
  struct Failure {
    uint64_t at = 0;
    Status error;
    bool persistent = false;
  };
  std::optional<Failure> failure_;
};
}  // namespace terrace::sim
