// The calls of terrace_blocks.h: they translate C structures into the SDK's batches.
#include <deque>
#include <string_view>
#include <vector>

#include "client/capi/handle.h"
#include "client/capi/terrace_blocks.h"

namespace terrace::capi {

std::vector<DeviceSegment> pool_of(std::span<const terrace_segment> segments) {
  std::vector<DeviceSegment> pool;
  for (const terrace_segment& each : segments) {
    pool.push_back({static_cast<std::byte*>(each.address), each.block_stride, each.block_bytes,
                    each.block_count, each.layer,
                    each.v_plane != 0 ? SectionKind::v_plane : SectionKind::k_plane});
  }
  return pool;
}

StatusOr<BlockOptions> block_options_of(const terrace_block_options* given) {
  TERRACE_ASSIGN_OR_RETURN(const terrace_block_options from, read(given));
  BlockOptions to;
  TERRACE_ASSIGN_OR_RETURN(to.durability, durability_of(from.durability));
  to.deadline = std::chrono::milliseconds(from.deadline_ms);
  to.user_tag = from.user_tag;
  to.after = {from.stream, from.event};
  to.by_layer = from.by_layer != 0;
  to.in_parts = from.in_parts != 0;
  if (from.behind != 0) to.behind = OpId{from.behind};
  to.bytes_per_s_min = from.bytes_per_s_min;
  return to;
}

namespace {

/// The arguments of one call, and the memory that they point to.
class BlockCall {
 public:
  Status read_all(std::span<const terrace_batch> batches, const terrace_block_options* given) {
    TERRACE_ASSIGN_OR_RETURN(options_, block_options_of(given));
    for (const terrace_batch& batch : batches) TERRACE_RETURN_IF_ERROR(add(batch));
    return ok_status();
  }
  std::span<const BlockBatch> batches() const { return batches_; }
  const BlockOptions& options() const { return options_; }

 private:
  Status add(const terrace_batch& given) {
    TERRACE_ASSIGN_OR_RETURN(const terrace_objects from, read(given.objects));
    if (from.segments == nullptr || from.blocks == nullptr) {
      return error(StatusCode::kInvalidArgument, "a batch without segments or without blocks");
    }
    BlockBatch& batch = batches_.emplace_back();
    batch.ns = NamespaceId{given.ns};
    batch.pool = pools_.emplace_back(pool_of(from));
    batch.place = place_of(from);
    batch.runs = runs_of(from);
    if (from.parent != nullptr) batch.parent = keys_of(from.parent, 1)[0];
    if (from.keys != nullptr) batch.keys = keys_of(from.keys, from.count);
    batch.block_ids = {from.blocks, from.count * from.blocks_per_object};
    batch.raw_keys = names_.emplace_back(names_of(from));
    if (from.recompute_us != nullptr) batch.recompute_us = {from.recompute_us, from.count};
    TERRACE_ASSIGN_OR_RETURN(batch.retention, retention_of(from.retention));
    return read_coding(from, &batch);
  }

  std::deque<std::vector<DeviceSegment>> pools_;
  std::deque<std::vector<std::string_view>> names_;
  std::vector<BlockBatch> batches_;
  BlockOptions options_;
};
}  // namespace
}  // namespace terrace::capi

namespace capi = terrace::capi;

int32_t terrace_open_runs(terrace_client* client, uint32_t ns, uint32_t chunks, uint32_t* runs) {
  const auto opened = client->client->open_runs(terrace::NamespaceId{ns}, chunks);
  if (opened.ok()) *runs = static_cast<uint32_t>(*opened);
  return capi::report(opened.status());
}

int32_t terrace_load_blocks(terrace_client* client, const terrace_batch* batches, size_t count,
                            const terrace_block_options* options, uint64_t* op) {
  capi::BlockCall call;
  const terrace::Status status = call.read_all({batches, count}, options);
  if (!status.ok()) return capi::report(status);
  return capi::report_op(client->client->load_blocks(call.batches(), call.options()), op);
}

int32_t terrace_save_blocks(terrace_client* client, const terrace_batch* batches, size_t count,
                            const terrace_block_options* options, uint64_t* op) {
  capi::BlockCall call;
  const terrace::Status status = call.read_all({batches, count}, options);
  if (!status.ok()) return capi::report(status);
  return capi::report_op(client->client->save_blocks(call.batches(), call.options()), op);
}

int32_t terrace_blocks_gathered(terrace_client* client, uint64_t op) {
  return client->client->blocks_gathered(terrace::OpId{op}) ? 1 : 0;
}

int32_t terrace_copy_blocks(terrace_client* client, const terrace_batch* from, const uint32_t* to,
                            const terrace_block_options* options) {
  capi::BlockCall call;
  const terrace::Status status = call.read_all({from, 1}, options);
  if (!status.ok()) return capi::report(status);
  const terrace::BlockBatch& batch = call.batches()[0];
  return capi::report(
      client->client->copy_blocks(batch, {to, batch.block_ids.size()}, call.options().after));
}

const char* terrace_device_name(terrace_client* client) {
  return client->device_name.c_str();
}
