// The submitting calls: they translate C structures into the SDK's items.
#include <string>
#include <utility>
#include <vector>

#include "base/limits.h"
#include "client/capi/handle.h"
#include "client/capi/terrace_hot_cold.h"
#include "client/capi/terrace_prompt.h"

namespace terrace::capi {
namespace {

Status bad(const std::string& what) {
  return error(StatusCode::kInvalidArgument, what);
}

StatusOr<terrace_options> read_options(const terrace_options* given) {
  TERRACE_ASSIGN_OR_RETURN(const terrace_options options, read(given));
  if (options.priority < 0 || options.priority > TERRACE_STORE) {
    return bad("priority " + std::to_string(options.priority) + "; 0 to 3");
  }
  TERRACE_RETURN_IF_ERROR(durability_of(options.durability).status());
  return options;
}
void fill(const terrace_options& from, Priority priority, OpOptions* to) {
  to->deadline = std::chrono::milliseconds(from.deadline_ms);
  to->priority = from.priority == 0 ? priority : static_cast<Priority>(from.priority - 1);
  to->user_tag = from.user_tag;
  to->node = NodeId{from.node};
}

StatusOr<LookupOptions> lookup_options(const terrace_options* given) {
  TERRACE_ASSIGN_OR_RETURN(const terrace_options from, read_options(given));
  LookupOptions to;
  fill(from, Priority::load, &to);
  to.lease = std::chrono::milliseconds(from.lease_ms);
  to.uncounted = from.uncounted != 0;
  return to;
}

/// The memory of the objects, as the SDK's items name it.
class Objects {
 public:
  Objects(const terrace_client& client, const terrace_objects& from)
      : client_(client), from_(from), keys_(keys_of(from.keys, from.count)) {}
  /// kInvalidArgument: too many objects, neither fragments nor blocks, a block id over the plane's
  /// count, or an address that is not registered.
  Status resolve() {
    if (from_.count > kKeysPerRequestMax) {
      return bad(std::to_string(from_.count) + " objects; at most " +
                 std::to_string(kKeysPerRequestMax));
    }
    if (from_.segment_count == 0) return resolve_fragments();
    if (from_.blocks == nullptr) return bad("objects with segments, but without blocks");
    TERRACE_RETURN_IF_ERROR(resolve_pool());
    uint32_t blocks = UINT32_MAX;
    for (const terrace_segment& segment : segments()) {
      blocks = std::min(blocks, segment.block_count);
    }
    for (const uint32_t block : std::span(from_.blocks, from_.count * from_.blocks_per_object)) {
      if (block >= blocks) {
        return bad("block " + std::to_string(block) + " of a cache with " + std::to_string(blocks) +
                   " blocks");
      }
    }
    return ok_status();
  }
  std::span<const PoolSegment> pool() const { return pool_; }
  /// Sets the key and the memory of a FetchItem or PutItem.
  template <class Item>
  void fill(size_t i, Item* item) const {
    item->key = keys_[i];
    if (pool_.empty()) {
      item->fragments = std::span(fragments_).subspan(first_[i], first_[i + 1] - first_[i]);
    } else {
      item->block_ids = {from_.blocks + i * from_.blocks_per_object, from_.blocks_per_object};
    }
  }
  uint64_t bytes_of(size_t i) const {
    uint64_t bytes = 0;
    for (size_t f = first_[i]; f < first_[i + 1]; ++f) bytes += fragments_[f].length;
    return bytes;
  }

 private:
  std::span<const terrace_segment> segments() const {
    return {from_.segments, from_.segment_count};
  }
  Status resolve_pool() {
    for (const terrace_segment& segment : segments()) {
      const uint64_t bytes =
          segment.block_count == 0
              ? 0
              : (segment.block_count - 1) * segment.block_stride + segment.block_bytes;
      TERRACE_ASSIGN_OR_RETURN(const Memory::Place place,
                               client_.memory.find(segment.address, bytes));
      pool_.push_back({segment.layer,
                       segment.v_plane != 0 ? SectionKind::v_plane : SectionKind::k_plane,
                       place.region, place.offset, segment.block_stride, segment.block_bytes});
    }
    return ok_status();
  }
  Status resolve_fragments() {
    if (from_.fragments == nullptr) return bad("objects without fragments and without segments");
    first_.push_back(0);
    for (size_t i = 0; i < from_.count; ++i) {
      first_.push_back(first_.back() +
                       (from_.fragment_counts == nullptr ? 1 : from_.fragment_counts[i]));
    }
    fragments_.reserve(first_.back());
    for (const terrace_fragment& fragment : std::span(from_.fragments, first_.back())) {
      TERRACE_ASSIGN_OR_RETURN(const Memory::Place place,
                               client_.memory.find(fragment.address, fragment.bytes));
      fragments_.push_back({fragment.object_offset, place.region, place.offset, fragment.bytes});
    }
    return ok_status();
  }

