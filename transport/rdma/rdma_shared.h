// State that all peers of one RDMA transport share, and the interface through which the transfers
// and grants of a peer use its paths. Internal.
#pragma once
#include <array>
#include <memory>
#include <unordered_map>
#include <vector>

#include "transport/frames/region_table.h"
#include "transport/rdma/rdma_memory.h"
#include "transport/rdma/rdma_queue_pair.h"
#include "transport/rdma/rdma_router.h"
#include "transport/transport.h"

namespace terrace {

class RdmaPeer;

struct RdmaShared {
  RdmaShared(Loop* loop_of_all, TransportHandler* handler_of_all, const RdmaOptions& given)
      : loop(loop_of_all),
        handler(handler_of_all),
        options(given),
        metrics(given.metrics != nullptr ? *given.metrics : own_metrics) {}
  Loop* const loop;
  TransportHandler* const handler;
  const RdmaOptions options;
  RdmaMetrics own_metrics;
  RdmaMetrics& metrics;
  RegionTable regions;
  std::vector<std::unique_ptr<RdmaDevice>> devices;
  RdmaRouter router{&devices};
  std::unique_ptr<RdmaMemory> memory;
  FaultLog skipped_log, lost_log, spare_log, restored_log;  // of paths
  /// The owner of a queue pair. Completions find it by the serial in their request, messages by the
  /// queue pair's number on the device.
  struct QueuePairOwner {
    RdmaPeer* peer = nullptr;
    size_t path = 0;
    RdmaQueuePair::Kind kind = RdmaQueuePair::Kind::message;
  };
  uint32_t next_serial = 1;
  std::unordered_map<uint32_t, QueuePairOwner> queue_pairs;
  struct DeviceQueuePairs {
    std::unordered_map<uint32_t, uint32_t> serial_of;  // of message queue pairs, by their number
  };
  std::vector<DeviceQueuePairs> device_queue_pairs;
  bool bounce_wanted = false;  // a transfer waits for a bounce buffer
};

/// The paths and the outgoing records of one peer, as RdmaTransfers and RdmaGrants use them.
class RdmaSession {
 public:
  virtual bool is_open() const = 0;
  virtual PeerId id() const = 0;
  /// Queues a control record, which concerns a transfer or a path.
  virtual void send_control(RdmaRecord record, std::span<const std::byte> body = {},
                            std::span<const std::byte> body_rest = {}) = 0;
  /// Bytes of control records that wait to be sent.
  virtual size_t control_bytes() const = 0;
  virtual size_t paths() const = 0;
  /// The number of the path's port in RdmaShared::devices, and of its NIC in RdmaMemory.
  virtual size_t nic_of(size_t path) const = 0;
  /// Whether the path has a data queue pair, packets are known to cross it, and it is needed.
  virtual bool may_grant(size_t path) const = 0;
  /// Whether a path over one of these ports may grant, now or when it has a new data queue pair.
  virtual bool uses_any(RdmaPorts ports) const = 0;
  /// The connected data queue pair of a path, or null, and its version, which counts the
  /// replacements.
  virtual RdmaQueuePair* data_queue_pair(size_t path) = 0;
  virtual uint32_t queue_pair_version(size_t path) const = 0;
  /// Destroys the data queue pair and makes a new one. Nothing is read or written through the old
  /// one afterwards. Calls queue_pair_lost() of transfers and grants before it returns.
  virtual void reset_data_queue_pair(size_t path) = 0;
  virtual void schedule_pump() = 0;
  /// Calls release_due() of transfers and grants at `at` or earlier.
  virtual void arm_release(Nanos at) = 0;

 protected:
  ~RdmaSession() = default;
};
}  // namespace terrace
