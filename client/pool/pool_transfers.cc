#include "client/pool/pool_transfers.h"

#include <future>
#include <string>
#include <utility>

namespace terrace {
namespace {

Status copy_and_wait(CopyQueue* queue, std::span<const CopyPiece> pieces,
                     const DeviceOrder& after) {
  const auto ended = std::make_shared<std::promise<Status>>();
  std::future<Status> result = ended->get_future();
  queue->start(pieces, after, [ended](const Status& status) { ended->set_value(status); });
  return result.get();
}
}  // namespace

StatusOr<std::unique_ptr<PoolTransfers>> PoolTransfers::create(Client* client, PoolContext* context,
                                                               const ClientConfig& config) {
  std::unique_ptr<PoolTransfers> self(new PoolTransfers(context, config));
  EngineDevice* const device = config.device.get();
  for (std::unique_ptr<CopyQueue>* queue : {&self->gate_, &self->scatters_, &self->gathers_}) {
    TERRACE_ASSIGN_OR_RETURN(*queue, CopyQueue::create(device));
  }
  TERRACE_ASSIGN_OR_RETURN(self->load_ring_,
                           SlotRing::create(client, device, config.load_ring_bytes));
  TERRACE_ASSIGN_OR_RETURN(self->save_ring_,
                           SlotRing::create(client, device, config.save_ring_bytes));
  self->loader_ = std::make_unique<BlockLoader>(
      BlockLoader::Parts{client, context, device, &self->thread_, self->load_ring_.get(),
                         self->scatters_.get(), self->gate_.get()});
  self->saver_ = std::make_unique<BlockSaver>(BlockSaver::Parts{
      client, context, &self->thread_, self->save_ring_.get(), self->gathers_.get()});
  return self;
}

StatusOr<BlockOptions> PoolTransfers::checked(std::span<const BlockBatch> batches,
                                              BlockOptions options) const {
  if (batches.empty()) return error(StatusCode::kInvalidArgument, "no batch of blocks");
  if (options.deadline.count() == 0) options.deadline = default_deadline_;
  return options;
}

StatusOr<OpId> PoolTransfers::load(std::span<const BlockBatch> batches,
                                   const BlockOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const BlockOptions complete, checked(batches, options));
  return loader_->submit(batches, complete);
}

StatusOr<OpId> PoolTransfers::save(std::span<const BlockBatch> batches,
                                   const BlockOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const BlockOptions complete, checked(batches, options));
  return saver_->submit(batches, complete);
}

void PoolTransfers::cancel(OpId op) {
  thread_.post([this, op] {
    loader_->cancel(op);
    saver_->cancel(op);
  });
}

Status PoolTransfers::copy(const BlockBatch& from, std::span<const uint32_t> to,
                           const DeviceOrder& after) {
  TERRACE_ASSIGN_OR_RETURN(const auto shape, context_->shape(from.ns));
  TERRACE_ASSIGN_OR_RETURN(const BlockMap source,
                           BlockMap::create(*shape, from.pool, from.block_ids, 1));
  TERRACE_ASSIGN_OR_RETURN(const BlockMap target, BlockMap::create(*shape, from.pool, to, 1));
  const std::span<std::byte> slot = save_ring_->take(shape->bytes());
  if (slot.empty()) {
    return error(StatusCode::kResourceExhausted, "the save ring has no room for a chunk of " +
                                                     std::to_string(shape->bytes()) + " bytes");
  }
  std::vector<CopyPiece> gather, scatter;
  source.add_pieces(0, 0, slot, PagedDirection::gather, &gather);
  target.add_pieces(0, 0, slot, PagedDirection::scatter, &scatter);
  Status status = copy_and_wait(gathers_.get(), gather, after);
  if (status.ok()) status = copy_and_wait(scatters_.get(), scatter, after);
  save_ring_->give_back(slot);
  return status;
}
}  // namespace terrace
