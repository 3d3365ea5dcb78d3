#include "client/submit/submitter.h"

#include <algorithm>
#include <string>

#include "base/limits.h"
#include "client/memory/memory_registration.h"
#include "client/ops/request_op.h"
#include "client/routing/routed_transfer.h"
#include "client/submit/argument_checks.h"
#include "client/submit/search_parts.h"
#include "client/submit/transfer_items.h"

namespace terrace {
namespace {

constexpr std::chrono::milliseconds kDeadlineLongest = std::chrono::hours(1);
constexpr std::chrono::milliseconds kLeaseLongest = std::chrono::seconds(60);

StatusOr<uint32_t> lease_ms(const LookupOptions& options) {
  if (options.lease.count() < 0 || options.lease > kLeaseLongest) {
    return bad_request("lease of " + std::to_string(options.lease.count()) + " ms; 0 to " +
                       std::to_string(kLeaseLongest.count()));
  }
  return static_cast<uint32_t>(options.lease.count());
}

/// The node must report a timeout before the client's deadline, because the client counts silence
/// against the node.
uint32_t node_timeout_ms(const OpOptions& options, const ClientConfig& config) {
  const auto deadline = options.deadline.count() > 0 ? options.deadline : config.default_deadline;
  return static_cast<uint32_t>(std::max<int64_t>(1, deadline.count() * 9 / 10 - 20));
}

/// The work of an operation that needs only its keys. `make` gets some of them, and `looked_up`.
template <class Make>
TransferWork work_of_keys(std::span<const ChunkKey> keys, uint32_t block_tokens,
                          const PromptPlace& place, Make make) {
  TransferWork work{{keys.begin(), keys.end()}, block_tokens, place, nullptr};
  work.make = [all = work.keys, make](std::span<const uint32_t> items, bool looked_up) {
    std::vector<ChunkKey> some;
    for (const uint32_t item : items) some.push_back(all[item]);
    return make(some, looked_up);
  };
  return work;
}

template <class Item>
std::vector<Item> some_of(const std::vector<Item>& all, std::span<const uint32_t> indexes) {
  std::vector<Item> some;
  some.reserve(indexes.size());
  for (const uint32_t index : indexes) some.push_back(all[index]);
  return some;
}

template <class Item>
TransferWork work_of(const NamespaceInfo& ns, std::span<const Item> items,
                     const OpOptions& options) {
  TransferWork work{{}, ns.tokens_per_chunk, options.place, nullptr};
  for (const Item& item : items) work.keys.push_back(item.key);
  return work;
}

std::shared_ptr<RoutedOp> make_routed_prefetch(std::span<const ChunkKey> keys,
                                               uint32_t block_tokens, const PromptPlace& place,
                                               uint32_t timeout_ms) {
  TransferWork work =
      work_of_keys(keys, block_tokens, place, [timeout_ms](std::span<const ChunkKey> some, bool) {
        return make_prefetch(some, timeout_ms);
      });
  return make_routed_read(std::move(work), ReadKind::prefetch, false);
}

NodeId id_of_slot(const NodeList& nodes, uint32_t slot) {
  const std::optional<uint32_t> node = nodes.index_of_slot(slot);
  return node ? nodes.candidates[*node].id : kAnyNode;
}
}  // namespace

Status Submitter::check_submit(const OpOptions& options) const {
  TERRACE_RETURN_IF_ERROR(loop_.check_usable());
  TERRACE_RETURN_IF_ERROR(tables_.nodes.check_any_reachable());
  if (options.deadline.count() < 0 || options.deadline > kDeadlineLongest) {
    return bad_request("deadline of " + std::to_string(options.deadline.count()) +
                       " ms; 0 (default) to " + std::to_string(kDeadlineLongest.count()));
  }
  return ok_status();
}

StatusOr<std::optional<uint32_t>> Submitter::direct_slot(const OpOptions& options) const {
  TERRACE_RETURN_IF_ERROR(check_submit(options));
  if (options.node == kAnyNode) return tables_.nodes.only_slot();
  const NodeList nodes = tables_.nodes.list();
  if (const auto node = index_of(nodes.candidates, options.node))
    return std::optional(nodes.slots[*node]);
  return error(StatusCode::kUnavailable, "the node of this operation has left the cluster");
}

StatusOr<ClientOp::Head> Submitter::begin(NamespaceId ns, const OpOptions& options,
                                          std::vector<uint32_t> put_sections) {
  ClientOp::Head head;
  TERRACE_ASSIGN_OR_RETURN(head.id,
                           tables_.completions.begin(std::move(put_sections), options.observer));
  head.user_tag = options.user_tag;
  head.submitted = tables_.clock.now();
  head.deadline = head.submitted + (options.deadline.count() > 0 ? options.deadline
                                                                 : tables_.config.default_deadline);
  head.ns = ns;
  head.priority = options.priority;
  return head;
}

StatusOr<OpId> Submitter::post(const ClientOp::Head& head, Task submit) {
  const Status posted = loop_.post(std::move(submit));
  if (!posted.ok()) {
    tables_.completions.abandon(head.id);
    return posted;
  }
  tables_.counters.operations.add();
  return head.id;
}

StatusOr<OpId> Submitter::submit(std::unique_ptr<ClientOp> op, uint32_t slot, NamespaceId ns,
                                 const OpOptions& options, std::vector<uint32_t> put_sections) {
  TERRACE_ASSIGN_OR_RETURN(ClientOp::Head head, begin(ns, options, std::move(put_sections)));
  head.node = slot;
  op->head = head;
  // The loop's tasks must be copyable, so a shared pointer holds the operation.
  auto box = std::make_shared<std::unique_ptr<ClientOp>>(std::move(op));
  return post(head, [this, box] { loop_.operations().submit(std::move(*box)); });
}

StatusOr<OpId> Submitter::submit_routed(std::shared_ptr<RoutedOp> op, NamespaceId ns,
                                        const OpOptions& options,
                                        std::vector<uint32_t> put_sections) {
  TERRACE_ASSIGN_OR_RETURN(const ClientOp::Head head, begin(ns, options, std::move(put_sections)));
  return post(head, [this, head, op = std::move(op)] { loop_.routed().submit(head, op); });
}

StatusOr<OpId> Submitter::submit_search(std::vector<SearchPart> parts, const PromptOptions& options,
                                        SearchKind kind) {
  const NamespaceId first = parts[0].ns;
  size_t coded = 0;
  for (SearchPart& part : parts) {
    TERRACE_ASSIGN_OR_RETURN(const Info info, tables_.namespaces.find(part.ns));
    part.block_tokens = info->tokens_per_chunk;
    if (kind != SearchKind::prompt || !part.has_blocks()) continue;
    if (part.trailing == 0) part.runs = tables_.namespaces.runs_of(part.ns);
    if (info->codec == nullptr) continue;
    part.whole_bytes = info->codec->chunk_bytes();
    ++coded;
  }
  std::erase_if(parts, [](const SearchPart& part) { return !part.has_blocks(); });
  TERRACE_RETURN_IF_ERROR(check_checkpoint_parts(parts));
  TERRACE_RETURN_IF_ERROR(check_count("lookup_prompt, parts with coded ones counted twice",
                                      parts.size() + coded, kPromptPartsMax));
  return submit_routed(make_routed_lookup(std::move(parts), options, kind), first, options);
}

StatusOr<OpId> Submitter::lookup(NamespaceId ns, std::span<const ChunkKey> keys,
                                 const LookupOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const std::optional<uint32_t> slot, direct_slot(options));
  TERRACE_RETURN_IF_ERROR(check_count("lookup, keys", keys.size(), kKeysPerRequestMax));
  TERRACE_ASSIGN_OR_RETURN(const uint32_t lease, lease_ms(options));
  TERRACE_RETURN_IF_ERROR(tables_.namespaces.find(ns).status());
  if (slot) return submit(make_lookup(keys, lease, options.uncounted), *slot, ns, options);
  const PromptPart part{ns, keys};
  return submit_search(search_parts({&part, 1}), {options}, SearchKind::objects);
}

