// Decides which operation may move bytes next, by priority and weight.
//
// A window limits the bytes in flight. The queue therefore forms here, where it can be ordered, and
// not in the transport. Priorities share the window by weight, with start-time fair queueing
// (Goyal, Vin, Cheng 1996). Within a priority the tenants take turns. The loads and prefetches of a
// tenant take turns as well. Its stores run one after the other: stores that share the time would
// all end together, and the connection would then be idle while the device makes them durable.
// While the window has room, no operation waits. Loop thread only.
#pragma once
#include <array>
#include <cstdint>
#include <deque>
#include <functional>
#include <list>
#include <map>
#include <string>
#include <unordered_map>
#include <vector>

#include "base/limits.h"
#include "base/loop/counter.h"
#include "base/loop/loop.h"
#include "base/status.h"
#include "transport/transport.h"

namespace terrace {

/// The priority of an operation, most urgent first. Requests carry these numbers. Lookups are
/// messages and never wait here.
enum class OpPriority : uint8_t { load, prefetch, store };
inline constexpr size_t kPriorities = 3;
const char* name_of(OpPriority priority);
/// kInvalidArgument names the number.
StatusOr<OpPriority> priority_of(uint32_t priority);

struct PacerOptions {
  uint64_t window_bytes = 16 * kMiB;  // stores get half of it
  std::array<uint32_t, kPriorities> weights{16, 4, 1};
  /// A peer is slow if its bytes are in flight for longer than this, and for eight times as long as
  /// those of the fastest peer. The bytes of a slow peer do not count in the window, so that it
  /// cannot fill the window. It gets slow_peer_bytes at a time.
  Nanos slow_after = milliseconds(20);
  uint64_t slow_peer_bytes = 2 * kMiB;
  /// By tenant; tenants without an entry have no limit.
  std::map<std::string, uint64_t> tenant_bytes_per_s_max = {};
};

class PacedFlow;

class Pacer {
 public:
  Pacer(Loop* loop, PacerOptions options);
  /// All flows have been destroyed.
  ~Pacer();
  struct Metrics {
    std::array<Counter, kPriorities> granted_bytes;
    std::array<Counter, kPriorities> waiting;  // flows that wait now
    Counter in_flight_bytes, slow_peers;
  };
  const Metrics& metrics() const { return metrics_; }

 private:
  friend class PacedFlow;
  struct Tenant {
    uint64_t bytes_per_s_max = 0;  // 0: no limit
    double tokens = 0;  // token bucket: bytes it may move now; negative after a large grant
    Nanos refilled{0};
    uint32_t flows = 0;
  };
  struct Peer {
    std::array<uint64_t, kPriorities> in_flight{};
    uint64_t total() const { return in_flight[0] + in_flight[1] + in_flight[2]; }
    // Since the period began: bytes moved, and byte-seconds in flight. By Little's law their
    // quotient is the mean time that a byte was in flight.
    uint64_t moved = 0;
    double byte_seconds = 0;
    Nanos changed{0};  // byte_seconds counts up to this time
    bool slow = false;
    uint32_t flows = 0;
    std::vector<PacedFlow*> blocked;  // flows that wait until this slow peer has room again
  };
  struct TenantQueue {  // the waiting flows of one tenant, of one priority
    Tenant* tenant = nullptr;
    std::deque<PacedFlow*> flows;
  };
  struct PriorityQueue {
    double tag = 0;          // virtual start time of its next grant
    uint64_t in_flight = 0;  // of peers that are not slow
    std::list<TenantQueue> tenants;
  };
  static std::list<TenantQueue>::iterator tenant_queue_of(const PacedFlow* flow,
                                                          PriorityQueue* queue);
  void grant_or_enqueue(PacedFlow* flow);
  void enqueue(PacedFlow* flow);
  void remove(PacedFlow* flow);
  uint64_t in_flight() const;
  bool has_room() const { return in_flight() < options_.window_bytes; }
  bool has_its_share(const PriorityQueue& queue) const;
  void run();
  void schedule();
  PacedFlow* next_of(PriorityQueue* queue);
  PacedFlow* next();
  void grant(PacedFlow* flow);
  void release(PacedFlow* flow, uint64_t bytes, bool arrived);
  void completed(PacedFlow* flow, uint64_t bytes);
  void refund(PacedFlow* flow, uint64_t bytes);
  void tick();
  void end_period_if_due();
  void begin_period();
  void account(Peer* peer) const;
  void classify_peers();
  void set_slow(Peer* peer, bool slow);
  void refill(Tenant* tenant) const;
  Peer& peer_of(PacedFlow* flow);

  Loop* const loop_;
  const PacerOptions options_;
  Metrics metrics_;
  std::array<PriorityQueue, kPriorities> queues_;
  double virtual_time_ = 0;
  uint32_t waiting_ = 0;        // flows, including blocked ones
  uint64_t next_sequence_ = 0;  // for sequence_ of new flows
  std::unordered_map<uint64_t, Peer> peers_;
  std::map<std::string, Tenant> tenants_;
  Nanos period_began_{0};
  Nanos ticked_{0};
  Timer turn_;  // calls run() on the next turn of the loop
  Timer tick_;  // armed while flows wait
};

class PacedFlow {
 public:
  /// The pacer's state of one operation that moves bytes. Its destructor releases all that it
  /// acquired. If acquire() returned false, `resume` is called on a later turn, and acquire() may
  /// be called again.
  PacedFlow(Pacer* pacer, OpPriority priority, const std::string& tenant, PeerId peer,
            std::function<void()> resume);
  ~PacedFlow();
  PacedFlow(const PacedFlow&) = delete;
  PacedFlow& operator=(const PacedFlow&) = delete;

  /// True: the operation may move these bytes now, and calls completed() when they have arrived.
  /// False: `resume` will be called, and an acquire() of the same size inside it succeeds.
  bool acquire(uint64_t bytes);
  void completed(uint64_t bytes);
  /// Returns acquired bytes that did not move, because the transport refused them.
  void refund(uint64_t bytes);
  /// After refund(): queues for `bytes` again once other bytes of the peer have arrived. `resume`
  /// follows, as after a refused acquire(). False: the peer has no bytes in flight.
  bool wait_for_peer(uint64_t bytes);
  /// Whether its tenant has used up what bytes_per_s_max allows for now.
  bool at_tenant_limit() const { return tenant_->bytes_per_s_max > 0 && tenant_->tokens < 0; }
  /// Leaves the queue. Bytes that were acquired stay acquired.
  void stop();

 private:
  friend class Pacer;
  enum class State : uint8_t { idle, waiting, blocked, granted };
  Pacer* const pacer_;
  const OpPriority priority_;
  const uint64_t sequence_;  // older flows have smaller numbers
  const PeerId peer_;
  const std::function<void()> resume_;
  Pacer::Tenant* const tenant_;
  const std::string tenant_name_;
  State state_ = State::idle;
  uint64_t wanted_ = 0;  // size of the request that waits or was granted
  uint64_t acquired_ = 0;
};
}  // namespace terrace
