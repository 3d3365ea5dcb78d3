#include "client/submit/transfer_items.h"

#include <algorithm>

#include "base/limits.h"
#include "client/submit/argument_checks.h"
#include "proto/retention_hints.h"
#include "proto/stored_position.h"

namespace terrace {
namespace {

Status check_body(const char* what, size_t bytes) {
  if (bytes + 64 <= kBodyBytesMax) return ok_status();  // 64: fields that are filled in later
  return bad_request(std::string(what) + ": a request of " + std::to_string(bytes) +
                     " bytes; at most " + std::to_string(kBodyBytesMax - 64) +
                     " (fewer keys or fragments)");
}

std::string text_of_sections(std::span<const SectionSpec> sections) {
  uint64_t bytes = 0;
  for (const SectionSpec& section : sections) bytes += section.bytes;
  return std::to_string(sections.size()) + " sections of " + std::to_string(bytes) + " bytes";
}

/// Refuses a fetch that names a block twice. The later chunk would overwrite the earlier one there,
/// although both passed their checksums on arrival.
Status check_distinct(std::span<const FetchItem> items) {
  std::vector<uint32_t> ids;
  for (const FetchItem& item : items) {
    if (ids.size() + item.block_ids.size() > kBlockIdsPerRequestMax) {
      return bad_request("fetch: more block ids than " + std::to_string(kBlockIdsPerRequestMax));
    }
    ids.insert(ids.end(), item.block_ids.begin(), item.block_ids.end());
  }
  std::sort(ids.begin(), ids.end());
  const auto twice = std::adjacent_find(ids.begin(), ids.end());
  if (twice == ids.end()) return ok_status();
  return bad_request("fetch: block " + std::to_string(*twice) + " would be written to twice");
}

std::string in_item(size_t item, const Status& status) {
  return "item " + std::to_string(item) + ": " + status.message();
}

Status check_sections(std::span<const SectionSpec> sections) {
  TERRACE_RETURN_IF_ERROR(check_count("sections", sections.size(), kSectionsMax));
  uint64_t total = 0;
  for (const SectionSpec& section : sections) {
    if (section.bytes == 0 || section.bytes > kObjectBytesMax ||
        (total += section.bytes) > kObjectBytesMax) {
      return bad_request("section of " + std::to_string(section.bytes) + " bytes; 1 to " +
                         std::to_string(kObjectBytesMax) + " for the whole object");
    }
  }
  return ok_status();
}

StatusOr<std::vector<SectionSpec>> sections_for(const NamespaceInfo& ns, const PutItem& item) {
  if (item.sections.empty()) {
    if (ns.shape->raw()) {
      return bad_request("a raw object needs a section table: namespace \"" + ns.name +
                         "\" has none");
    }
    return ns.shape->sections;
  }
  const std::vector<SectionSpec> sections(item.sections.begin(), item.sections.end());
  if (!ns.shape->raw() && sections != ns.shape->sections) {
    return bad_request("namespace \"" + ns.name + "\" stores " + ns.objects + " of " +
                       text_of_sections(ns.shape->sections) + "; offered " +
                       text_of_sections(sections) + " (a layer, kind or length differs)");
  }
  TERRACE_RETURN_IF_ERROR(check_sections(sections));
  return sections;
}

StatusOr<ClientPut::Item> put_item(const NamespaceInfo& ns, const PutItem& from,
                                   const PutOptions& options, ItemFragments* item_fragments) {
  ClientPut::Item item;
  item.key = from.key;
  if (from.raw_key.size() > kRawKeyBytesMax) {
    return bad_request("raw key of " + std::to_string(from.raw_key.size()) + " bytes; at most " +
                       std::to_string(kRawKeyBytesMax));
  }
  if (!(from.importance >= 0 && from.importance <= 1)) {
    return bad_request("importance of " + std::to_string(from.importance) + "; 0 to 1");
  }
  TERRACE_ASSIGN_OR_RETURN(item.sections, sections_for(ns, from));
  TERRACE_ASSIGN_OR_RETURN(item.map, item_fragments->next(from.fragments, from.block_ids));
  const uint64_t total = total_bytes(item.sections);
  if (!item.map.covers(total)) {
    return bad_request("fragments of " + std::to_string(item.map.bytes()) +
                       " bytes do not cover the object's " + std::to_string(total) +
                       " exactly once");
  }
  item.request = std::make_unique<proto::PutRequest>();
  item.request->set_key(pack_keys({&from.key, 1}));
  item.request->set_raw_key(std::string(from.raw_key));
  // A node takes chunks without their section table.
  if (!from.sections.empty() || options.layer_input_bytes > 0) {
    item.request->set_sections(pack_sections(item.sections));
  }
  if (item.map.paged()) {
    item.request->set_pool(item_fragments->packed_pool());
    item.request->set_blocks(pack_words(item.map.blocks()));
  } else {
    item.request->set_fragments(pack_fragments(item.map.fragments()));
  }
  item.request->set_durability(static_cast<uint32_t>(options.durability));
  item.request->set_recompute_us(from.recompute_us);
  if (from.importance != 1) item.request->set_importance(from.importance);
  if (!from.retention.plain()) {
    TERRACE_RETURN_IF_ERROR(from.retention.validate());
    pack_retention(from.retention, item.request->mutable_retention());
  }
  if (from.parent) item.request->set_parent(pack_keys({&*from.parent, 1}));
  item.request->set_unit_kind(static_cast<uint32_t>(from.position.kind));
  item.request->set_unit(from.position.unit);
  item.request->set_unit_before(from.position.before);
  if (from.stored_position.known()) {
    pack_position(from.stored_position, item.request->mutable_stored_position());
  }
  item.request->set_copy(options.copy);
  item.request->set_replace(options.replace);
  if (from.purge_stamp) item.request->set_purge_stamp(*from.purge_stamp);
  if (from.claim_stamp) {
    item.request->set_purge_stamp(*from.claim_stamp);
    item.request->set_second_save(true);
  }
  item.readable = ClientPut::readable_spans(item.map);
  TERRACE_RETURN_IF_ERROR(check_body("put", item.request->ByteSizeLong()));
  return item;
}

}  // namespace

StatusOr<ClientPut::Parts> put_parts(const NamespaceInfo& ns, std::span<const PutItem> items,
                                     const PutOptions& options, MemoryTable* regions) {
  ItemFragments item_fragments(ns.shape, regions);
  TERRACE_RETURN_IF_ERROR(item_fragments.use_pool(options.pool));
  ClientPut::Parts all{{}, nullptr, options.sources_ready};
  for (size_t i = 0; i < items.size(); ++i) {
    StatusOr<ClientPut::Item> item = put_item(ns, items[i], options, &item_fragments);
    if (!item.ok()) return bad_request(in_item(i, item.status()));
    all.items.push_back(std::make_shared<ClientPut::Item>(*std::move(item)));
  }
  all.memory = std::make_shared<const RegionUses>(item_fragments.take_memory());
  return all;
}

ClientFetch::Parts fetch_parts(const FetchSetting& setting, std::vector<DeliveryCheck::Item> items,
                               bool looked_up) {
  proto::FetchRequest request;
  request.set_pool(setting.packed_pool);
  request.set_uncounted(setting.uncounted);
  request.set_announced(looked_up);
  request.set_by_object(setting.by_object);
  return {std::move(request), std::make_unique<DeliveryCheck>(std::move(items), setting.shape),
          setting.memory,     setting.lease,
          setting.verify,     setting.bytes_arrived,
          setting.redirection};
}

StatusOr<std::vector<DeliveryCheck::Item>> fetch_items(const NamespaceInfo& ns,
                                                       std::span<const FetchItem> items,
                                                       ItemFragments* item_fragments) {
  TERRACE_RETURN_IF_ERROR(check_distinct(items));
  constexpr size_t kItemBytes = 48;  // of its message, beside fragments or blocks
  size_t request_bytes = item_fragments->packed_pool().size();
  std::vector<DeliveryCheck::Item> checked;
  checked.reserve(items.size());
  for (size_t i = 0; i < items.size(); ++i) {
    StatusOr<FragmentMap> map = item_fragments->next(items[i].fragments, items[i].block_ids);
    if (!map.ok()) return bad_request(in_item(i, map.status()));
    if (!ns.shape->raw() && map->runs().back().end() > ns.shape->bytes()) {
      return bad_request("item " + std::to_string(i) + ": asks for bytes up to " +
                         std::to_string(map->runs().back().end()) + "; namespace \"" + ns.name +
                         "\" stores " + ns.objects + " of " + std::to_string(ns.shape->bytes()));
    }
    request_bytes +=
        kItemBytes + map->fragments().size() * kWireFragmentBytes + map->blocks().size_bytes();
    checked.push_back({items[i].key, *std::move(map)});
  }
  TERRACE_RETURN_IF_ERROR(check_body("fetch", request_bytes));
  return checked;
}

}  // namespace terrace