StatusOr<OpId> Submitter::match_prefix(NamespaceId ns, std::span<const GroupKeys> groups,
                                       const LookupOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const std::optional<uint32_t> slot, direct_slot(options));
  TERRACE_RETURN_IF_ERROR(check_count("match_prefix, groups", groups.size(), kKeysPerRequestMax));
  size_t keys = 0;
  for (const GroupKeys& group : groups) {
    if (group.keys.size() != groups[0].keys.size()) {
      return bad_request("match_prefix: groups of " + std::to_string(groups[0].keys.size()) +
                         " and " + std::to_string(group.keys.size()) +
                         " keys; all need the same number");
    }
    keys += group.keys.size();
  }
  TERRACE_RETURN_IF_ERROR(
      check_count("match_prefix, keys of all groups together", keys, kKeysPerRequestMax));
  TERRACE_ASSIGN_OR_RETURN(const uint32_t lease, lease_ms(options));
  TERRACE_RETURN_IF_ERROR(tables_.namespaces.find(ns).status());
  if (slot) return submit(make_match(groups, lease, options.uncounted), *slot, ns, options);
  std::vector<PromptPart> parts;
  for (const GroupKeys& group : groups) parts.push_back({ns, group.keys, group.trailing});
  return submit_search(search_parts(parts), {options}, SearchKind::match);
}

