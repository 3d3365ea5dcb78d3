// The items of a FetchRequest in both of its forms: a message for each, or packed into three
// fields. Pure functions.
#pragma once
#include <span>
#include <vector>

#include "base/chunk_key.h"
#include "proto/fragment_map.h"

namespace terrace {
namespace proto {
class FetchRequest;
}

/// An object, and where its bytes go.
struct WantedObject {
  ChunkKey key;
  FragmentMap map;
};

/// Adds at least one item. `may_pack`: the node takes the packed form, which is used if all items
/// have equally many fragments and blocks.
void add_fetch_items(std::span<const WantedObject> items, bool may_pack,
                     proto::FetchRequest* request);
/// kInvalidArgument: no item or more than kKeysPerRequestMax, both forms at once, a key that has
/// not 32 bytes, unequal shares, or what RequestFragments refuses.
StatusOr<std::vector<WantedObject>> read_fetch_items(const proto::FetchRequest& request);
}  // namespace terrace
