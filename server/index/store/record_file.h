// One log or snapshot: a head, then records. Blocking.
#pragma once
#include <cstdint>
#include <string>
#include <string_view>

#include "base/status.h"
#include "server/index/store/catalog.h"

namespace terrace::vectors {

inline constexpr size_t kFileHeadBytes = 16;
/// The first bytes of every file.
std::string file_head();

struct FileRead {
  enum class End : uint8_t {
    clean,
    torn,       // inside a change, as after a kill
    unreadable  // at a damaged header: the reader cannot find the next record
  };
  End end = End::clean;
  uint64_t whole_bytes = 0;  // up to the end of the last whole change
  uint64_t records = 0;
  uint64_t damaged_records = 0;
  bool corrected = false;  // the head or a header is damaged, and that has lost no record
  bool ends_with_mark = false;
};

/// Applies the whole changes in the file `fd` to the catalog. `path` is for messages. Fails if the
/// system cannot read the file, or with kFailedPrecondition if a newer version wrote it.
StatusOr<FileRead> read_records(int fd, const std::string& path, Catalog* catalog);

/// After an error, a part of the bytes may be in the file.
Status write_at(int fd, const std::string& path, uint64_t offset, std::string_view bytes);
}  // namespace terrace::vectors
