#include "storage/publishing/publish_pass.h"

#include <algorithm>

#include "storage/placement/checkpoints.h"
#include "storage/shared/shared_tier.h"

namespace terrace {
namespace {
constexpr uint32_t kCountedPerTurn = 8192;

/// No request needs a replaced checkpoint or an unreachable object.
bool is_lacking(const StoreParts& store, uint32_t id) {
  const IndexEntry& entry = store.index[id];
  if (!entry.has(IndexEntry::used) || entry.has(IndexEntry::unlinked)) return false;
  if (store.checkpoints->replaced(id) || store.policy->units().unreachable(id)) return false;
  return !store.shared->has(entry.ns, entry.key);
}

void count_lacking(StoreParts& store, const std::shared_ptr<PublishPass>& pass, uint32_t first) {
  if (store.closing() || pass->cancelled) return;
  const uint32_t end = std::min(store.index.ids_end(), first + kCountedPerTurn);
  for (uint32_t id = first; id < end; ++id) pass->lacking += is_lacking(store, id) ? 1 : 0;
  if (end < store.index.ids_end()) {
    return store.later([&store, pass, end] { count_lacking(store, pass, end); });
  }
  store.shared->write_manifest([pass](const Status& written) {
    pass->result = written;
    pass->over = true;
  });
}
}  // namespace

void conclude_pass(StoreParts& store, const std::shared_ptr<PublishPass>& pass) {
  count_lacking(store, pass, 0);
}
}  // namespace terrace
