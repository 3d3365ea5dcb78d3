#include "proto/fetch_items.h"

#include <algorithm>
#include <string>

#include "base/limits.h"
#include "proto/data.pb.h"
#include "proto/message_kind.h"
#include "proto/request_fragments.h"

namespace terrace {
namespace {

Status bad_fetch(const std::string& what) {
  return error(StatusCode::kInvalidArgument, "fetch" + what);
}

/// `message` is the request or one of its items.
template <class Message>
void append_map(const FragmentMap& map, Message* message) {
  if (map.paged()) {
    message->mutable_blocks()->append(pack_words(map.blocks()));
  } else {
    message->mutable_fragments()->append(pack_fragments(map.fragments()));
  }
}

/// The bytes of the fields of one item.
struct ItemBytes {
  std::string_view key, fragments, blocks;
};

ItemBytes item_bytes(const proto::FetchRequest& request, size_t index, size_t count) {
  if (request.items_size() > 0) {
    const proto::FetchRequest::Item& item = request.items(static_cast<int>(index));
    return {item.key(), item.fragments(), item.blocks()};
  }
  const auto share = [index, count](std::string_view all) {
    return all.substr(all.size() / count * index, all.size() / count);
  };
  return {share(request.keys()), share(request.fragments()), share(request.blocks())};
}
}  // namespace

void add_fetch_items(std::span<const WantedObject> items, bool may_pack,
                     proto::FetchRequest* request) {
  const auto like_first = [&first = items[0].map](const WantedObject& item) {
    return item.map.fragments().size() == first.fragments().size() &&
           item.map.blocks().size() == first.blocks().size();
  };
  const bool packs = may_pack && std::ranges::all_of(items, like_first);
  for (const WantedObject& item : items) {
    const auto* const key = reinterpret_cast<const char*>(item.key.digest.data());
    if (packs) {
      request->mutable_keys()->append(key, sizeof(ChunkKey));
      append_map(item.map, request);
    } else {
      proto::FetchRequest::Item* const own = request->add_items();
      own->set_key(key, sizeof(ChunkKey));
      append_map(item.map, own);
    }
  }
}

StatusOr<std::vector<WantedObject>> read_fetch_items(const proto::FetchRequest& request) {
  TERRACE_ASSIGN_OR_RETURN(const auto packed, view_keys(request.keys(), kKeysPerRequestMax));
  const size_t count = packed.size() + static_cast<size_t>(request.items_size());
  if (count == 0 || count > kKeysPerRequestMax) {
    return bad_fetch(" of " + std::to_string(count) + " keys: 1 to " +
                     std::to_string(kKeysPerRequestMax));
  }
  if (!packed.empty() && packed.size() != count) return bad_fetch(" with items and packed keys");
  if (request.fragments().size() % count != 0 || request.blocks().size() % count != 0) {
    return bad_fetch(": its fragments or blocks do not divide by its " + std::to_string(count) +
                     " keys");
  }
  TERRACE_ASSIGN_OR_RETURN(RequestFragments places, RequestFragments::create(request.pool()));
  std::vector<WantedObject> items(count);
  for (size_t i = 0; i < count; ++i) {
    const ItemBytes bytes = item_bytes(request, i, count);
    TERRACE_ASSIGN_OR_RETURN(const auto key, view_keys(bytes.key, 1));
    if (key.empty()) return bad_fetch(": a key has 32 bytes, not 0");
    items[i].key = key[0];
    TERRACE_ASSIGN_OR_RETURN(items[i].map, places.next(bytes.fragments, bytes.blocks));
  }
  return items;
}
}  // namespace terrace
