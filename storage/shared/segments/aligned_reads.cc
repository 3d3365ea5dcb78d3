#include "storage/shared/segments/aligned_reads.h"

#include <vector>

#include "base/gathered.h"

namespace terrace {

bool align_border(SharedRequest* first, SharedRequest* second, uint64_t alignment) {
  const uint64_t begin = first->offset;
  const bool continues =
      first->name == second->name && begin + bytes_of(first->into) == second->offset;
  if (!continues) return false;
  const uint64_t end = second->offset + bytes_of(second->into);
  const uint64_t border = (second->offset + alignment / 2) / alignment * alignment;
  if (border <= begin || border >= end || border == second->offset) return false;
  std::vector<iovec> both = first->into;
  both.insert(both.end(), second->into.begin(), second->into.end());
  first->into.clear();
  second->into.clear();
  second->offset = border;
  for (SharedRequest* request : {first, second}) {
    const uint64_t bytes = (request == first ? border : end) - request->offset;
    for_each_run(both, request->offset - begin, bytes,
                 [request](const iovec& piece) { request->into.push_back(piece); });
  }
  return true;
}
}  // namespace terrace
