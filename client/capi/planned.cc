// The calls of terrace_planned.h.
#include <algorithm>
#include <deque>
#include <vector>

#include "client/capi/handle.h"
#include "client/capi/terrace_planned.h"
#include "client/planned_blocks.h"

struct terrace_planned_load {
  std::unique_ptr<terrace::PlannedBlockLoad> load;
};

namespace terrace::capi {
namespace {

/// Objects of a request, and the memory that their batch points to.
struct PlannedObjects {
  Status read_all(uint32_t ns, const terrace_objects* given, const terrace_key_info* infos) {
    TERRACE_ASSIGN_OR_RETURN(const terrace_objects from, read(given));
    if (from.segments != nullptr) pool = pool_of(from);
    if (infos != nullptr) found = infos_of(infos, from.count);
    batch.ns = NamespaceId{ns};
    batch.pool = pool;
    batch.place = place_of(from);
    batch.runs = runs_of(from);
    if (from.keys != nullptr) batch.keys = keys_of(from.keys, from.count);
    if (from.blocks != nullptr)
      batch.block_ids = {from.blocks, from.count * from.blocks_per_object};
    return read_coding(from, &batch);
  }
  std::vector<DeviceSegment> pool;
  std::vector<KeyInfo> found;
  BlockBatch batch;
};

class PlannedCall {
 public:
  /// The result points into this object.
  StatusOr<PlannedBlocksRequest> read_all(const terrace_planned_request* given) {
    TERRACE_ASSIGN_OR_RETURN(const terrace_planned_request from, read(given));
    TERRACE_RETURN_IF_ERROR(kv_.read_all(from.ns, from.objects, from.infos));
    TERRACE_RETURN_IF_ERROR(inputs_.read_all(from.input_ns, from.inputs, from.input_infos));
    for (const terrace_batch& group : std::span(from.other_groups, from.other_group_count)) {
      TERRACE_RETURN_IF_ERROR(others_.emplace_back().read_all(group.ns, group.objects, nullptr));
      other_batches_.push_back(others_.back().batch);
    }
    return PlannedBlocksRequest{.blocks = kv_.batch,
                                .found = kv_.found,
                                .ready = from.ready,
                                .prompt_tokens = from.prompt_tokens,
                                .step_chunks = std::max(from.step_chunks, 1u),
                                .inputs = inputs_.batch,
                                .inputs_found = inputs_.found,
                                .input_tokens_per_s = from.input_tokens_per_s,
                                .after = {from.stream},
                                .deadline = std::chrono::milliseconds(from.deadline_ms),
                                .other_groups = other_batches_,
                                .other_bytes = from.other_bytes};
  }

 private:
  PlannedObjects kv_;
  PlannedObjects inputs_;
  std::deque<PlannedObjects> others_;
  std::vector<BlockBatch> other_batches_;
};
}  // namespace
}  // namespace terrace::capi

namespace capi = terrace::capi;

int32_t terrace_planned_estimate(terrace_client* client, const terrace_planned_request* request,
                                 terrace_plan* plan) {
  capi::PlannedCall call;
  const auto read = call.read_all(request);
  if (!read.ok()) return capi::report(read.status());
  const auto expected = terrace::PlannedBlockLoad::plan(client->client.get(), *read);
  if (!expected.ok()) return capi::report(expected.status());
  capi::write(terrace_plan{0, expected->end, static_cast<uint64_t>(expected->time.count()),
                           static_cast<uint64_t>(expected->compute_all.count()), 0},
              plan);
  return capi::report(terrace::ok_status());
}

int32_t terrace_planned_start(terrace_client* client, const terrace_planned_request* request,
                              terrace_planned_load** load) {
  capi::PlannedCall call;
  const auto read = call.read_all(request);
  if (!read.ok()) return capi::report(read.status());
  auto started = terrace::PlannedBlockLoad::start(client->client.get(), *read);
  if (!started.ok()) return capi::report(started.status());
  *load = new terrace_planned_load{*std::move(started)};
  return capi::report(terrace::ok_status());
}

void terrace_planned_poll(terrace_planned_load* load, terrace_step* step) {
  const terrace::BlockStep next = load->load->poll();
  *step = {static_cast<int32_t>(next.kind), next.first, next.end};
}

int32_t terrace_planned_finish(terrace_planned_load* load, terrace_planned_report* report) {
  const std::unique_ptr<terrace_planned_load> owned(load);
  const terrace::PlannedLoadReport done = load->load->finish();
  if (report != nullptr) {
    capi::write(terrace_planned_report{0, done.loaded, done.from_inputs, done.given_up, done.bytes,
                                       static_cast<uint64_t>(done.elapsed.count()),
                                       load->load->inputs_pay() ? 1u : 0u},
                report);
  }
  return capi::report(done.status);
}
