// The file with the second copy of the index's write-ahead log. Format: docs/reference/formats.md,
// section 3.3. All calls block. One thread at a time.
#pragma once
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace rocksdb {
class Env;
class Status;
class WritableFile;
}  // namespace rocksdb

namespace terrace {

class MetadataLogCopy {
 public:
  static constexpr char kFileName[] = "WAL-COPY";
  struct Contents {
    /// The last commit that RocksDB's tables had when the file was created. nullopt: the file is
    /// missing, or its first record is damaged.
    std::optional<uint64_t> base;
    /// The write batches of the commits after `base`, up to the first damaged record.
    std::vector<std::string> batches;
    /// The last commit that RocksDB has synced, according to any intact record.
    uint64_t synced = 0;
    /// An intact record follows a damaged one. A torn tail does not count.
    bool damaged = false;
  };

  /// Does not access the file. `env` must outlive this object.
  MetadataLogCopy(rocksdb::Env* env, std::string directory);
  ~MetadataLogCopy();

  /// Fails only with an error of the file system. A missing file has empty contents.
  rocksdb::Status read(Contents* contents) const;
  /// Replaces the file atomically and durably by one that has no commits after `base`.
  rocksdb::Status reset(uint64_t base);
  /// Appends a commit. `synced`: RocksDB has synced it, and this call syncs it too. The latest
  /// reset() must have succeeded.
  rocksdb::Status append(uint64_t commit, std::string_view batch, bool synced);
  /// The size of the file since reset().
  uint64_t bytes() const { return bytes_; }

 private:
  rocksdb::Env* const env_;
  const std::string directory_;
  const std::string path_;
  std::unique_ptr<rocksdb::WritableFile> file_;
  uint64_t bytes_ = 0;
};
}  // namespace terrace
