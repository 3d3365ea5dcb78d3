// Memory that is registered with the NICs, and bounce buffers for the rest. Registration takes
// long. So worker threads do it, in slices and with all NICs at once, and the loop learns when it
// has ended. Until then operations of this side use bounce buffers, and those of peers wait. Memory
// that was not announced is never registered: its owner may unmap it and map other memory at the
// same address, and an old registration would then move the wrong bytes. Thread-confined to the
// loop.
#pragma once
#include <atomic>
#include <functional>
#include <map>
#include <memory>
#include <span>
#include <tuple>
#include <vector>

#include "base/limits.h"
#include "base/loop/op.h"
#include "base/loop/workers.h"
#include "base/region.h"
#include "base/system/buffer.h"
#include "base/system/handle.h"
#include "base/system/log.h"
#include "transport/rdma/rdma_nic.h"
#include "transport/rdma/rdma_options.h"
#include "transport/rdma/rdma_wire.h"

namespace terrace {

class RdmaMemory {
 public:
  static constexpr size_t kSliceBytes = kGiB;
  static constexpr size_t kThreadsMax = 8;

  /// Registers the bounce buffers before it returns. `nics` and `metrics` outlive the object.
  /// `finished` is called whenever a registration or a deregistration has ended, never from inside
  /// a method. kResourceExhausted.
  static StatusOr<std::unique_ptr<RdmaMemory>> create(const RdmaOptions& options, Loop* loop,
                                                      std::vector<const RdmaNic*> nics,
                                                      RdmaMetrics* metrics,
                                                      std::function<void()> finished);
  /// idle() must be true.
  ~RdmaMemory();

  /// Registers memory for this side's operations and, through grants, for those of peers. Regions
  /// of equal memory share a finished registration. They never share an unfinished one, because its
  /// owner may have given it up and unmapped the memory. The registration of a dmabuf is not
  /// shared, because its address does not identify the memory. The region holds `dmabuf`; see
  /// RdmaNic::register_dmabuf(). Only `nics` register the memory.
  void add_region(RegionId region, std::span<std::byte> memory, Fd dmabuf = Fd(),
                  uint64_t offset = 0, RdmaPorts nics = kAllRdmaPorts);
  /// As given to add_region(). None: no such region.
  RdmaPorts nics_of(RegionId region) const;
  /// Not while it is being registered. Deregisters the memory before it returns, unless another
  /// region shares the registration.
  void remove_region(RegionId region);
  enum class State : uint8_t { registering, registered, failed };
  State state(RegionId region) const;
  bool registering(RegionId region) const;
  /// Completes `op` when the registration has ended: with OK, or with the reason why it failed.
  /// kNotFound: no such region.
  void when_registered(RegionId region, Op* op);
  /// Registers memory for this side's operations only. Only the NICs limit it, so that a tier of
  /// any size fits. Memory that they refuse is bounced. Each expect() needs its forget(). After the
  /// last one the memory is deregistered in the background. It may be unmapped meanwhile, because
  /// no operation uses it.
  void expect(std::span<std::byte> memory);
  void forget(std::span<std::byte> memory);

  /// Starts no further registration and cancels the queued ones.
  void close();
  bool idle() const { return workers_.idle(); }

  /// The first bytes of `memory`, as far as one registration covers them; 0 bytes if none does.
  struct Local {
    uint32_t key = 0;
    size_t bytes = 0;
  };
  Local find_local(size_t nic, std::span<const std::byte> memory) const;
  /// Appends the grant entries with which a peer reaches `memory` through `nic`. `memory` is a part
  /// of `region`, which that NIC has registered.
  void find_remote(size_t nic, RegionId region, std::span<const std::byte> memory,
                   std::vector<RdmaGrantEntry>* entries) const;

  /// A registered buffer of at least `bytes` (at most 1 MiB); empty when all are in use.
  std::span<std::byte> take_bounce(size_t bytes);
  void give_back_bounce(std::span<std::byte> buffer);

 private:
  static constexpr size_t kSmallBytes = 16 * kKiB;
  struct Slice {
    std::unique_ptr<RdmaKeys> keys;
    Status result;
  };
  /// While the memory is being registered, each slice belongs to one job of a worker thread.
  struct Registration {
    std::span<std::byte> memory;
    RdmaAccess access = RdmaAccess::own;
    Fd dmabuf;  // null: `memory` is host memory
    uint64_t dmabuf_offset = 0;
    RdmaPorts nics = kAllRdmaPorts;  // the slices of the others have no keys
    State state = State::registering;
    std::vector<std::vector<Slice>> slices;  // [NIC][slice]
    std::atomic<bool> abandoned{
        false};  // set while registering: jobs that have not begun do nothing
    size_t jobs_left = 0;
    size_t users = 0;  // regions, or calls of expect()
    uint64_t serial = 0;
    Status failure;
    std::vector<Op*> waiting;
  };
  using SharedRegistration = std::shared_ptr<Registration>;
  using Key = std::tuple<uintptr_t, size_t, RdmaAccess, uint64_t>;  // address, size, access, serial

  RdmaMemory(BufferPool large, BufferPool small, Loop* loop, std::vector<const RdmaNic*> nics,
             RdmaMetrics* metrics, std::function<void()> finished);
  static Key key_of(std::span<const std::byte> memory, RdmaAccess access, uint64_t serial) {
    return {reinterpret_cast<uintptr_t>(memory.data()), memory.size(), access, serial};
  }
  /// A registration of exactly this memory that may be shared, or null.
  SharedRegistration find_shared(std::span<const std::byte> memory, RdmaAccess access) const;
  Status register_bounce(std::span<std::byte> memory);
  SharedRegistration acquire(std::span<std::byte> memory, RdmaAccess access, Fd dmabuf,
                             uint64_t offset, RdmaPorts nics);
  void release(const SharedRegistration& registration);
  void start_registration(const SharedRegistration& registration);
  void register_slice(Registration* registration, size_t nic, size_t slice) const;
  void registration_finished(const SharedRegistration& registration);
  void deregister_in_background(const SharedRegistration& registration);
  void count(const Registration& registration, bool added) const;

  Loop* const loop_;
  const std::vector<const RdmaNic*> nics_;
  RdmaMetrics* const metrics_;
  const std::function<void()> on_finished_;
  BufferPool large_;
  BufferPool small_;
  std::map<Key, SharedRegistration> registrations_;  // ordered by address, then by size
  std::map<RegionId, SharedRegistration> regions_;
  uint64_t next_serial_ = 0;
  bool closing_ = false;
  FaultLog refusal_log_;
  Workers workers_;  // last member, because its threads use the others
};
}  // namespace terrace
