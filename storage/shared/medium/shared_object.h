// Publishes, reads, verifies and removes one object in the shared tier. Blocking, so call these
// functions on a thread of storage/shared/medium/shared_calls.h. They do not access a store.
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
#include <vector>

#include "storage/format/object_format.h"
#include "storage/format/object_hints.h"
#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/medium/shared_names.h"

namespace terrace {

/// Verifies every unit of `data` against `header`, and publishes the object. `data`: the sections
/// and their padding, as ObjectLayout places them after the header. kDataLoss: a unit differs, and
/// nothing was written. Other errors: those of the medium.
Status publish_shared(SharedMedium* medium, const SharedName& name, const ObjectHeader& header,
                      std::span<const iovec> data);

/// Moves the copy to the trash, where nodes that are reading it can finish. A full medium may have
/// no room for the move; then the copy is deleted, and such reads may fail. kNotFound: there is no
/// such copy.
Status trash_copy(SharedMedium* medium, const SharedName& copy);

struct SharedHeader {
  ObjectHeader header;
  uint64_t bytes = 0;        // size of the encoded header
  std::optional<Nanos> age;  // of the copy, as SharedBytes::age()
};
// These functions report damage only if a second read finds it too.

/// Reads and checks the header and the length of the copy. kDataLoss: the copy is truncated,
/// damaged, or another object than its name says. kFailedPrecondition: a later version wrote it.
/// kNotFound, kUnavailable: from the medium.
StatusOr<SharedHeader> read_shared_header(SharedMedium* medium, const SharedName& name);
/// The header and the namespace of a temporary file. kDataLoss: it begins with no header.
StatusOr<ObjectHeader> read_unpublished_header(SharedMedium* medium, const std::string& path,
                                               NamespaceDigest* ns);
/// Reads all sections into `data`, laid out as for publish_shared, and verifies every unit.
/// kDataLoss: a unit differs, or the copy ends early. kNotFound, kUnavailable, kDeadlineExceeded:
/// from the medium.
Status load_shared(SharedMedium* medium, const SharedName& name, const SharedHeader& header,
                   std::span<const iovec> data);

/// Verifies a whole copy piece by piece, with memory for one piece. The copy stays open between the
/// pieces. A piece that seems damaged is read again, from the medium and not from this machine's
/// cache. `medium` must outlive this object. All calls may block, including the destructor.
class SharedCheck {
 public:
  SharedCheck(SharedMedium* medium, const SharedName& name) : medium_(medium), name_(name) {}
  const SharedName& name() const { return name_; }
  /// Reads and verifies the header, or the next `bytes_max` bytes, but at least one unit of 64 KiB.
  /// Adds the number of bytes read to `bytes`. Errors as for read_shared_header and load_shared.
  /// The check has then failed, so do not continue it.
  Status step(uint64_t bytes_max, uint64_t* bytes);
  bool over() const { return file_ != nullptr && section_ == header_.header.sections.size(); }

 private:
  Status piece(uint64_t bytes_max, bool again, uint64_t* bytes);
  Status open(bool again, uint64_t* bytes);
  Status read_units(uint64_t bytes_max, uint64_t* bytes);

  SharedMedium* const medium_;
  const SharedName name_;
  std::unique_ptr<SharedBytes> file_;
  SharedHeader header_;
  std::optional<ObjectLayout> layout_;  // set when the header has been read
  uint32_t section_ = 0;                // the next unit
  uint32_t unit_ = 0;
  std::vector<std::byte> memory_;
};
}  // namespace terrace