  const terrace_client& client_;
  const terrace_objects& from_;
  const std::span<const ChunkKey> keys_;
  std::vector<PoolSegment> pool_;
  std::vector<Fragment> fragments_;
  std::vector<size_t> first_;  // of fragments_, for each object; one more than objects
};

/// Divides an object of `bytes` into `count` sections of equal size.
Status add_sections(uint64_t bytes, uint32_t count, std::vector<SectionSpec>* sections) {
  count = std::max(count, 1u);
  if (bytes == 0 || bytes % count != 0) {
    return bad("an object of " + std::to_string(bytes) + " bytes in " + std::to_string(count) +
               " equal sections");
  }
  sections->insert(sections->end(), count, {SectionKind::raw, Codec::identity, 0, bytes / count});
  return ok_status();
}

/// Gives raw objects their section tables, which live in `tables`.
Status divide(const Objects& objects, uint32_t count, std::vector<std::vector<SectionSpec>>* tables,
              std::vector<PutItem>* items) {
  tables->resize(items->size());
  for (size_t i = 0; i < items->size(); ++i) {
    TERRACE_RETURN_IF_ERROR(add_sections(objects.bytes_of(i), count, &(*tables)[i]));
    (*items)[i].sections = (*tables)[i];
  }
  return ok_status();
}

/// Starts a request that consists of keys or of nothing: `call` gets the options.
template <class Call>
int32_t submit(const terrace_options* given, uint64_t* op, const Call& call) {
  const StatusOr<LookupOptions> options = lookup_options(given);
  return options.ok() ? report_op(call(*options), op) : report(options.status());
}

StatusOr<OpId> fetch(const terrace_client& client, NamespaceId ns, const terrace_objects* given,
                     const terrace_options* given_options) {
  TERRACE_ASSIGN_OR_RETURN(const terrace_options options, read_options(given_options));
  TERRACE_ASSIGN_OR_RETURN(const terrace_objects from, read(given));
  Objects objects(client, from);
  TERRACE_RETURN_IF_ERROR(objects.resolve());
  std::vector<FetchItem> items(from.count);
  for (size_t i = 0; i < items.size(); ++i) objects.fill(i, &items[i]);
  FetchOptions to;
  fill(options, Priority::load, &to);
  to.lease = static_cast<LeaseId>(options.lease);
  to.uncounted = options.uncounted != 0;
  to.by_object = options.by_object != 0;
  to.pool = objects.pool();
  to.place = place_of(from);
  return client.client->fetch(ns, items, to);
}

StatusOr<OpId> put(const terrace_client& client, NamespaceId ns, const terrace_objects* given,
                   const terrace_options* given_options) {
  TERRACE_ASSIGN_OR_RETURN(const terrace_options options, read_options(given_options));
  TERRACE_ASSIGN_OR_RETURN(const terrace_objects from, read(given));
  Objects objects(client, from);
  TERRACE_RETURN_IF_ERROR(objects.resolve());
  std::vector<PutItem> items(from.count);
  const std::vector<std::string_view> names = names_of(from);
  TERRACE_ASSIGN_OR_RETURN(const Retention retention, retention_of(from.retention));
  for (size_t i = 0; i < items.size(); ++i) {
    objects.fill(i, &items[i]);
    if (from.recompute_us != nullptr) items[i].recompute_us = from.recompute_us[i];
    if (!names.empty()) items[i].raw_key = names[i];
    items[i].retention = retention;
    if (from.parent == nullptr) continue;
    items[i].parent = i == 0 ? keys_of(from.parent, 1)[0] : items[i - 1].key;
  }
  std::vector<std::vector<SectionSpec>> tables;
  if (objects.pool().empty()) {
    TERRACE_RETURN_IF_ERROR(divide(objects, from.sections, &tables, &items));
  }
  PutOptions to;
  fill(options, Priority::store, &to);
  to.pool = objects.pool();
  to.durability = static_cast<Durability>(options.durability);
  to.sources_ready = options.later == 0;
  to.place = place_of(from);
  return client.client->put(ns, items, to);
}

StatusOr<OpId> lookup_prompt(const terrace_client& client, const terrace_prompt* given,
                             const terrace_options* given_options) {
  TERRACE_ASSIGN_OR_RETURN(const PromptOptions options, prompt_options_of(given, given_options));
  TERRACE_ASSIGN_OR_RETURN(const terrace_prompt from, read(given));
  if (from.part_count > kPromptPartsMax) {
    return bad("a prompt of " + std::to_string(from.part_count) + " parts; at most " +
               std::to_string(kPromptPartsMax));
  }
  std::vector<PromptPart> parts;
  parts.reserve(from.part_count);
  for (const terrace_part& part : std::span(from.parts, from.part_count)) {
    parts.push_back({NamespaceId{part.ns}, keys_of(part.keys, part.count), part.trailing});
  }
  return client.client->lookup_prompt(parts, options);
}
}  // namespace

StatusOr<PromptOptions> prompt_options_of(const terrace_prompt* prompt,
                                          const terrace_options* options) {
  TERRACE_ASSIGN_OR_RETURN(const LookupOptions common, lookup_options(options));
  TERRACE_ASSIGN_OR_RETURN(const terrace_prompt from, read(prompt));
  TERRACE_ASSIGN_OR_RETURN(const Retention tags, retention_of(from.tags));
  TERRACE_ASSIGN_OR_RETURN(const KvForm form, form_of(from.form));
  return PromptOptions{common, from.tokens, from.seed, tags.type, tags.turn, tags.session, form};
}

int32_t report_op(const StatusOr<OpId>& op, uint64_t* out) {
  if (op.ok()) *out = static_cast<uint64_t>(*op);
  return report(op.status());
}

StatusOr<Durability> durability_of(int32_t given) {
  if (given >= TERRACE_MEMORY && given <= TERRACE_SHARED) return static_cast<Durability>(given);
  return bad("durability " + std::to_string(given) + "; 0 to 2");
}

StatusOr<Retention> retention_of(const terrace_retention* given) {
  TERRACE_ASSIGN_OR_RETURN(const terrace_retention from, read(given));
  if (from.priority < TERRACE_NORMAL || from.priority > TERRACE_HIGH) {
    return bad("retention priority " + std::to_string(from.priority) + "; 0 to 2");
  }
  const Retention to{static_cast<RetentionPriority>(from.priority),
                     std::chrono::seconds(std::min<uint64_t>(from.ttl_s, INT64_MAX)),
                     from.pin != 0,
                     text(from.type),
                     from.turn,
                     text(from.session),
                     salt_tag_of(text(from.cache_salt))};
  TERRACE_RETURN_IF_ERROR(to.validate());
  return to;
}

std::vector<std::string_view> names_of(const terrace_objects& objects) {
  std::vector<std::string_view> names;
  const char* name = static_cast<const char*>(objects.names);
  for (size_t i = 0; name != nullptr && i < objects.count; ++i) {
    names.emplace_back(name, objects.name_bytes[i]);
    name += objects.name_bytes[i];
  }
  return names;
}
}  // namespace terrace::capi

