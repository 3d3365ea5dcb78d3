#include "client/pool/pool_transfers.h"

#include <algorithm>
#include <string>
#include <utility>

#include "client/named/named_batches.h"
#include "client/pool/gpu_direct.h"

namespace terrace {
namespace {
/// Of the scatters and of the gathers: room for about 300,000 pieces in flight.
constexpr uint64_t kTableBytes = 8 * kMiB;
}  // namespace

StatusOr<std::unique_ptr<PoolTransfers>> PoolTransfers::create(Submitter* submitter,
                                                               ClientTables* tables) {
  std::unique_ptr<PoolTransfers> self(new PoolTransfers(submitter, tables));
  const ClientConfig& config = tables->config;
  EngineDevice* const device = config.device.get();
  device->limit_processors(config.copy_processors);
  for (const std::string& text : device->fallbacks())
    tables->fallbacks.add(device->name() + ": " + text);
  TERRACE_ASSIGN_OR_RETURN(self->gate_, CopyQueue::create(device, 4 * kKiB));
  TERRACE_ASSIGN_OR_RETURN(self->scatters_, CopyQueue::create(device, kTableBytes));
  TERRACE_ASSIGN_OR_RETURN(self->gathers_, CopyQueue::create(device, kTableBytes));
  TERRACE_ASSIGN_OR_RETURN(self->load_ring_,
                           SlotRing::create(submitter, device, config.load_ring_bytes, false));
  const bool uses_shm = config.data_path != DataPath::tcp;
  TERRACE_ASSIGN_OR_RETURN(self->save_ring_,
                           SlotRing::create(submitter, device, config.save_ring_bytes, uses_shm));
  // The stream of the scatters never waits for the engine's work.
  self->checksums_ = std::make_unique<DeviceChecksums>(submitter, &self->thread_,
                                                       self->scatters_.get(), &tables->counters);
  mirror_rings({submitter, tables, self->scatters_.get(), self->checksums_.get()},
               self->load_ring_.get(), self->save_ring_.get());
  self->loader_ = std::make_unique<BlockLoader>(BlockLoader::Parts{
      submitter, &self->operations_, &tables->views, &tables->measurements, &tables->counters,
      device, &self->thread_, self->load_ring_.get(), self->scatters_.get(), self->gate_.get()});
  self->saver_ = std::make_unique<BlockSaver>(BlockSaver::Parts{
      submitter, &self->operations_, &tables->measurements, &tables->counters, &self->thread_,
      &self->encoder_, self->save_ring_.get(), self->gathers_.get()});
  return self;
}

StatusOr<BlockOptions> PoolTransfers::checked(size_t batches, BlockOptions options) const {
  if (batches == 0) return error(StatusCode::kInvalidArgument, "no batch of blocks");
  if (options.deadline.count() == 0) options.deadline = tables_.config.default_deadline;
  return options;
}

StatusOr<OpId> PoolTransfers::load(std::span<const BlockBatch> batches,
                                   const BlockOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const BlockOptions complete, checked(batches.size(), options));
  return loader_->submit({batches, complete});
}

StatusOr<OpId> PoolTransfers::save(std::span<const BlockBatch> batches,
                                   const BlockOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const BlockOptions complete, checked(batches.size(), options));
  return saver_->submit({batches, complete});
}

StatusOr<OpId> PoolTransfers::start_named(RunBatches::Use use, std::vector<NamedBlocks> batches,
                                          const BlockOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(BlockOptions complete, checked(batches.size(), options));
  TERRACE_RETURN_IF_ERROR(NamedBatches::check(batches));
  if (options.after.event != nullptr) {
    return error(StatusCode::kInvalidArgument, "named blocks wait for a stream, not for an event");
  }
  TERRACE_RETURN_IF_ERROR(submitter_.check_submit({.deadline = complete.deadline}));
  // The engine goes on meanwhile, and the copies must not wait for its later work.
  EngineDevice* const device = tables_.config.device.get();
  DeviceEvent event = nullptr;
  TERRACE_RETURN_IF_ERROR(status_of(device->record(options.after.stream, &event)));
  complete.after.event = event;
  StatusOr<OpId> op = operations_.begin(complete);
  if (!op.ok()) {
    device->destroy_event(event);
    return op;
  }
  thread_.post([this, use, named = std::move(batches), complete, device, id = *op] {
    Completion refused;
    refused.status = plan_named(use, named, complete, id);
    device->destroy_event(complete.after.event);
    if (refused.status.ok()) return;
    refused.op = id;
    refused.user_tag = complete.user_tag;
    for (const NamedBlocks& each : named) {
      refused.key_codes.insert(refused.key_codes.end(), each.block_ids.size(),
                               refused.status.code());
    }
    if (use == RunBatches::Use::save) operations_.completions().set_layers(id, 1);  // gathered
    operations_.publish(std::move(refused));
  });
  return op;
}

