// The shared tier's medium on a directory of any POSIX file system. Any number of nodes may use it
// at once. Layout: docs/reference/formats.md, section 5.
#pragma once
#include <atomic>
#include <memory>
#include <mutex>
#include <string>
#include <unordered_set>

#include "storage/shared/medium/file_calls.h"
#include "storage/shared/medium/shared_medium.h"

namespace terrace {

class SharedDirectory final : public SharedMedium {
 public:
  /// Does not access the file system. `clock` must be thread-safe and outlive this object.
  static std::unique_ptr<SharedDirectory> make(const std::string& root,
                                               std::unique_ptr<FileCalls> files,
                                               const Clock* clock);
  /// The directory must exist, so that a file system that is not mounted is not taken for an empty
  /// one. kNotFound, kInvalidArgument (not a directory).
  Status check() override;
  Status probe() override;
  Status publish(const std::string& name, std::span<const iovec> pieces) override;
  Status create(const std::string& name, std::string_view bytes) override;
  StatusOr<std::unique_ptr<SharedBytes>> open(const std::string& name) override;
  StatusOr<Facts> facts(const std::string& name) override;
  Status touch(const std::string& name) override;
  Status move(const std::string& from, const std::string& to) override;
  Status settle(const std::string& folder) override;
  Status remove(const std::string& name) override;
  Status destroy(const std::string& name) override;
  void remove_folder(const std::string& name) override;
  SharedShortage shortage(uint64_t bytes) override;
  StatusOr<std::vector<std::string>> list(const std::string& folder, size_t max) override;
  StatusOr<std::unique_ptr<SharedPages>> list_pages(const std::string& folder) override;

 private:
  static constexpr size_t kFoldersMax = 65536;
  static constexpr Nanos kClockGoodFor = seconds(1);
  SharedDirectory(std::string root, std::shared_ptr<FileCalls> files, const Clock* clock);
  std::string path_of(const std::string& name) const { return root_ + "/" + name; }
  /// Creates the folders above `name` and makes them durable. This is done once per folder, also if
  /// another node created it, because that node may have died before it synced the folder. `again`:
  /// repeats it for known folders.
  Status make_folders(const std::string& name, bool again);
  /// kUnavailable: the root is missing, so a missing folder need not be empty.
  Status check_mounted() override;
  Status sync_folder(const std::string& path);
  Status write_all(int fd, std::span<const iovec> pieces, const std::string& path);
  /// Creates a file and returns its descriptor, open for writing.
  StatusOr<int> create_file(const std::string& name);
  /// Writes `pieces` to a new file, makes them durable and closes the file.
  Status write_and_close(int fd, std::span<const iovec> pieces, const std::string& path);
  /// Returns a unique name in tmp/.
  std::string temporary();
  /// Touches a file of this instance, or the root if the file system has no room for the file.
  Status touch_clock(FileCalls::Facts* found);
  /// The current time of the file system's clock.
  StatusOr<int64_t> now_ns();

  const std::string root_;
  const std::shared_ptr<FileCalls> files_;  // shared with open objects
  const Clock* const clock_;
  std::string self_;  // random id of this instance
  std::atomic<uint64_t> next_{0};
  std::mutex mutex_;
  /// Known folders. `mutex_` guards this and the members below.
  std::unordered_set<std::string> folders_;
  int64_t sampled_ns_ = 0;  // time of the file system's clock at `sampled_at_`
  Nanos sampled_at_{0};     // 0: never
};
}  // namespace terrace
