// One port of an RDMA device: its protection domain, one completion queue on the loop, and the
// receive buffers of messages. Thread-confined to the loop, except the functions that say otherwise
// and those that register memory.
#pragma once
#include <algorithm>
#include <memory>
#include <mutex>
#include <span>
#include <string>
#include <vector>

#include "base/loop/loop.h"
#include "base/system/buffer.h"
#include "transport/rdma/ports/port_choice.h"
#include "transport/rdma/ports/port_pairing.h"
#include "transport/rdma/rdma_address.h"
#include "transport/rdma/rdma_drain.h"
#include "transport/rdma/rdma_nic.h"
#include "transport/rdma/rdma_options.h"
#include "transport/rdma/rdma_wire.h"
#include "transport/rdma/verbs_handles.h"

namespace terrace {

/// Entries of the completion queue that the queue pairs of one path reserve.
inline constexpr uint32_t kRdmaPathCompletions = 280;
/// Receive buffers that one path can fill.
inline constexpr uint32_t kRdmaPathFrames = kRdmaFrameWindow + 8;

class RdmaDevice final : public RdmaNic {
 public:
  class Sink {
   public:
    /// A signaled send or an immediate completed. `serial` is the number that the queue pair put
    /// into its requests. The queue pair may be destroyed already.
    virtual void completed(uint32_t serial, const ibv_wc& completion) = 0;
    /// `frame` is valid during the call.
    virtual void frame_received(RdmaDevice* device, uint32_t qpn,
                                std::span<const std::byte> frame) = 0;
    /// The port is down, or the device was removed.
    virtual void port_lost(RdmaDevice* device, const Status& why) = 0;
    /// All completions of this poll were reported.
    virtual void poll_finished() = 0;
    /// After close(): drained() may be true now.
    virtual void device_drained() = 0;

   protected:
    ~Sink() = default;
  };

  /// Opens the ports that choose_rdma_ports() gives for `options`, which outlives them. `report`,
  /// if not null, gets all ports of the host. kUnavailable: no port is active, or a named one
  /// cannot be opened.
  static StatusOr<std::vector<std::unique_ptr<RdmaDevice>>> open_all(
      const RdmaOptions& options, Loop* loop, Sink* sink,
      std::vector<RdmaPortReport>* report = nullptr);
  ~RdmaDevice();

  const std::string& name() const { return name_; }
  ibv_pd* domain() const { return domain_.get(); }
  ibv_cq* completions() const { return cq_.get(); }
  ibv_srq* receives() const { return srq_.get(); }
  const ibv_device_attr& limits() const { return limits_; }
  const RdmaOptions& options() const { return options_; }
  uint8_t port() const { return port_number_; }
  bool ethernet() const { return ethernet_; }
  bool spare() const { return spare_; }
  /// The port has refused the relaxed ordering that the options ask for.
  bool strict() const { return options_.relaxed_ordering && data_access_ == 0; }
  /// Receive buffers that are allocated.
  size_t buffers() const;

  // Thread-safe. The results change with the port's state, GID and LID.
  /// The address of this port. The caller fills in the queue pairs.
  RdmaPathEndpoint endpoint() const;
  PairingPort pairing_port() const;
  /// kUnavailable: the port is down or has no address.
  Status check_active() const;
  ibv_ah_attr route_to(const RdmaPathEndpoint& to) const;
  /// Blocks until the kernel has resolved that route. Returns 0 or an error number.
  int resolve(const RdmaPathEndpoint& to) const;

  StatusOr<std::unique_ptr<RdmaKeys>> register_memory(std::span<std::byte> memory,
                                                      RdmaAccess access) const override;
  StatusOr<std::unique_ptr<RdmaKeys>> register_dmabuf(int dmabuf, uint64_t offset,
                                                      std::span<std::byte> addresses,
                                                      RdmaAccess access) const override;
  /// Registers a few pages for the loop itself, which blocks meanwhile. `access` has IBV_ACCESS
  /// flags.
  StatusOr<VerbsMemory> register_with_flags(std::span<std::byte> memory, int access) const;
  /// Reserves `completions` more entries of the completion queue, and posts `frames` more receive
  /// buffers, up to `receive_buffers_max`. kResourceExhausted: over a limit of the device; nothing
  /// was reserved.
  Status reserve(uint32_t completions, uint32_t frames);
  void release(uint32_t completions, uint32_t frames);
  /// Stops a queue pair of receives() at once, and destroys it when its buffers are back. It has
  /// `requests` unfinished sends.
  void retire(VerbsQueuePair queue_pair, uint32_t requests);
  /// Call at least every second.
  void tick();

  /// Starts to wait for completions and device events.
  void start();
  void close();
  bool drained() const;

 private:
  class Watch;  // waits until a descriptor of the device is readable
  struct Chunk {
    AlignedBuffer memory;
    VerbsMemory registration;
  };

  struct Link {
    RdmaAddress address;
    uint8_t mtu = 1;
    Status status;  // why it cannot be used now
  };

  RdmaDevice(const RdmaOptions& options, Loop* loop, Sink* sink);
  Status open(ibv_device* device, const RdmaPortChoice& choice);
  Status create_queues();
  void try_relaxed_ordering();
  void describe(RdmaPortReport* report) const;
  Link link() const;
  void read_link();
  uint32_t frames_target() const { return std::min(frames_wanted_, frames_max_); }
  Status add_chunk();
  void post_receive(uint32_t buffer);
  std::span<std::byte> buffer_at(uint32_t buffer);
  void channel_ready();
  void async_ready();
  void poll();
  size_t poll_some();
  void schedule_poll();
  size_t dispatch(const ibv_wc& completion);

  const RdmaOptions& options_;
  Loop* const loop_;
  Sink* const sink_;
  std::string name_;
  uint8_t port_number_ = 1;
  bool ethernet_ = false;
  bool spare_ = false;
  RdmaRail rail_;
  int data_access_ = 0;  // IBV_ACCESS_RELAXED_ORDERING or 0
  mutable std::mutex link_mutex_;
  Link link_;  // guarded by link_mutex_
  ibv_device_attr limits_{};
  VerbsContext context_;
  VerbsDomain domain_;
  VerbsChannel channel_;
  VerbsCompletionQueue cq_;
  VerbsReceiveQueue srq_;
  uint32_t cq_reserved_ = 0;
  uint32_t frames_max_ = 0;
  uint32_t frames_wanted_ = 0;  // by all paths; may be more than frames_max_
  uint32_t frames_posted_ = 0;
  std::vector<Chunk> chunks_;
  std::vector<uint32_t> free_buffers_;
  RdmaDrain drain_;
  std::unique_ptr<Watch> channel_watch_;
  std::unique_ptr<Watch> async_watch_;
  Nanos last_work_{0};
  bool poll_scheduled_ = false;
  bool closing_ = false;
};
}  // namespace terrace
