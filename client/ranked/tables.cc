// The tables of client/ranked.h. To the nodes a table is a prompt: its index, then its parts. So it
// stays on one node, and its end leaves a tier first.
#include <algorithm>
#include <utility>

#include "client/ranked.h"
#include "client/ranked/blocking_call.h"
#include "client/ranked/rank_layout.h"

namespace terrace {
namespace {
constexpr uint64_t kStagingBytes = 2 * uint64_t{kRowBytesMax};
constexpr size_t kExtentsPerFetch = 32'768;
constexpr size_t kFetchesAtOnce = 16;

/// Looks up a table's index. If a node has it, the call's later operations go there.
StatusOr<KeyInfo> find_index(Client* client, NamespaceId ns, const ChunkKey& key,
                             BlockingCall* call) {
  auto options = call->options<LookupOptions>();
  options.uncounted = true;
  call->started(client->lookup(ns, {&key, 1}, options));
  const Completion found = call->wait();
  if (!found.status.ok() && found.status.code() != StatusCode::kNotFound) return found.status;
  if (found.keys.at(0).code == StatusCode::kOk) call->place = found.place;
  return found.keys[0];
}

std::vector<ChunkKey> part_keys(const RankLayout& layout, const ChunkKey& table) {
  std::vector<ChunkKey> keys(layout.parts());
  for (uint32_t part = 0; part < keys.size(); ++part) keys[part] = layout.part_key(table, part);
  return keys;
}

/// Erases the parts of a stored table whose order is not `next`. Only its index names them.
Status erase_replaced_parts(const ChunkKey& table, uint64_t index_bytes, const RankLayout& next,
                            BlockingCall* call) {
  TERRACE_ASSIGN_OR_RETURN(std::string index, call->fetch(table, index_bytes));
  if (index == next.index()) return ok_status();
  TERRACE_ASSIGN_OR_RETURN(const auto stored, RankLayout::parse(std::move(index)));
  return call->for_keys(&Client::erase, part_keys(*stored, table));
}

Status put_parts(const RankLayout& layout, const ChunkKey& table, std::span<const std::byte> rows,
                 BlockingCall* call, std::span<std::byte> staging) {
  TERRACE_ASSIGN_OR_RETURN(const RegionId region, call->use(staging));
  ChunkKey parent = table;
  for (uint32_t part = 0; part < layout.parts();) {
    std::vector<PutItem> items;
    std::vector<Fragment> fragments;
    for (uint64_t at = 0; part < layout.parts() && at + layout.part_bytes(part) <= staging.size();
         at += layout.part_bytes(part++)) {
      layout.gather(part, rows, &staging[at]);
      fragments.push_back({0, region, at, layout.part_bytes(part)});
      PutItem& item = items.emplace_back();
      item.key = layout.part_key(table, part);
      item.importance = layout.importance(part);
      item.parent = std::exchange(parent, item.key);
    }
    TERRACE_RETURN_IF_ERROR(call->put(items, fragments));
  }
  return ok_status();
}
}  // namespace

struct RankedTable::State {
  Client* client;
  NamespaceId ns;
  PromptPlace place;
  std::unique_ptr<RankLayout> layout;
  std::vector<ChunkKey> keys;  // of the index, then of the parts
  TierBytes index_bytes;

