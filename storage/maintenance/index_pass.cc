#include "storage/maintenance/index_pass.h"

#include "storage/placement/relocator.h"

namespace terrace {

bool step_through_objects(
    const StoreParts& store, IndexPass* pass, uint32_t running_max,
    const std::function<bool(uint32_t id)>& wanted,
    const std::function<void(uint32_t id, std::function<void(Status)> then)>& start) {
  constexpr uint32_t kLookMax = 8192;
  const uint32_t end = store.index.ids_end();
  for (uint32_t looked = 0; pass->next < end && looked < kLookMax; ++looked, ++pass->next) {
    if (pass->running >= running_max || store.closing()) return false;
    // Until its copy ends, the object's places are not known, and it would refuse the action.
    if (store.relocator->is_copying(pass->next)) return false;
    const IndexEntry& entry = store.index[pass->next];
    const bool visible = entry.has(IndexEntry::used) && !entry.has(IndexEntry::unlinked);
    if (!visible || !wanted(pass->next)) continue;
    ++pass->running;
    start(pass->next, [state = pass->shared_from_this()](const Status& result) {
      --state->running;
      if (result.ok()) ++state->done;
      if (!result.ok() && result.code() != StatusCode::kNotFound) ++state->failed;
    });
  }
  return pass->next >= end && pass->running == 0;
}
}  // namespace terrace
