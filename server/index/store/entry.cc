#include "server/index/store/entry.h"

#include "proto/index_limits.h"

namespace terrace::vectors {

void EntryNotes::append(std::string_view note) {
  const std::vector<std::string_view> kept = list();
  const size_t dropped = kept.size() < kIndexEntryNotesKept ? 0 : 1 + kept.front().size();
  std::string next;  // of the exact size, which is what the quota counts
  next.reserve(packed.size() - dropped + 1 + note.size());
  next.append(packed, dropped).append(1, static_cast<char>(note.size())).append(note);
  packed.swap(next);
  ++appended;
}

std::vector<std::string_view> EntryNotes::list() const {
  std::vector<std::string_view> notes;
  for (std::string_view left = packed; !left.empty();) {
    notes.push_back(left.substr(1, static_cast<uint8_t>(left[0])));
    left.remove_prefix(1 + notes.back().size());
  }
  return notes;
}
}  // namespace terrace::vectors