using terrace::NamespaceId;
using terrace::OpId;
namespace capi = terrace::capi;

int32_t terrace_lookup(terrace_client* client, uint32_t ns, const uint8_t* keys, size_t count,
                       const terrace_options* options, uint64_t* op) {
  return capi::submit(options, op, [&](const terrace::LookupOptions& to) {
    return client->client->lookup(NamespaceId{ns}, capi::keys_of(keys, count), to);
  });
}

// NOLINTNEXTLINE(readability-function-size): the arguments of Client::match_prefix in C
int32_t terrace_match(terrace_client* client, uint32_t ns, const uint8_t* keys, size_t count,
                      size_t groups, const uint32_t* trailing, const terrace_options* options,
                      uint64_t* op) {
  const auto to = capi::lookup_options(options);
  if (!to.ok()) return capi::report(to.status());
  if (groups > terrace::kKeysPerRequestMax) {
    return capi::report(capi::bad(std::to_string(groups) + " lists of keys; at most " +
                                  std::to_string(terrace::kKeysPerRequestMax)));
  }
  std::vector<terrace::GroupKeys> lists(groups);
  for (size_t g = 0; g < groups; ++g) {
    lists[g].keys = capi::keys_of(keys, count * groups).subspan(g * count, count);
    if (trailing != nullptr) lists[g].trailing = trailing[g];
  }
  return capi::report_op(client->client->match_prefix(NamespaceId{ns}, lists, *to), op);
}