Status Submitter::check_prompt(size_t parts, size_t keys, const PromptOptions& options) const {
  TERRACE_RETURN_IF_ERROR(check_submit(options));
  if (options.node != kAnyNode) return bad_request("lookup_prompt chooses its nodes itself");
  TERRACE_RETURN_IF_ERROR(check_count("lookup_prompt, parts", parts, kPromptPartsMax));
  TERRACE_RETURN_IF_ERROR(
      check_count("lookup_prompt, keys of all parts together", keys, kPromptKeysMax));
  TERRACE_RETURN_IF_ERROR(lease_ms(options).status());
  Retention tags;
  tags.type = options.type;
  tags.session = options.session;
  return tags.validate();
}

StatusOr<OpId> Submitter::lookup_prompt(std::span<const PromptPart> parts,
                                        const PromptOptions& options) {
  size_t keys = 0;
  for (const PromptPart& part : parts) keys += part.keys.size();
  TERRACE_RETURN_IF_ERROR(check_prompt(parts.size(), keys, options));
  return submit_search(search_parts(parts), options, SearchKind::prompt);
}

StatusOr<OpId> Submitter::lookup_named(std::vector<NamedPart> parts, const PromptOptions& options) {
  size_t shards = 0, keys = 0;
  for (const NamedPart& part : parts) {
    shards += part.shards.size();
    keys += part.shards.size() * part.names.size();
  }
  TERRACE_RETURN_IF_ERROR(check_prompt(shards, keys, options));
  TERRACE_ASSIGN_OR_RETURN(
      std::vector<SearchPart> own,
      search_parts(tables_.namespaces, tables_.config.tenant, std::move(parts)));
  return submit_search(std::move(own), options, SearchKind::prompt);
}

StatusOr<OpId> Submitter::describe(NamespaceId ns, std::span<const ChunkKey> keys,
                                   const OpOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const std::optional<uint32_t> slot, direct_slot(options));
  if (!slot) return bad_request("describe: the options must name one of the client's nodes");
  TERRACE_RETURN_IF_ERROR(check_count("describe, keys", keys.size(), kKeysPerRequestMax));
  TERRACE_RETURN_IF_ERROR(tables_.namespaces.find(ns).status());
  const auto deadline =
      options.deadline.count() > 0 ? options.deadline : tables_.config.default_deadline;
  return submit(make_describe(keys, static_cast<uint32_t>(deadline.count())), *slot, ns, options);
}

StatusOr<OpId> Submitter::generate_or_wait(NamespaceId ns, const ChunkKey& key,
                                           const GenerateOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(std::optional<uint32_t> slot, direct_slot(options));
  if (options.hold.count() <= 0 || options.hold > kRightHoldLongest) {
    return bad_request("hold of " + std::to_string(options.hold.count()) + " ms; 1 to " +
                       std::to_string(kRightHoldLongest.count()));
  }
  TERRACE_RETURN_IF_ERROR(tables_.namespaces.find(ns).status());
  if (!slot) {  // any node will do, because the shared tier decides
    const NodeList nodes = tables_.nodes.list();
    const auto live =
        rank_nodes(nodes.candidates, key, 1, [](const Candidate& node) { return node.reachable; });
    slot = nodes.slots[live.empty() ? 0 : live[0]];
  }
  return submit(make_generate(key, node_timeout_ms(options, tables_.config),
                              static_cast<uint32_t>(options.hold.count())),
                *slot, ns, options);
}