  StatusOr<TierBytes> fetch(std::span<const RowRun> extents, uint64_t count,
                            std::span<std::byte> rows, const RankedOptions& options) const;
};

StatusOr<TierBytes> RankedTable::State::fetch(std::span<const RowRun> extents, uint64_t count,
                                              std::span<std::byte> rows,
                                              const RankedOptions& options) const {
  TERRACE_RETURN_IF_ERROR(
      check_size("bytes for the rows", rows.size(), count * layout->shape().row_bytes));
  if (extents.empty()) return TierBytes{};
  BlockingCall call(client, ns, options);
  call.place = place;
  TERRACE_ASSIGN_OR_RETURN(const RegionId region, call.use(rows));
  std::vector<Fragment> fragments(std::min(extents.size(), kExtentsPerFetch));
  for (size_t fetches = 1; !extents.empty(); ++fetches) {
    std::vector<FetchItem> items;
    size_t taken = 0;
    for (; taken < std::min(extents.size(), fragments.size()); ++taken) {
      const RowRun& extent = extents[taken];
      if (taken == 0 || extent.part != extents[taken - 1].part) {
        if (items.size() == kKeysPerRequestMax) break;
        items.push_back({keys[extent.part + 1], {&fragments[taken], 0}});
      }
      fragments[taken] = {extent.part_offset, region, extent.offset, extent.bytes};
      items.back().fragments = {items.back().fragments.data(), &fragments[taken] + 1};
    }
    extents = extents.subspan(taken);
    call.started(client->fetch(ns, items, call.options<FetchOptions>()));
    if (extents.empty() || fetches % kFetchesAtOnce == 0) {
      TERRACE_RETURN_IF_ERROR(call.wait().status);
    }
  }
  return call.tier_bytes();
}

const TableShape& RankedTable::shape() const {
  return state_->layout->shape();
}

const TierBytes& RankedTable::index_bytes() const {
  return state_->index_bytes;
}

std::vector<uint32_t> RankedTable::budget(double share) const {
  return state_->layout->budget(share);
}

StatusOr<TierBytes> RankedTable::fetch(std::span<const uint32_t> budget, std::span<std::byte> rows,
                                       std::span<uint32_t> tokens,
                                       const RankedOptions& options) const {
  TERRACE_ASSIGN_OR_RETURN(const auto extents, state_->layout->locate(budget, tokens));
  return state_->fetch(extents, tokens.size(), rows, options);
}

StatusOr<TierBytes> RankedTable::fetch_rows(std::span<const RowId> ids, std::span<std::byte> rows,
                                            const RankedOptions& options) const {
  TERRACE_ASSIGN_OR_RETURN(const auto extents, state_->layout->locate(ids));
  return state_->fetch(extents, ids.size(), rows, options);
}

Status RankedTable::prefetch(const RankedOptions& options) const {
  BlockingCall call(state_->client, state_->ns, options);
  call.place = state_->place;
  return call.for_keys(&Client::prefetch, state_->keys);
}

Status RankedTable::erase(const RankedOptions& options) const {
  Status status =
      BlockingCall(state_->client, state_->ns, options).for_keys(&Client::erase, state_->keys);
  return status.code() == StatusCode::kNotFound ? ok_status() : status;
}

StatusOr<RankedStore> RankedStore::open(Client* client, const std::string& name,
                                        Fingerprint model) {
  model.geometry = {};
  TERRACE_ASSIGN_OR_RETURN(const NamespaceId profiles,
                           client->open_namespace(name + "-profiles", model));
  model.geometry.tokens_per_chunk = 1;  // makes its objects prompts
  TERRACE_ASSIGN_OR_RETURN(const NamespaceId tables, client->open_namespace(name, model));
  return RankedStore(client, tables, profiles);
}

Status RankedStore::put(std::string_view name, const TableContents& contents,
                        const RankedOptions& options) const {
  TERRACE_ASSIGN_OR_RETURN(const ChunkKey key, client_->raw_key(tables_, name));
  TERRACE_RETURN_IF_ERROR(
      check_size("bytes of the rows", contents.rows.size(), contents.shape.bytes()));
  TERRACE_ASSIGN_OR_RETURN(const auto layout, RankLayout::make(contents));
  std::vector<std::byte> staging(std::min(kStagingBytes, contents.shape.bytes()));
  BlockingCall call(client_, tables_, options);
  TERRACE_ASSIGN_OR_RETURN(const KeyInfo old, find_index(client_, tables_, key, &call));
  if (old.code == StatusCode::kOk) {
    // A node that misses an erase costs a miss or space at most, so the put goes on.
    (void)erase_replaced_parts(key, old.bytes, *layout, &call);
    (void)call.for_keys(&Client::erase, {&key, 1});
  }
  if (old.code != StatusCode::kOk && !options.beside.empty()) {
    TERRACE_ASSIGN_OR_RETURN(const ChunkKey other, client_->raw_key(tables_, options.beside));
    TERRACE_RETURN_IF_ERROR(find_index(client_, tables_, other, &call).status());
  }
  call.place.home = call.place.holders[0];  // without a holder, the put chooses as for any prompt
  if (call.place.home != kAnyNode) client_->add_hints(tables_, {&key, 1}, call.place.home);
  TERRACE_RETURN_IF_ERROR(call.put({.key = key, .raw_key = name}, layout->index()));
  return put_parts(*layout, key, contents.rows, &call, staging);
}

StatusOr<RankedTable> RankedStore::find(std::string_view name, const RankedOptions& options) const {
  TERRACE_ASSIGN_OR_RETURN(const ChunkKey key, client_->raw_key(tables_, name));
  BlockingCall call(client_, tables_, options);
  TERRACE_ASSIGN_OR_RETURN(const KeyInfo info, find_index(client_, tables_, key, &call));
  if (info.code != StatusCode::kOk) return error(info.code, "no node has the table's index");
  TERRACE_ASSIGN_OR_RETURN(std::string index, call.fetch(key, info.bytes));
  TERRACE_ASSIGN_OR_RETURN(auto layout, RankLayout::parse(std::move(index)));
  std::vector<ChunkKey> keys = part_keys(*layout, key);
  keys.insert(keys.begin(), key);
  return RankedTable(std::make_shared<RankedTable::State>(RankedTable::State{
      client_, tables_, call.place, std::move(layout), std::move(keys), call.tier_bytes()}));
}
}  // namespace terrace
