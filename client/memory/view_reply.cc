#include "client/memory/view_reply.h"

#include <algorithm>
#include <string>

#include "base/limits.h"
#include "proto/message_kind.h"

namespace terrace {
namespace {

constexpr size_t kUnitsMax = kObjectBytesMax / kCrcUnitBytes + kSectionsMax;

Status malformed(const std::string& what) {
  return error(StatusCode::kInternal, "node's reply to a view: " + what);
}

/// Finds the memory of pieces, and keeps it mapped as long as `held` exists.
class LentMemory {
 public:
  LentMemory(const LentFile& lent, Views::Held* held) : lent_(lent), held_(*held) {}
  /// Bytes of the object. Empty: unknown file or device memory, or outside it.
  std::span<const std::byte> find_bytes(const ShmPiece& piece) {
    if (held_.device == nullptr) return find(piece);
    if (piece.file != held_.device->loan()) return {};
    return held_.device->at(piece.offset, piece.length);
  }
  /// Empty: unknown file, or outside it.
  std::span<const std::byte> find(const ShmPiece& piece) {
    if (last_ != nullptr && piece.file == last_file_) return last_->at(piece.offset, piece.length);
    std::shared_ptr<const ShmMapping> mapping = lent_(piece.file);
    if (mapping == nullptr) return {};
    std::vector<std::shared_ptr<const ShmMapping>>& all = held_.mappings;
    if (std::find(all.begin(), all.end(), mapping) == all.end()) all.push_back(mapping);
    last_ = mapping.get();
    last_file_ = piece.file;
    return mapping->at(piece.offset, piece.length);
  }

 private:
  const LentFile& lent_;
  Views::Held& held_;
  const ShmMapping* last_ = nullptr;  // most objects lie in one file
  uint64_t last_file_ = 0;
};

/// Cuts the pieces at the ends of the sections.
Status read_sections(const proto::ViewReply::View& from, LentMemory* memory, Views::Held* held) {
  TERRACE_ASSIGN_OR_RETURN(held->specs, unpack_sections(from.sections()));
  TERRACE_ASSIGN_OR_RETURN(held->crcs, unpack_words(from.crcs(), kUnitsMax));
  TERRACE_ASSIGN_OR_RETURN(const std::vector<ShmPiece> pieces, unpack_pieces(from.pieces()));
  held->pieces.clear();
  held->pieces.reserve(pieces.size() + held->specs.size());
  std::span<const std::byte> rest;  // of the piece before `next`
  size_t next = 0, units = 0;
  for (const SectionSpec& spec : held->specs) {
    for (uint64_t left = spec.bytes; left > 0;) {
      if (rest.empty()) {
        if (next == pieces.size()) return malformed("pieces that do not make up its sections");
        rest = memory->find_bytes(pieces[next++]);
        if (rest.empty()) return malformed("bytes outside lent memory");
      }
      const size_t bytes = std::min<uint64_t>(left, rest.size());
      held->pieces.push_back(rest.first(bytes));
      rest = rest.subspan(bytes);
      left -= bytes;
    }
    units += units_touched(0, spec.bytes);
  }
  if (next != pieces.size() || !rest.empty()) return malformed("pieces beyond its sections");
  if (units != held->crcs.size() || held->specs.empty()) {
    return malformed(std::to_string(held->crcs.size()) + " checksums for " + std::to_string(units) +
                     " units");
  }
  return ok_status();
}

}  // namespace

Status read_view(const proto::ViewReply::View& from, const LentFile& lent, Views::Held* held) {
  LentMemory memory(lent, held);
  TERRACE_ASSIGN_OR_RETURN(const std::vector<ShmPiece> word, unpack_pieces(from.word()));
  if (word.size() != 1 || word[0].length != sizeof(uint64_t) ||
      word[0].offset % sizeof(uint64_t) != 0) {
    return malformed("an invalid view counter");
  }
  const std::span<const std::byte> where = memory.find(word[0]);
  if (where.empty()) return malformed("a view counter outside lent memory");
  held->counter = where.data();
  held->valid_counter = from.generation();
  held->remote_id = from.id();
  return read_sections(from, &memory, held);
}
}  // namespace terrace
