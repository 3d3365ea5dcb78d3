#include "transport/rdma/rdma_transport.h"

#include <fcntl.h>

#include <algorithm>
#include <atomic>
#include <unordered_map>
#include <utility>
#include <vector>

#include "base/check.h"
#include "base/limits.h"
#include "transport/rdma/rdma_peer.h"

namespace terrace {
namespace {

/// A timeout is noticed late by a quarter of its length at most.
Nanos rdma_tick_interval(const RdmaOptions& options) {
  const Nanos least = std::min(
      {options.send_stall_timeout, options.keepalive_interval, options.path_retry_interval});
  return std::clamp<Nanos>(least / 4, milliseconds(10), seconds(1));
}

constexpr size_t kRouteThreadsMax = 4;

StatusOr<RdmaEndpoint> decode_offer(const std::string& endpoint) {
  TERRACE_ASSIGN_OR_RETURN(RdmaEndpoint offer, decode_rdma_endpoint(endpoint));
  for (const RdmaPathEndpoint& path : offer.paths) {
    if (path.state == RdmaPathState::offered) continue;
    return error(StatusCode::kInvalidArgument, "an RDMA offer with a path that has no address");
  }
  return offer;
}

void warn_of_port(const RdmaPortReport& port) {
  if (!port.used) return;
  if (!port.active) log_warning("event=rdma_port_down port={} state=\"{}\"", port.name, port.text);
  if (port.strict) {
    log_warning(
        "event=rdma_strict_ordering port={} why=\"it refuses relaxed ordering, which can lower the "
        "rate; update its driver, or set rdma_relaxed_ordering=false\"",
        port.name);
  }
}
}  // namespace

class RdmaTransport::Core final : public RdmaDevice::Sink, public RdmaPeer::Host {
 public:
  using Secret = RdmaPeer::Secret;
  Core(Loop* loop, TransportHandler* handler, const RdmaOptions& options)
      : shared_(loop, handler, options),
        interval_(rdma_tick_interval(options)),
        tick_([this] { tick(); }),
        route_threads_(loop, kRouteThreadsMax, "terrace-route") {}
  ~Core() { TERRACE_CHECK(closed_ || !started_); }

  Status start();
  StatusOr<Offer> open(const Secret& secret, size_t paths_max, bool on_rail);
  Status establish(PeerId id, const std::string& endpoint, Nanos deadline, Op* op,
                   RdmaRoutes routes);
  StatusOr<Offer> accept(const Secret& secret, const std::string& endpoint, RdmaRoutes routes);
  void close(Op* op);
  RdmaPeer* find(PeerId id) const {
    const auto it = peers_.find(static_cast<uint64_t>(id));
    return it == peers_.end() ? nullptr : it->second.get();
  }
  StatusOr<RegionId> register_region(std::span<std::byte> memory, Fd dmabuf = Fd(),
                                     uint64_t offset = 0, RdmaPorts ports = kAllRdmaPorts);
  Status unregister_region(RegionId region);
  bool borrows(RegionId region) const;
  void cancel(Op* op);
  RdmaShared& shared() { return shared_; }
  const std::vector<RdmaPortReport>& ports() const { return ports_; }

  // RdmaDevice::Sink
  void completed(uint32_t serial, const ibv_wc& completion) override;
  void frame_received(RdmaDevice* device, uint32_t qpn, std::span<const std::byte> frame) override;
  void port_lost(RdmaDevice* device, const Status& why) override;
  void poll_finished() override;
  void device_drained() override { schedule_reap(); }
  void registration_finished();

  // RdmaPeer::Host
  void schedule_pump(RdmaPeer* peer) override;
  void schedule_finish() override { schedule_reap(); }
  void find_route(RdmaPeer* peer, std::function<RdmaRoute()> find) override;

 private:
  StatusOr<RdmaPeer*> add_peer(const Secret& secret, bool accepted);
  void forget(RdmaPeer* peer);
  void wake_bounced();
  void pump();
  void schedule_reap();
  void reap();
  void tick();
  void finish_close();