StatusOr<OpId> Submitter::erase(NamespaceId ns, std::span<const ChunkKey> keys,
                                const OpOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const std::optional<uint32_t> slot, direct_slot(options));
  TERRACE_RETURN_IF_ERROR(check_count("erase, keys", keys.size(), kKeysPerRequestMax));
  TERRACE_RETURN_IF_ERROR(tables_.namespaces.find(ns).status());
  if (slot) return submit(make_erase(keys), *slot, ns, options);
  return submit_routed(make_routed_erase({keys.begin(), keys.end()}), ns, options);
}

StatusOr<OpId> Submitter::list(NamespaceId ns, const std::string& cursor, uint32_t limit,
                               const OpOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const std::optional<uint32_t> slot, direct_slot(options));
  TERRACE_RETURN_IF_ERROR(check_count("list, limit", limit, kKeysPerRequestMax));
  const std::vector<uint32_t> slots = slot ? std::vector{*slot} : tables_.nodes.list().slots;
  TERRACE_ASSIGN_OR_RETURN(const ListPosition position,
                           parse_cursor(cursor, static_cast<uint32_t>(slots.size())));
  TERRACE_RETURN_IF_ERROR(tables_.namespaces.find(ns).status());
  // If the node is skipped, the returned cursor continues at the next one.
  return submit(make_list(position, limit), slots[position.node], ns, options);
}

StatusOr<OpId> Submitter::view(NamespaceId ns, std::span<const ChunkKey> keys,
                               const OpOptions& options, Tier tier, ByteRange range) {
  TERRACE_ASSIGN_OR_RETURN(const std::optional<uint32_t> slot, direct_slot(options));
  if (tier == Tier::hbm && tables_.config.accelerator == nullptr &&
      tables_.config.device == nullptr) {
    return error(StatusCode::kFailedPrecondition,
                 "device_view: ClientConfig::accelerator is not set");
  }
  TERRACE_RETURN_IF_ERROR(check_count("view, keys", keys.size(), kKeysPerRequestMax));
  TERRACE_ASSIGN_OR_RETURN(const Info info, tables_.namespaces.find(ns));
  if (slot)
    return submit(make_view(keys, tier, range, options.place.home != kAnyNode), *slot, ns, options);
  TransferWork work = work_of_keys(keys, info->tokens_per_chunk, options.place,
                                   [tier, range](std::span<const ChunkKey> some, bool looked_up) {
                                     return make_view(some, tier, range, looked_up);
                                   });
  return submit_routed(make_routed_read(std::move(work), ReadKind::views, false), ns, options);
}

StatusOr<OpId> Submitter::prefetch(NamespaceId ns, std::span<const ChunkKey> keys,
                                   const OpOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const std::optional<uint32_t> slot, direct_slot(options));
  TERRACE_RETURN_IF_ERROR(check_count("prefetch, keys", keys.size(), kKeysPerRequestMax));
  TERRACE_ASSIGN_OR_RETURN(const Info info, tables_.namespaces.find(ns));
  const uint32_t timeout = node_timeout_ms(options, tables_.config);
  if (slot) return submit(make_prefetch(keys, timeout), *slot, ns, options);
  return submit_routed(make_routed_prefetch(keys, info->tokens_per_chunk, options.place, timeout),
                       ns, options);
}

StatusOr<Submitter::Info> Submitter::check_chunks(NamespaceId ns, size_t keys,
                                                  const OpOptions& options) const {
  TERRACE_RETURN_IF_ERROR(check_submit(options));
  if (options.node != kAnyNode) return bad_request("a call for chunks chooses its nodes itself");
  TERRACE_RETURN_IF_ERROR(check_count("keys of chunks", keys, kPromptKeysMax));
  return tables_.namespaces.find(ns);
}

StatusOr<OpId> Submitter::erase_chunks(NamespaceId ns, std::span<const ChunkKey> keys,
                                       const OpOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const Info info, check_chunks(ns, keys.size(), options));
  return submit_routed(make_routed_chunks(keys, info->codec != nullptr, make_routed_erase), ns,
                       options);
}