int32_t terrace_lookup_prompt(terrace_client* client, const terrace_prompt* prompt,
                              const terrace_options* options, uint64_t* op) {
  return capi::report_op(capi::lookup_prompt(*client, prompt, options), op);
}

int32_t terrace_fetch(terrace_client* client, uint32_t ns, const terrace_objects* objects,
                      const terrace_options* options, uint64_t* op) {
  return capi::report_op(capi::fetch(*client, NamespaceId{ns}, objects, options), op);
}
int32_t terrace_put(terrace_client* client, uint32_t ns, const terrace_objects* objects,
                    const terrace_options* options, uint64_t* op) {
  return capi::report_op(capi::put(*client, NamespaceId{ns}, objects, options), op);
}
int32_t terrace_source_ready(terrace_client* client, uint64_t op, uint32_t object, uint32_t first,
                             uint32_t count) {
  return capi::report(client->client->source_ready(OpId{op}, object, first, count));
}

int32_t terrace_prefetch(terrace_client* client, uint32_t ns, const uint8_t* keys, size_t count,
                         const terrace_options* options, uint64_t* op) {
  return capi::submit(options, op, [&](const terrace::LookupOptions& to) {
    return client->client->prefetch(NamespaceId{ns}, capi::keys_of(keys, count), to);
  });
}
int32_t terrace_erase(terrace_client* client, uint32_t ns, const uint8_t* keys, size_t count,
                      const terrace_options* options, uint64_t* op) {
  return capi::submit(options, op, [&](const terrace::LookupOptions& to) {
    return client->client->erase(NamespaceId{ns}, capi::keys_of(keys, count), to);
  });
}
int32_t terrace_erase_chunks(terrace_client* client, uint32_t ns, const uint8_t* keys, size_t count,
                             const terrace_options* options, uint64_t* op) {
  return capi::submit(options, op, [&](const terrace::LookupOptions& to) {
    return client->client->erase_chunks(NamespaceId{ns}, capi::keys_of(keys, count), to);
  });
}
int32_t terrace_prefetch_chunks(terrace_client* client, uint32_t ns, const uint8_t* keys,
                                size_t count, int32_t form, const terrace_options* options,
                                uint64_t* op) {
  const auto known = capi::form_of(form);
  if (!known.ok()) return capi::report(known.status());
  return capi::submit(options, op, [&](const terrace::LookupOptions& to) {
    return client->client->prefetch_chunks(NamespaceId{ns}, capi::keys_of(keys, count), *known, to);
  });
}
int32_t terrace_list(terrace_client* client, uint32_t ns, const char* cursor, uint32_t limit,
                     const terrace_options* options, uint64_t* op) {
  return capi::submit(options, op, [&](const terrace::LookupOptions& to) {
    return client->client->list(NamespaceId{ns}, capi::text(cursor), limit, to);
  });
}

void terrace_touch(terrace_client* client, uint32_t ns, const uint8_t* keys, size_t count) {
  client->client->touch(NamespaceId{ns}, capi::keys_of(keys, count));
}
void terrace_report_output(terrace_client* client, uint32_t ns, const uint8_t* key,
                           uint32_t tokens) {
  client->client->report_output(NamespaceId{ns}, capi::keys_of(key, 1)[0], tokens);
}
void terrace_report_replaced(terrace_client* client, uint32_t ns, const uint8_t* keys,
                             size_t count) {
  client->client->report_replaced(NamespaceId{ns}, capi::keys_of(keys, count));
}
void terrace_claim(terrace_client* client, uint32_t ns, const uint8_t* keys, size_t count) {
  client->client->claim(NamespaceId{ns}, capi::keys_of(keys, count));
}
void terrace_release(terrace_client* client, uint64_t lease) {
  client->client->release(terrace::LeaseId{lease});
}
void terrace_cancel(terrace_client* client, uint64_t op) {
  client->client->cancel(OpId{op});
}

uint32_t terrace_layers_ready(terrace_client* client, uint64_t op) {
  return client->client->layers_ready(OpId{op});
}
int32_t terrace_wait_layer(terrace_client* client, uint64_t op, uint32_t layer,
                           uint32_t timeout_ms) {
  return capi::report(
      client->client->wait_layer(OpId{op}, layer, std::chrono::milliseconds(timeout_ms)));
}
