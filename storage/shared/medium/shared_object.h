// Checks one copy of an object in the shared tier. The functions that take a medium block, so call
// them on a thread of storage/shared/medium/shared_calls.h.
//
// A shared copy has the same data as a local one, but its own header: the generation is that of the
// name, the namespace number is 0, and the optional fields contain the namespace's digest.
#pragma once
#include <sys/uio.h>

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "storage/format/object_format.h"
#include "storage/format/object_hints.h"
#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/medium/shared_names.h"

namespace terrace {

/// Where a copy lies.
struct SharedPlace {
  /// Of a file with one object, as releases up to 0.4.0 wrote them.
  static SharedPlace of_object_file(const SharedName& name) { return {name, shared_path(name)}; }
  SharedName name;
  std::string path;
  uint64_t offset = 0;
  uint64_t bytes = 0;  // 0: the whole file
};

/// `data`: the sections and their padding, as ObjectLayout places them after the header. kDataLoss:
/// a unit differs from its checksum in `header`.
Status verify_units(const ObjectHeader& header, std::span<const iovec> data);
/// The header of a shared copy, from that of a local one.
ObjectHeader shared_header_of(const ObjectHeader& local, const SharedName& name);

/// Moves an object file to the trash, where nodes that are reading it can finish. A full medium may
/// have no room for the move; then the copy is deleted, and such reads may fail. kNotFound: there
/// is no such copy.
Status trash_copy(SharedMedium* medium, const SharedName& copy);

struct SharedHeader {
  ObjectHeader header;
  uint64_t bytes = 0;  // size of the encoded header
};
/// Decodes and checks the header of a copy that has `stored_bytes` in all. kDataLoss: the copy is
/// truncated, damaged, or another object than its name says. kFailedPrecondition: a later version
/// wrote it.
StatusOr<SharedHeader> check_shared_header(std::span<const std::byte> head,
                                           const SharedPlace& place, uint64_t stored_bytes);
/// Reads the header first. It reports damage only if a second read finds it too. kNotFound,
/// kUnavailable: from the medium.
StatusOr<SharedHeader> read_shared_header(SharedMedium* medium, const SharedPlace& place);
/// The header and the namespace of a temporary file. kDataLoss: it begins with no header.
StatusOr<ObjectHeader> read_unpublished_header(SharedMedium* medium, const std::string& path,
                                               NamespaceDigest* ns);
/// Changes kFailedPrecondition of a medium to kUnavailable, because for a copy this code means that
/// a later version wrote it.
Status of_medium(Status said);
Status damaged_copy(const SharedPlace& place, const std::string& what);

/// Verifies a whole copy piece by piece, with memory for one piece. The copy stays open between the
/// pieces. A piece that seems damaged is read again, from the medium and not from this machine's
/// cache. `medium` must outlive this object. All calls may block, including the destructor.
class SharedCheck {
 public:
  SharedCheck(SharedMedium* medium, SharedPlace place)
      : medium_(medium), place_(std::move(place)) {}
  /// Reads and verifies the header, or the next `bytes_max` bytes, but at least one unit of 64 KiB.
  /// Adds the number of bytes read to `bytes`. Errors as for read_shared_header.
  /// The check has then failed, so do not continue it.
  Status step(uint64_t bytes_max, uint64_t* bytes);
  bool over() const { return file_ != nullptr && section_ == header_.header.sections.size(); }

 private:
  Status piece(uint64_t bytes_max, bool again, uint64_t* bytes);
  Status open(bool again, uint64_t* bytes);
  Status read_units(uint64_t bytes_max, uint64_t* bytes);

  SharedMedium* const medium_;
  const SharedPlace place_;
  std::unique_ptr<SharedBytes> file_;
  SharedHeader header_;
  std::optional<ObjectLayout> layout_;  // set when the header has been read
  uint32_t section_ = 0;                // the next unit
  uint32_t unit_ = 0;
  std::vector<std::byte> memory_;
};
}  // namespace terrace