Status PoolTransfers::plan_named(RunBatches::Use use, std::span<const NamedBlocks> named,
                                 const BlockOptions& options, OpId op) {
  NamedBatches derived;
  for (const NamedBlocks& each : named)
    TERRACE_RETURN_IF_ERROR(derived.add(tables_.namespaces, tables_.config.tenant, each));
  const BlockTransfer transfer{derived.batches(), options, derived.further_shards(), op};
  return (use == RunBatches::Use::load ? loader_->submit(transfer) : saver_->submit(transfer))
      .status();
}

void PoolTransfers::cancel(OpId op) {
  // The second post comes behind those by which plan_named() registers the operation.
  thread_.post([this, op] {
    thread_.post([this, op] {
      loader_->cancel(op);
      saver_->cancel(op);
    });
  });
}

Status PoolTransfers::copy(const BlockBatch& from, std::span<const uint32_t> to,
                           const DeviceOrder& after) {
  TERRACE_ASSIGN_OR_RETURN(const auto ns, tables_.namespaces.find(from.ns));
  TERRACE_RETURN_IF_ERROR(BlockMap::check_ids(from.pool, from.block_ids, 1));
  TERRACE_RETURN_IF_ERROR(BlockMap::check_ids(from.pool, to, 1));
  TERRACE_ASSIGN_OR_RETURN(const BlockMap source,
                           BlockMap::create(*ns, from.pool, from.block_ids, 1));
  TERRACE_ASSIGN_OR_RETURN(const BlockMap target, BlockMap::create(*ns, from.pool, to, 1));
  const uint64_t bytes = source.object_bytes();
  const std::span<std::byte> slot =
      save_ring_->take(ns->codec ? std::max(bytes, ns->codec->parts_bytes_max()) : bytes);
  if (slot.empty()) {
    return error(StatusCode::kResourceExhausted,
                 "the save ring has no room for a chunk of " + std::to_string(bytes) + " bytes");
  }
  std::vector<CopyPiece> gather, scatter;
  source.add_pieces(0, 0, slot.first(bytes), PagedDirection::gather, &gather);
  target.add_pieces(0, 0, slot.first(bytes), PagedDirection::scatter, &scatter);
  Status status = CopyQueue::wait_until_ended(
      [&](const auto& ended) { gathers_->start(gather, after, ended); });
  if (status.ok()) {
    status = ns->codec ? encode_and_decode(*ns->codec, slot, target)
                       : CopyQueue::wait_until_ended(
                             [&](const auto& ended) { scatters_->start(scatter, after, ended); });
  }
  save_ring_->give_back(slot);
  thread_.post([this] { saver_->resume(); });
  return status;
}

/// `slot` begins with a chunk.
Status PoolTransfers::encode_and_decode(const ChunkCodec& codec, std::span<std::byte> slot,
                                        const BlockMap& target) {
  const std::span<const std::byte> gathered = slot.first(codec.chunk_bytes());
  const uint64_t cold_bytes = codec.encode(std::vector(gathered.begin(), gathered.end()), {}, slot);
  std::vector<DecodeJob> jobs;
  TERRACE_CHECK(codec.add_jobs(
      slot.first(codec.hot_bytes()), slot.subspan(codec.hot_bytes(), cold_bytes),
      [&target](uint64_t offset) { return target.address(0, offset); }, &jobs));
  // The first run may have to load the kernel, or to map the pages.
  Nanos fastest = Nanos::max();
  for (int run = 0; run < 3; ++run) {
    const Nanos began = SystemClock().now();
    TERRACE_RETURN_IF_ERROR(
        CopyQueue::wait_until_ended([&](const auto& ended) { scatters_->decode(&jobs, ended); }));
    fastest = std::min(fastest, SystemClock().now() - began);
  }
  tables_.measurements.add_decode(true, codec.chunk_bytes(), fastest);
  if (std::none_of(jobs.begin(), jobs.end(), [](const DecodeJob& job) { return job.damaged != 0; }))
    return ok_status();
  return error(StatusCode::kInternal,
               "device: it refuses a chunk that the client has just encoded");
}
}  // namespace terrace
