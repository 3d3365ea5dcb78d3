#include "storage/index/metadata_log_copy.h"

#include <rocksdb/env.h>

#include <algorithm>
#include <utility>

#include "base/bytes.h"
#include "base/system/crc32c.h"

namespace terrace {
namespace {

constexpr std::string_view kCommitMagic = "TWC1";

struct CommitRecord {
  uint64_t commit = 0;
  bool synced = false;
  std::string_view batch;
};

std::string encode_commit(const CommitRecord& record) {
  ByteWriter fields;
  fields.raw(kCommitMagic);
  fields.u64(record.commit);
  fields.u8(record.synced ? 1 : 0);
  fields.text(record.batch);
  std::string checked = fields.take();
  const uint32_t crc = crc32c(checked);
  ByteWriter whole(std::move(checked));
  whole.u32(crc);
  return whole.take();
}

/// Removes the first record from `bytes`. Leaves them unchanged if that record is not intact.
std::optional<CommitRecord> take_commit(std::string_view* bytes) {
  ByteReader in(*bytes);
  if (in.raw(kCommitMagic.size()) != kCommitMagic) return std::nullopt;
  CommitRecord record;
  record.commit = in.u64();
  record.synced = in.u8() != 0;
  record.batch = in.text(bytes->size());
  const std::string_view checked = bytes->substr(0, bytes->size() - in.left());
  const uint32_t crc = in.u32();
  if (!in.ok() || crc != crc32c(checked)) return std::nullopt;
  bytes->remove_prefix(checked.size() + sizeof(crc));
  return record;
}

MetadataLogCopy::Contents decode_commits(std::string_view bytes) {
  MetadataLogCopy::Contents contents;
  bool skipped = false;
  while (!bytes.empty()) {
    const std::optional<CommitRecord> record = take_commit(&bytes);
    if (!record) {
      skipped = true;
      const size_t next = bytes.find(kCommitMagic, 1);
      bytes.remove_prefix(std::min(next, bytes.size()));
      continue;
    }
    if (record->synced) contents.synced = std::max(contents.synced, record->commit);
    if (contents.base && record->commit != *contents.base + contents.batches.size() + 1) {
      skipped = true;
    }
    // A record behind damage is never replayed, because a client's bytes can imitate one.
    if (skipped) {
      contents.damaged = true;
    } else if (contents.base) {
      contents.batches.emplace_back(record->batch);
    } else {
      contents.base = record->commit;
    }
  }
  return contents;
}
}  // namespace

MetadataLogCopy::MetadataLogCopy(rocksdb::Env* env, std::string directory)
    : env_(env), directory_(std::move(directory)), path_(directory_ + "/" + kFileName) {}

MetadataLogCopy::~MetadataLogCopy() = default;

rocksdb::Status MetadataLogCopy::read(Contents* contents) const {
  *contents = {};
  if (env_->FileExists(path_).IsNotFound()) return rocksdb::Status::OK();
  std::string bytes;
  rocksdb::Status status = rocksdb::ReadFileToString(env_, path_, &bytes);
  if (status.ok()) *contents = decode_commits(bytes);
  return status;
}

rocksdb::Status MetadataLogCopy::reset(uint64_t base) {
  file_.reset();
  bytes_ = 0;
  const std::string temporary = path_ + ".new";
  rocksdb::EnvOptions options;
  options.use_mmap_writes = false;
  std::unique_ptr<rocksdb::Directory> directory;
  rocksdb::Status status = env_->NewWritableFile(temporary, &file_, options);
  if (status.ok()) status = append(base, {}, true);
  if (status.ok()) status = env_->RenameFile(temporary, path_);
  if (status.ok()) status = env_->NewDirectory(directory_, &directory);
  if (status.ok()) status = directory->Fsync();
  return status;
}

rocksdb::Status MetadataLogCopy::append(uint64_t commit, std::string_view batch, bool synced) {
  const std::string record = encode_commit({commit, synced, batch});
  bytes_ += record.size();
  rocksdb::Status status = file_->Append(record);
  if (status.ok()) status = file_->Flush();
  if (status.ok() && synced) status = file_->Sync();
  return status;
}
}  // namespace terrace