StatusOr<OpId> Submitter::prefetch_chunks(NamespaceId ns, std::span<const ChunkKey> keys,
                                          KvForm form, const OpOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const Info info, check_chunks(ns, keys.size(), options));
  const auto make =
      [info, place = options.place,
       timeout = node_timeout_ms(options, tables_.config)](const std::vector<ChunkKey>& objects) {
        return make_routed_prefetch(objects, info->tokens_per_chunk, place, timeout);
      };
  return submit_routed(
      make_routed_chunks(keys, info->codec != nullptr && form != KvForm::hot, make), ns, options);
}

StatusOr<OpId> Submitter::fetch(NamespaceId ns, std::span<const FetchItem> items,
                                const FetchOptions& options, Redirection redirection) {
  TERRACE_ASSIGN_OR_RETURN(const std::optional<uint32_t> slot, direct_slot(options));
  TERRACE_RETURN_IF_ERROR(check_count("fetch, items", items.size(), kKeysPerRequestMax));
  TERRACE_ASSIGN_OR_RETURN(const Info chunks, tables_.namespaces.find(ns));
  TERRACE_ASSIGN_OR_RETURN(const Info info, for_layer_inputs(chunks, options.layer_input_bytes));
  ItemFragments item_fragments(info->shape, &tables_.regions);
  TERRACE_RETURN_IF_ERROR(item_fragments.use_pool(options.pool));
  TERRACE_ASSIGN_OR_RETURN(auto checked, fetch_items(*info, items, &item_fragments));
  FetchSetting setting{info->shape,
                       item_fragments.packed_pool(),
                       std::make_shared<const RegionUses>(item_fragments.take_memory()),
                       options.lease,
                       options.uncounted || options.layer_input_bytes > 0,
                       tables_.config.verify,
                       options.by_object || info->shape->raw(),
                       options.bytes_arrived,
                       redirection};
  if (slot) {
    auto op = std::make_unique<ClientFetch>(
        fetch_parts(setting, std::move(checked), options.place.home != kAnyNode));
    setting.memory.reset();  // the engine may unregister it as soon as the operation has ended
    return submit(std::move(op), *slot, ns, options);
  }
  TransferWork work = work_of(*info, items, options);
  work.make = [setting = std::move(setting), checked = std::move(checked)](
                  std::span<const uint32_t> some, bool looked_up) {
    return std::make_unique<ClientFetch>(fetch_parts(setting, some_of(checked, some), looked_up));
  };
  // The library's own fetches go to its buffers, which it reads only after the completion.
  return submit_routed(
      make_routed_read(std::move(work), ReadKind::fetch, options.observer == nullptr), ns, options);
}

StatusOr<OpId> Submitter::put(NamespaceId ns, std::span<const PutItem> items,
                              const PutOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const std::optional<uint32_t> slot, direct_slot(options));
  TERRACE_RETURN_IF_ERROR(check_count("put, items", items.size(), kKeysPerRequestMax));
  TERRACE_ASSIGN_OR_RETURN(const Info chunks, tables_.namespaces.find(ns));
  TERRACE_ASSIGN_OR_RETURN(const Info info, for_layer_inputs(chunks, options.layer_input_bytes));
  TERRACE_ASSIGN_OR_RETURN(ClientPut::Parts all,
                           put_parts(*info, items, options, &tables_.regions));
  std::vector<uint32_t> sections;
  sections.reserve(items.size());
  for (const auto& item : all.items)
    sections.push_back(static_cast<uint32_t>(item->sections.size()));
  if (slot) {
    return submit(std::make_unique<ClientPut>(std::move(all)), *slot, ns, options,
                  std::move(sections));
  }
  TransferWork work = work_of(*info, items, options);
  work.make = [all = std::move(all)](std::span<const uint32_t> some, bool) {
    return std::make_unique<ClientPut>(
        ClientPut::Parts{some_of(all.items, some), all.memory, all.sources_ready});
  };
  std::vector<std::optional<ChunkKey>> parents;
  for (const PutItem& item : items) parents.push_back(item.parent);
  return submit_routed(make_routed_put(std::move(work), std::move(parents)), ns, options,
                       std::move(sections));
}

StatusOr<RegionId> Submitter::register_memory(std::span<std::byte> memory) {
  return run_registration(std::make_shared<MemoryRegistration>(memory));
}

