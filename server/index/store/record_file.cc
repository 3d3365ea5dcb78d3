#include "server/index/store/record_file.h"

#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <utility>
#include <vector>

#include "base/system/crc32c.h"

namespace terrace::vectors {
namespace {
constexpr std::string_view kFileMagic = "TERRACEI";
constexpr uint32_t kFileVersion = 1;

std::string head_of_version(uint32_t version) {
  ByteWriter out;
  out.raw(kFileMagic);
  out.u32(version);
  std::string head = out.take();
  const uint32_t crc = crc32c(head);
  return head.append(reinterpret_cast<const char*>(&crc), sizeof crc);
}

/// The bytes of a file from a position on. It is read, not mapped: a bad sector is then an error
/// and no signal.
class FileWindow {
 public:
  FileWindow(int fd, std::string path) : fd_(fd), path_(std::move(path)) {}

  /// At least `bytes`, unless the file ends or fails before. Valid until the next call.
  std::string_view peek(size_t bytes) {
    while (end_ - start_ < bytes && status_.ok()) {
      if (start_ > 0) std::memmove(buffer_.data(), &buffer_[start_], end_ - start_);
      end_ -= std::exchange(start_, 0);
      if (end_ == buffer_.size()) buffer_.resize(std::max<size_t>(2 * end_, 64 << 10));
      const ssize_t got =
          ::pread(fd_, &buffer_[end_], buffer_.size() - end_, static_cast<off_t>(position_ + end_));
      if (got == 0) break;
      if (got > 0) end_ += static_cast<size_t>(got);
      if (got < 0 && errno != EINTR) status_ = errno_status(errno, "read " + path_);
    }
    return std::string_view(buffer_).substr(start_, end_ - start_);
  }
  void skip(size_t bytes) {
    start_ += bytes;
    position_ += bytes;
  }
  uint64_t position() const { return position_; }
  const Status& status() const { return status_; }

 private:
  int fd_;
  std::string path_;
  std::string buffer_;
  size_t start_ = 0;
  size_t end_ = 0;
  uint64_t position_ = 0;
  Status status_;
};

/// A power loss can leave a file longer than its data.
bool only_zeros_follow(FileWindow* file) {
  for (std::string_view bytes = file->peek(1); !bytes.empty(); bytes = file->peek(1)) {
    if (bytes.find_first_not_of('\0') != std::string_view::npos) return false;
    file->skip(bytes.size());
  }
  return true;
}

/// The header at `at`, if one of its bytes is damaged. Both of its checksums must then hold.
std::optional<RecordHeader> corrected_header(FileWindow* file, size_t at) {
  std::string bytes(file->peek(0).substr(at, kRecordHeaderBytes));
  const size_t body_at = at + kRecordHeaderBytes;
  for (char& byte : bytes) {
    const char found = byte;
    for (int value = 0; value < 256; ++value) {
      byte = static_cast<char>(value);
      const std::optional<RecordHeader> header = parse_record_header(bytes);
      if (!header) continue;
      const std::string_view record = file->peek(body_at + header->body_bytes);
      if (crc32c(record.substr(body_at, header->body_bytes)) == header->body_crc) return header;
    }
    byte = found;
  }
  return std::nullopt;
}

/// Reads the next change into the window, and its headers into `headers`.
FileRead::End find_change(FileWindow* file, std::vector<RecordHeader>* headers, bool* corrected) {
  headers->clear();
  for (size_t at = 0; headers->empty() || headers->back().more;) {
    const std::string_view bytes = file->peek(at + kRecordHeaderBytes);
    if (bytes.size() < at + kRecordHeaderBytes) return FileRead::End::torn;
    std::optional<RecordHeader> header = parse_record_header(bytes.substr(at));
    if (!header) {
      header = corrected_header(file, at);
      *corrected |= header.has_value();
    }
    if (!header) {
      file->skip(at);
      return only_zeros_follow(file) ? FileRead::End::torn : FileRead::End::unreadable;
    }
    at += kRecordHeaderBytes + header->body_bytes;
    if (file->peek(at).size() < at) return FileRead::End::torn;
    headers->push_back(*header);
  }
  return FileRead::End::clean;
}
}  // namespace

std::string file_head() {
  return head_of_version(kFileVersion);
}

StatusOr<FileRead> read_records(int fd, const std::string& path, Catalog* catalog) {
  FileWindow file(fd, path);
  FileRead read;
  const std::string_view head = file.peek(kFileHeadBytes).substr(0, kFileHeadBytes);
  if (head != file_head()) {
    ByteReader in(head);
    in.raw(kFileMagic.size());
    if (const uint32_t version = in.u32(); head == head_of_version(version)) {
      return error(StatusCode::kFailedPrecondition,
                   path + " has format " + std::to_string(version) + ", and this program reads " +
                       std::to_string(kFileVersion) + ": run a newer one, or empty the directory");
    }
    read.corrected = true;  // records have checksums of their own
  }
  const bool head_damaged = read.corrected;
  file.skip(head.size());
  read.whole_bytes = file.position();
  std::vector<RecordHeader> headers;
  while (read.end == FileRead::End::clean && !file.peek(1).empty()) {
    read.end = find_change(&file, &headers, &read.corrected);
    if (read.end != FileRead::End::clean) break;
    for (const RecordHeader& header : headers) {
      const std::string_view body = file.peek(0).substr(kRecordHeaderBytes, header.body_bytes);
      if (crc32c(body) != header.body_crc || !catalog->apply(header, body)) {
        catalog->apply_damaged(header);
        ++read.damaged_records;
      }
      file.skip(kRecordHeaderBytes + body.size());
    }
    read.records += headers.size();
    read.ends_with_mark = headers.back().kind == RecordKind::mark;
    read.whole_bytes = file.position();
  }
  TERRACE_RETURN_IF_ERROR(file.status());
  // A file that was zeroed, or cut inside its head, may have had any record.
  const bool only_head = read.end == FileRead::End::clean && read.whole_bytes == kFileHeadBytes;
  if (head_damaged && read.records == 0 && !only_head) read.end = FileRead::End::unreadable;
  return read;
}

Status write_at(int fd, const std::string& path, uint64_t offset, std::string_view bytes) {
  while (!bytes.empty()) {
    const ssize_t put = ::pwrite(fd, bytes.data(), bytes.size(), static_cast<off_t>(offset));
    if (put < 0 && errno == EINTR) continue;
    if (put == 0 || (put < 0 && (errno == ENOSPC || errno == EDQUOT || errno == EFBIG))) {
      return error(StatusCode::kResourceExhausted,
                   "no space to write " + path + ": free some on its file system");
    }
    if (put < 0) return errno_status(errno, "write " + path);
    bytes.remove_prefix(static_cast<size_t>(put));
    offset += static_cast<uint64_t>(put);
  }
  return ok_status();
}
}  // namespace terrace::vectors