  RdmaShared shared_;
  const Nanos interval_;
  Timer tick_;
  std::unordered_map<uint64_t, std::unique_ptr<RdmaPeer>> peers_;
  std::vector<uint64_t> to_pump_;
  bool started_ = false;
  bool pump_scheduled_ = false;
  bool in_round_ = false;  // inside a poll: poll_finished() will pump
  bool reap_scheduled_ = false;
  std::atomic<bool> closing_{false};  // the threads for routes read it
  bool devices_closed_ = false;
  bool closed_ = false;
  Op* close_op_ = nullptr;
  std::vector<RdmaPortReport> ports_;
  Workers route_threads_;  // last member, because its threads use the others
};

Status RdmaTransport::Core::start() {
  TERRACE_ASSIGN_OR_RETURN(shared_.devices,
                           RdmaDevice::open_all(shared_.options, shared_.loop, this, &ports_));
  for (const RdmaPortReport& port : ports_) {
    warn_of_port(port);
    if (port.strict) shared_.metrics.strict_ports.add();
  }
  shared_.device_queue_pairs.resize(shared_.devices.size());
  std::vector<const RdmaNic*> nics;
  for (const auto& device : shared_.devices) nics.push_back(device.get());
  TERRACE_ASSIGN_OR_RETURN(
      shared_.memory, RdmaMemory::create(shared_.options, shared_.loop, std::move(nics),
                                         &shared_.metrics, [this] { registration_finished(); }));
  started_ = true;
  shared_.router.tick(shared_.loop->now());
  for (const auto& device : shared_.devices) device->start();
  shared_.loop->arm(&tick_, shared_.loop->now() + interval_);
  return ok_status();
}

StatusOr<RdmaPeer*> RdmaTransport::Core::add_peer(const Secret& secret, bool accepted) {
  if (closing_) return error(StatusCode::kUnavailable, "the transport is closing");
  if (peers_.size() >= shared_.options.peers_max) {
    return error(StatusCode::kResourceExhausted,
                 "too many peers: rdma_peers_max is " + std::to_string(shared_.options.peers_max));
  }
  const PeerId id = make_peer_id(TransportKind::rdma);
  auto owned = std::make_unique<RdmaPeer>(id, &shared_, this, secret, accepted);
  RdmaPeer* const peer = owned.get();
  peers_[static_cast<uint64_t>(id)] = std::move(owned);
  return peer;
}

/// Deletes a peer that was not reported to the handler.
void RdmaTransport::Core::forget(RdmaPeer* peer) {
  peer->close(CloseReason::handshake, StatusCode::kUnavailable, false);
  peer->finish();
  peers_.erase(static_cast<uint64_t>(peer->id()));
}

StatusOr<RdmaTransport::Offer> RdmaTransport::Core::open(const Secret& secret, size_t paths_max,
                                                         bool on_rail) {
  TERRACE_ASSIGN_OR_RETURN(RdmaPeer* const peer, add_peer(secret, false));
  std::vector<size_t> ports;
  StatusOr<RdmaEndpoint> endpoint = peer->offer(paths_max, &ports);
  if (endpoint.ok() && !on_rail) {
    for (RdmaPathEndpoint& path : endpoint->paths) path.rail = {};
  }
  if (endpoint.ok()) return Offer{peer->id(), encode(*endpoint), std::move(ports)};
  forget(peer);
  return endpoint.status();
}

Status RdmaTransport::Core::establish(PeerId id, const std::string& endpoint, Nanos deadline,
                                      Op* op, RdmaRoutes routes) {
  RdmaPeer* const peer = find(id);
  if (peer == nullptr || peer->established()) {
    return error(StatusCode::kNotFound, "no RDMA offer waits for this endpoint");
  }
  const StatusOr<RdmaEndpoint> remote = decode_rdma_endpoint(endpoint);
  Status connected =
      remote.ok() ? peer->establish(*remote, std::move(routes), deadline, op) : remote.status();
  if (!connected.ok()) forget(peer);
  return connected;
}

StatusOr<RdmaTransport::Offer> RdmaTransport::Core::accept(const Secret& secret,
                                                           const std::string& endpoint,
                                                           RdmaRoutes routes) {
  TERRACE_ASSIGN_OR_RETURN(const RdmaEndpoint remote, decode_offer(endpoint));
  for (const auto& [id, peer] : peers_) {
    if (peer->accepted() && peer->secret() == secret) {
      return error(StatusCode::kAlreadyExists, "this session is connected already");
    }
  }
  if (routes.empty()) routes = shared_.router.pair(remote);
  TERRACE_CHECK(routes.size() == remote.paths.size());
  TERRACE_ASSIGN_OR_RETURN(RdmaPeer* const peer, add_peer(secret, true));
  const StatusOr<RdmaEndpoint> answer = peer->answer(
      remote, std::move(routes), shared_.loop->now() + shared_.options.handshake_timeout);
  if (answer.ok()) return Offer{.peer = peer->id(), .endpoint = encode(*answer)};
  forget(peer);
  return answer.status();
}

void RdmaTransport::Core::find_route(RdmaPeer* peer, std::function<RdmaRoute()> find) {
  const auto route = std::make_shared<RdmaRoute>();
  route_threads_.add(
      [this, route, find = std::move(find)] {
        if (!closing_) *route = find();
      },
      [this, route, id = peer->id()](const Status& ran) {
        route->status.update(ran);
        if (RdmaPeer* const waiting = this->find(id)) waiting->route_found(*route);
        if (closing_) schedule_reap();
      });
}

StatusOr<RegionId> RdmaTransport::Core::register_region(std::span<std::byte> memory, Fd dmabuf,
                                                        uint64_t offset, RdmaPorts ports) {
  if (closing_) return error(StatusCode::kUnavailable, "the transport is closing");
  TERRACE_ASSIGN_OR_RETURN(const RegionId region, shared_.regions.add(memory));
  shared_.memory->add_region(region, memory, std::move(dmabuf), offset, ports);
  return region;
}

/// Whether an operation of this side uses the region. RegionTable knows the operations of peers.
bool RdmaTransport::Core::borrows(RegionId region) const {
  const std::span<std::byte> memory = shared_.regions.find(region);
  return !memory.empty() && std::any_of(peers_.begin(), peers_.end(), [memory](const auto& entry) {
    return entry.second->borrows(memory);
  });
}

Status RdmaTransport::Core::unregister_region(RegionId region) {
  const char* const why =
      borrows(region) ? " is used by an operation of this side; cancel it and wait"
      : shared_.memory->registering(region) ? " is being registered; wait for when_prepared()"
                                            : nullptr;
  if (why != nullptr) {
    return error(StatusCode::kFailedPrecondition,
                 "region " + std::to_string(static_cast<uint64_t>(region)) + why);
  }
  TERRACE_RETURN_IF_ERROR(shared_.regions.remove(region));
  shared_.memory->remove_region(region);
  return ok_status();
}

void RdmaTransport::Core::cancel(Op* op) {
  for (const auto& [id, peer] : peers_) {
    if (peer->cancel(op)) return;
  }
}

void RdmaTransport::Core::completed(uint32_t serial, const ibv_wc& completion) {
  in_round_ = true;
  const auto it = shared_.queue_pairs.find(serial);
  if (it == shared_.queue_pairs.end()) return;  // the queue pair was destroyed
  const RdmaShared::QueuePairOwner owner = it->second;
  owner.peer->completed(owner.path, owner.kind, completion);
}

void RdmaTransport::Core::frame_received(RdmaDevice* device, uint32_t qpn,
                                         std::span<const std::byte> frame) {
  in_round_ = true;
  for (size_t i = 0; i < shared_.devices.size(); ++i) {
    if (shared_.devices[i].get() != device) continue;
    const auto serial = shared_.device_queue_pairs[i].serial_of.find(qpn);
    if (serial == shared_.device_queue_pairs[i].serial_of.end()) return;
    const RdmaShared::QueuePairOwner owner = shared_.queue_pairs.at(serial->second);
    owner.peer->frame_received(owner.path, frame);
  }
}

void RdmaTransport::Core::port_lost(RdmaDevice* device, const Status& why) {
  for (size_t i = 0; i < shared_.devices.size(); ++i) {
    if (shared_.devices[i].get() != device) continue;
    for (const auto& [id, peer] : peers_) peer->port_lost(i, why);
  }
}

/// Requests of peers may wait for the memory, and closing waits for the last registration.
void RdmaTransport::Core::registration_finished() {
  for (const auto& [id, peer] : peers_) peer->registration_finished();
  if (closing_) schedule_reap();
}

/// Pumps all peers, because a bounce buffer may be free now.
void RdmaTransport::Core::wake_bounced() {
  if (!std::exchange(shared_.bounce_wanted, false)) return;
  for (const auto& [id, peer] : peers_) schedule_pump(peer.get());
}

void RdmaTransport::Core::schedule_pump(RdmaPeer* peer) {
  if (std::exchange(peer->pump_scheduled, true)) return;
  to_pump_.push_back(static_cast<uint64_t>(peer->id()));
  if (in_round_ || std::exchange(pump_scheduled_, true)) return;
  shared_.loop->defer([this] {
    pump_scheduled_ = false;
    pump();
  });
}

/// Sends the answers now, and not in the next turn of the loop.
void RdmaTransport::Core::poll_finished() {
  wake_bounced();
  in_round_ = false;
  pump();
}

/// Runs once per turn or poll, so that records that were queued together share frames.
void RdmaTransport::Core::pump() {
  for (const uint64_t id : std::exchange(to_pump_, {})) {
    RdmaPeer* peer = find(static_cast<PeerId>(id));
    if (peer == nullptr) continue;
    peer->pump_scheduled = false;
    peer->pump();
  }
  if (closing_) schedule_reap();
}

void RdmaTransport::Core::schedule_reap() {
  if (!std::exchange(reap_scheduled_, true)) shared_.loop->defer([this] { reap(); });
}

void RdmaTransport::Core::reap() {
  reap_scheduled_ = false;
  std::vector<uint64_t> drained;
  for (const auto& [id, peer] : peers_) {
    if (peer->drained()) drained.push_back(id);
  }
  for (const uint64_t id : drained) {
    // Removed from the table first, because its last callbacks must not find it.
    const auto it = peers_.find(id);
    const std::unique_ptr<RdmaPeer> peer = std::move(it->second);
    peers_.erase(it);
    peer->finish();
  }
  if (!drained.empty()) wake_bounced();
  if (closing_) finish_close();
}

void RdmaTransport::Core::tick() {
  shared_.loop->arm(&tick_, shared_.loop->now() + interval_);
  for (const auto& [id, peer] : peers_) peer->tick(interval_);
  for (const auto& device : shared_.devices) device->tick();
  shared_.router.tick(shared_.loop->now());
}

void RdmaTransport::Core::close(Op* op) {
  TERRACE_CHECK(!closing_);
  closing_ = true;
  close_op_ = op;
  shared_.memory->close();
  for (const auto& [id, peer] : peers_) {
    peer->close(CloseReason::closed_here, error(StatusCode::kUnavailable, "closed by this side"));
  }
  schedule_reap();
}

void RdmaTransport::Core::finish_close() {
  if (closed_ || !peers_.empty()) return;
  if (!std::exchange(devices_closed_, true)) {
    for (const auto& device : shared_.devices) device->close();
  }
  const bool busy = std::any_of(shared_.devices.begin(), shared_.devices.end(),
                                [](const auto& device) { return !device->drained(); });
  if (busy || pump_scheduled_ || reap_scheduled_ || !shared_.memory->idle()) return;
  if (!route_threads_.idle()) return;
  closed_ = true;
  shared_.loop->disarm(&tick_);
  shared_.loop->defer(close_op_, ok_status());
}

RdmaTransport::RdmaTransport(std::unique_ptr<Core> core) : core_(std::move(core)) {}
RdmaTransport::~RdmaTransport() = default;

StatusOr<std::unique_ptr<RdmaTransport>> RdmaTransport::create(Loop* loop,
                                                               TransportHandler* handler,
                                                               const RdmaOptions& options) {
  auto core = std::make_unique<Core>(loop, handler, options);
  TERRACE_RETURN_IF_ERROR(core->start());
  return std::unique_ptr<RdmaTransport>(new RdmaTransport(std::move(core)));
}

StatusOr<RdmaTransport::Offer> RdmaTransport::open(std::array<std::byte, 16> secret,
                                                   size_t paths_max, bool on_rail) {
  return core_->open(secret, paths_max, on_rail);
}
Status RdmaTransport::establish(PeerId peer, const std::string& endpoint, Nanos deadline, Op* op,
                                RdmaRoutes routes) {
  return core_->establish(peer, endpoint, deadline, op, std::move(routes));
}
StatusOr<RdmaTransport::Offer> RdmaTransport::accept(std::array<std::byte, 16> secret,
                                                     const std::string& endpoint,
                                                     RdmaRoutes routes) {
  return core_->accept(secret, endpoint, std::move(routes));
}

StatusOr<RdmaRoutes> RdmaTransport::pair_ports(const std::string& endpoint) const {
  TERRACE_ASSIGN_OR_RETURN(const RdmaEndpoint offer, decode_offer(endpoint));
  RdmaRouter& router = core_->shared().router;
  RdmaRoutes routes = router.pair(offer);
  TERRACE_RETURN_IF_ERROR(router.check_any(offer, routes));
  return routes;
}

StatusOr<RdmaRoutes> RdmaTransport::resolve_routes(const Offer& offer,
                                                   const std::string& endpoint) const {
  TERRACE_ASSIGN_OR_RETURN(const RdmaEndpoint answer, decode_rdma_endpoint(endpoint));
  RdmaRoutes routes(std::min(offer.ports.size(), answer.paths.size()));
  for (size_t i = 0; i < routes.size(); ++i) {
    if (answer.paths[i].state == RdmaPathState::offered) routes[i].port = offer.ports[i];
  }
  const RdmaRouter& router = core_->shared().router;
  router.resolve(answer.paths, &routes);
  TERRACE_RETURN_IF_ERROR(router.check_any(answer, routes));
  return routes;
}

StatusOr<std::vector<RdmaPortReport>> RdmaTransport::survey(const RdmaOptions& options) {
  std::vector<RdmaPortReport> ports;
  TERRACE_RETURN_IF_ERROR(RdmaDevice::open_all(options, nullptr, nullptr, &ports).status());
  return ports;
}
const std::vector<RdmaPortReport>& RdmaTransport::ports() const {
  return core_->ports();
}
const RdmaMetrics& RdmaTransport::metrics() const {
  return core_->shared().metrics;
}

StatusOr<RegionId> RdmaTransport::register_region(std::span<std::byte> memory) {
  return core_->register_region(memory);
}
StatusOr<RegionId> RdmaTransport::register_device_memory(const DeviceMemory& memory) {
  RdmaPorts ports = kAllRdmaPorts;
  const auto& devices = core_->shared().devices;
  for (size_t i = 0; i < devices.size() && !memory.ports.empty(); ++i) {
    ports[i] = std::ranges::count(memory.ports, devices[i]->name()) > 0;
  }
  if (memory.by_address) return core_->register_region(memory.addresses, Fd(), 0, ports);
  Fd dmabuf(::fcntl(memory.dmabuf, F_DUPFD_CLOEXEC, 0));
  if (!dmabuf) return error(StatusCode::kInvalidArgument, "the dmabuf is not a descriptor");
  return core_->register_region(memory.addresses, std::move(dmabuf), memory.offset, ports);
}
bool RdmaTransport::reaches(PeerId peer_id, RegionId region) const {
  const RdmaPeer* peer = core_->find(peer_id);
  return peer != nullptr && peer->uses_any(core_->shared().memory->nics_of(region));
}
void RdmaTransport::when_prepared(RegionId region, Op* op) {
  core_->shared().memory->when_registered(region, op);
}
Status RdmaTransport::unregister_region(RegionId region) {
  return core_->unregister_region(region);
}
bool RdmaTransport::region_in_use(RegionId region) const {
  return core_->borrows(region) || core_->shared().memory->registering(region) ||
         core_->shared().regions.pinned(region);
}
void RdmaTransport::expect_memory(std::span<std::byte> memory) {
  core_->shared().memory->expect(memory);
}
void RdmaTransport::forget_memory(std::span<std::byte> memory) {
  core_->shared().memory->forget(memory);
}

Status RdmaTransport::send_message(PeerId to, const Message& message) {
  RdmaPeer* peer = core_->find(to);
  return peer == nullptr ? Status(StatusCode::kUnavailable) : peer->send_message(message);
}
Status RdmaTransport::write(PeerId to, const Write& write, Op* op) {
  RdmaPeer* peer = core_->find(to);
  return peer == nullptr ? Status(StatusCode::kUnavailable) : peer->write(write, op);
}
Status RdmaTransport::read(PeerId from, const Read& read, Op* op) {
  RdmaPeer* peer = core_->find(from);
  return peer == nullptr ? Status(StatusCode::kUnavailable) : peer->read(read, op);
}
void RdmaTransport::cancel(Op* op) {
  core_->cancel(op);
}
void RdmaTransport::quiesce(PeerId peer_id, uint64_t tag, Op* op) {
  if (RdmaPeer* peer = core_->find(peer_id)) return peer->quiesce(tag, op);
  core_->shared().loop->defer(op, ok_status());  // a closed peer accesses no memory
}
uint64_t RdmaTransport::queued_bytes(PeerId peer_id) const {
  const RdmaPeer* peer = core_->find(peer_id);
  return peer == nullptr ? 0 : peer->queued_bytes();
}
void RdmaTransport::close_peer(PeerId peer_id, Status why) {
  if (RdmaPeer* peer = core_->find(peer_id)) {
    peer->close(CloseReason::closed_here, std::move(why));
  }
}
void RdmaTransport::close(Op* op) {
  core_->close(op);
}
}  // namespace terrace