StatusOr<RegionId> Submitter::register_device_memory(const RdmaTransport::DeviceMemory& memory,
                                                     ChecksumDevice* checksums) {
  const auto add = [this, memory] {
    ClientTransports& transports = loop_.transports();
    // The other transports only keep the ids equal. Operations::start() keeps their peers away.
    StatusOr<RegionId> region = transports.all.register_with([&](Transport* transport) {
      return transport == transports.rdma.get() ? transports.rdma->register_device_memory(memory)
                                                : transport->register_region(memory.addresses);
    });
    if (region.ok() && !transports.device_region) transports.device_region = *region;
    for (NodeSlot* const slot : tables_.nodes.slots()) slot->session->update_reach();
    return region;
  };
  return run_registration(std::make_shared<MemoryRegistration>(memory.addresses, checksums, add));
}

StatusOr<RegionId> Submitter::run_registration(
    const std::shared_ptr<MemoryRegistration>& registering) {
  TERRACE_RETURN_IF_ERROR(loop_.check_usable());
  if (registering->bytes() == 0) return error(StatusCode::kInvalidArgument, "a region of 0 bytes");
  if (tables_.regions.size() >= kRegionsPerSessionMax) {
    return error(StatusCode::kResourceExhausted,
                 "regions of one client: at most " + std::to_string(kRegionsPerSessionMax));
  }
  TERRACE_RETURN_IF_ERROR(loop_.post([this, registering] {
    registering->start(registering, &loop_.transports().all, &tables_.regions);
  }));
  // Engines choose a short open_timeout so that they start without a node. Pinning needs no node.
  const Nanos pinning = std::chrono::seconds(30 + (registering->bytes() >> 30));
  return registering->wait(std::max<Nanos>(tables_.config.open_timeout, pinning));
}

void Submitter::share_region(RegionId region, std::span<std::byte> memory, Fd file) {
  loop_.post_with_retry([this, region, memory, own = std::make_shared<Fd>(std::move(file))] {
    loop_.transports().shared.set(region, memory, std::move(*own));
  });
}

Status Submitter::unregister_memory(RegionId region) {
  TERRACE_RETURN_IF_ERROR(loop_.check_usable());
  TERRACE_RETURN_IF_ERROR(tables_.regions.begin_remove(region));
  const auto removed = std::make_shared<std::promise<Status>>();
  std::future<Status> answer = removed->get_future();
  Status posted = loop_.post([this, region, removed] {
    const Status status = loop_.transports().all.unregister_region(region);
    status.ok() ? tables_.regions.remove(region) : tables_.regions.keep(region);
    removed->set_value(status);
  });
  if (!posted.ok()) {
    tables_.regions.keep(region);
    return posted;
  }
  if (answer.wait_for(tables_.config.open_timeout) != std::future_status::ready) {
    return error(StatusCode::kUnavailable, "the client's loop did not answer in time");
  }
  return answer.get();
}

Status Submitter::source_ready(OpId put, uint32_t item, uint32_t first, uint32_t count) {
  TERRACE_RETURN_IF_ERROR(loop_.check_usable());
  TERRACE_RETURN_IF_ERROR(tables_.completions.check_source(put, item, first, count));
  return loop_.post([this, put, item, first, count] {
    if (RoutedOp* const routed = loop_.routed().find(put))
      return routed->source_ready(item, first, count);
    loop_.operations().source_ready(put, item, first, count);
  });
}

void Submitter::cancel(OpId op) {
  if (!loop_.check_usable().ok()) return;
  const Status posted = loop_.post([this, op] {
    const Status why = error(StatusCode::kCancelled, "cancelled by the caller");
    if (RoutedOp* const routed = loop_.routed().find(op)) return routed->cancel(why);
    loop_.operations().end(op, why);
  });
  if (!posted.ok()) return;  // the loop is overloaded: the deadline ends the operation
}

void Submitter::release(LeaseId lease) {
  if (lease == kNoLease || !loop_.check_usable().ok()) return;
  const Status posted = loop_.post([this, lease] { loop_.operations().grants().release(lease); });
  if (!posted.ok()) return;  // the loop is overloaded: the lease expires
}

