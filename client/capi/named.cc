// The calls of terrace_named.h: they copy C structures into the SDK's values.
#include <algorithm>
#include <utility>
#include <vector>

#include "client/capi/handle.h"
#include "client/capi/terrace_named.h"

namespace terrace::capi {
namespace {

std::string bytes_of(const void* from, size_t count) {
  return count == 0 ? std::string() : std::string(static_cast<const char*>(from), count);
}

StatusOr<Names> read_names(const terrace_names& from) {
  if (from.bytes == nullptr || from.lengths == nullptr || from.shards == nullptr) {
    return error(StatusCode::kInvalidArgument, "names without bytes, lengths or shards");
  }
  Names names;
  const char* next = static_cast<const char*>(from.bytes);
  for (const uint32_t length : std::span(from.lengths, from.count)) {
    names.add({next, length});
    next += length;
  }
  return names;
}

std::vector<NamedShard> read_shards(const terrace_names& from, size_t blocks) {
  std::vector<NamedShard> shards;
  for (const terrace_shard& each : std::span(from.shards, from.shard_count)) {
    NamedShard& shard = shards.emplace_back();
    shard.ns = NamespaceId{each.ns};
    shard.suffix =
        bytes_of(from.suffix, from.suffix_bytes) + bytes_of(each.suffix, each.suffix_bytes);
    shard.pool = pool_of({each.segments, each.segment_count});
    if (each.scores == nullptr) continue;
    shard.score_heads = std::max(each.score_heads, 1u);
    shard.score_tokens = std::max(each.score_tokens, 1u);
    shard.scores.assign(each.scores, each.scores + blocks * shard.score_heads * shard.score_tokens);
  }
  return shards;
}

StatusOr<NamedBlocks> read_named_blocks(const terrace_named_blocks* given) {
  TERRACE_ASSIGN_OR_RETURN(const terrace_named_blocks from, read(given));
  if (from.run_blocks == nullptr || from.blocks == nullptr) {
    return error(StatusCode::kInvalidArgument, "a batch without run_blocks or without blocks");
  }
  NamedBlocks to;
  TERRACE_ASSIGN_OR_RETURN(to.names, read_names(from.names));
  to.shards = read_shards(from.names, from.block_count);
  to.run_blocks.assign(from.run_blocks, from.run_blocks + from.names.count);
  to.skipped = from.skipped;
  to.block_ids.assign(from.blocks, from.blocks + from.block_count);
  if (from.parent != nullptr) to.parent = bytes_of(from.parent, from.parent_bytes);
  TERRACE_ASSIGN_OR_RETURN(to.retention, retention_of(from.retention));
  to.place = std::bit_cast<PromptPlace>(from.place);
  TERRACE_ASSIGN_OR_RETURN(to.form, form_of(from.form));
  to.exact_first = from.exact_first;
  to.exact_last = from.exact_last;
  if (from.claim_stamp != nullptr) to.claim_stamp = *from.claim_stamp;
  return to;
}

StatusOr<OpId> transfer_named(Client* client, decltype(&Client::load_named) call,
                              std::span<const terrace_named_blocks* const> given,
                              const terrace_block_options* given_options) {
  TERRACE_ASSIGN_OR_RETURN(const BlockOptions options, block_options_of(given_options));
  std::vector<NamedBlocks> batches;
  for (const terrace_named_blocks* each : given) {
    TERRACE_ASSIGN_OR_RETURN(batches.emplace_back(), read_named_blocks(each));
  }
  return (client->*call)(std::move(batches), options);
}

StatusOr<OpId> lookup_named(Client* client, std::span<const terrace_named_part* const> given,
                            const PromptOptions& options) {
  std::vector<NamedPart> parts;
  for (const terrace_named_part* each : given) {
    TERRACE_ASSIGN_OR_RETURN(const terrace_named_part from, read(each));
    TERRACE_ASSIGN_OR_RETURN(Names names, read_names(from.names));
    parts.push_back({read_shards(from.names, 0), std::move(names), from.trailing, from.first,
                     from.claimed, from.checkpoint_blocks});
  }
  return client->lookup_named(std::move(parts), options);
}
}  // namespace
}  // namespace terrace::capi

namespace capi = terrace::capi;

// NOLINTNEXTLINE(readability-function-size): the parameters are those of the C interface
int32_t terrace_lookup_named(terrace_client* client, const terrace_prompt* prompt,
                             const terrace_named_part* const* parts, size_t count,
                             const terrace_place* place, const terrace_options* options,
                             uint64_t* op) {
  auto to = capi::prompt_options_of(prompt, options);
  if (!to.ok()) return capi::report(to.status());
  if (place != nullptr) to->place = std::bit_cast<terrace::PromptPlace>(*place);
  return capi::report_op(capi::lookup_named(client->client.get(), {parts, count}, *to), op);
}

int32_t terrace_load_named(terrace_client* client, const terrace_named_blocks* const* batches,
                           size_t count, const terrace_block_options* options, uint64_t* op) {
  return capi::report_op(capi::transfer_named(client->client.get(), &terrace::Client::load_named,
                                              {batches, count}, options),
                         op);
}

int32_t terrace_save_named(terrace_client* client, const terrace_named_blocks* const* batches,
                           size_t count, const terrace_block_options* options, uint64_t* op) {
  return capi::report_op(capi::transfer_named(client->client.get(), &terrace::Client::save_named,
                                              {batches, count}, options),
                         op);
}
