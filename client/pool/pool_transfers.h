// Moves blocks between the engine's pool and the nodes, for host and device memory alike. Owns the
// rings, the streams and the threads that this takes. Thread-safe.
#pragma once
#include <memory>

#include "client/pool/block_loader.h"
#include "client/pool/block_saver.h"
#include "client/pool/device_checksums.h"

namespace terrace {

class PoolTransfers {
 public:
  /// The config has a device. Both arguments outlive the object. Errors: of SlotRing::create().
  static StatusOr<std::unique_ptr<PoolTransfers>> create(Submitter* submitter,
                                                         ClientTables* tables);
  /// Refuses new operations, cancels the others, and waits for them. Call it before the destructor.
  void close() {
    operations_.close([this](OpId op) { cancel(op); });
  }

  // As in Client.
  StatusOr<OpId> load(std::span<const BlockBatch> batches, const BlockOptions& options);
  StatusOr<OpId> save(std::span<const BlockBatch> batches, const BlockOptions& options);
  StatusOr<OpId> start_named(RunBatches::Use use, std::vector<NamedBlocks> batches,
                             const BlockOptions& options);
  Status copy(const BlockBatch& from, std::span<const uint32_t> to, const DeviceOrder& after);
  void cancel(OpId op);

 private:
  PoolTransfers(Submitter* submitter, ClientTables* tables)
      : submitter_(*submitter), tables_(*tables), operations_(&tables->completions) {}
  StatusOr<BlockOptions> checked(size_t batches, BlockOptions options) const;
  Status plan_named(RunBatches::Use use, std::span<const NamedBlocks> named,
                    const BlockOptions& options, OpId op);
  Status encode_and_decode(const ChunkCodec& codec, std::span<std::byte> slot,
                           const BlockMap& target);

  const Submitter& submitter_;
  ClientTables& tables_;
  BlockOperations operations_;
  std::unique_ptr<SlotRing> load_ring_, save_ring_;
  std::unique_ptr<DeviceChecksums> checksums_;
  std::unique_ptr<BlockLoader> loader_;
  std::unique_ptr<BlockSaver> saver_;
  // The queues end first and the threads next, because each posts to what is declared before it.
  PoolThread thread_;
  PoolThread encoder_;
  std::unique_ptr<CopyQueue> gate_, scatters_, gathers_;
};
}  // namespace terrace