void Submitter::release_right(const ComputeRight& right) {
  if (!right || !loop_.check_usable().ok()) return;
  // If refused, the right expires.
  (void)loop_.post([this, right] { loop_.operations().grants().release_right(right); });
}

void Submitter::touch(NamespaceId ns, std::span<const ChunkKey> keys, KeyHint hint) {
  if (keys.empty() || !loop_.check_usable().ok()) return;
  const auto some = keys.first(std::min<size_t>(keys.size(), kKeysPerRequestMax));
  // If the loop is overloaded, the order of eviction stays as it was.
  (void)loop_.post([this, ns, hint, used = std::vector(some.begin(), some.end())] {
    const StatusOr<Info> its = tables_.namespaces.find(ns);
    if (its.ok()) loop_.routed().touch(ns, used, (*its)->tokens_per_chunk > 0, hint);
  });
}

void Submitter::add_hints(NamespaceId ns, std::span<const ChunkKey> keys, NodeId holder) {
  if (keys.empty() || !loop_.check_usable().ok()) return;
  const auto some = keys.first(std::min<size_t>(keys.size(), kKeysPerRequestMax));
  loop_.post_with_retry([this, ns, holder, held = std::vector(some.begin(), some.end())] {
    send_holder_hints(&loop_.operations(), tables_.nodes.list(), ns, held, holder);
  });
}

void Submitter::report_output(NamespaceId ns, const ChunkKey& last, uint32_t tokens) {
  if (!loop_.check_usable().ok()) return;
  // If the loop is overloaded, the hint is lost.
  (void)loop_.post([this, ns, last, tokens] { loop_.routed().report_output(ns, last, tokens); });
}

void Submitter::release_views(std::span<const ViewId> views) {
  if (!loop_.in_this_process()) return;
  // When a client closes, its nodes release all of its views. Then only the mapping is released
  // here.
  std::vector<std::shared_ptr<const Views::Held>> held;
  for (const ViewId view : views) {
    if (auto one = tables_.views.release(view)) held.push_back(std::move(one));
  }
  if (held.empty() || !loop_.check_usable().ok()) return;
  loop_.post_with_retry([this, held] { loop_.operations().grants().release_views(held); });
}

std::vector<bool> Submitter::on_this_host(const BlockBatch& batch) const {
  const NodeList nodes = tables_.nodes.list();
  const bool has_own = std::any_of(nodes.candidates.begin(), nodes.candidates.end(),
                                   [](const Candidate& node) { return node.local; });
  std::vector<bool> local(batch.keys.size(), has_own);
  if (!has_own || nodes.slots.size() == 1) return local;
  const std::vector<uint32_t> slots = tables_.places.sources(nodes, batch.keys, batch.place, true);
  for (size_t i = 0; i < slots.size(); ++i) {
    if (const auto node = nodes.index_of_slot(slots[i])) local[i] = nodes.candidates[*node].local;
  }
  return local;
}

std::vector<uint32_t> Submitter::sources_of(const BlockBatch& batch) const {
  if (tables_.nodes.only_slot()) return {};
  const NodeList nodes = tables_.nodes.list();
  if (nodes.slots.size() == 1) return {};
  return tables_.places.sources(nodes, batch.keys, batch.place, true);
}

bool Submitter::is_remote(NodeId node) const {
  if (node == kAnyNode || tables_.nodes.only_slot()) return false;
  const NodeList nodes = tables_.nodes.list();
  const std::optional<uint32_t> index = index_of(nodes.candidates, node);
  return index && nodes.slots.size() > 1 && !nodes.candidates[*index].local;
}

bool Submitter::home_reaches_device(const ChunkKey& key, NodeId home) const {
  if (home == kAnyNode)
    home = id_of_slot(tables_.nodes.list(), tables_.places.find({&key, 1})[0].home);
  return tables_.nodes.reaches_device(home);
}

bool Submitter::source_reaches_device(const ChunkKey& key, const PromptPlace& place) const {
  const NodeList nodes = tables_.nodes.list();
  return tables_.nodes.reaches_device(
      id_of_slot(nodes, tables_.places.sources(nodes, {&key, 1}, place, true)[0]));
}

uint32_t Submitter::holder_of(const ChunkKey& key) const {
  return tables_.nodes.only_slot().value_or(tables_.places.find({&key, 1})[0].holder);
}
}  // namespace terrace
