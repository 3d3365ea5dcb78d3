#include "transport/tcp/tcp_transport.h"

#include <algorithm>
#include <cstring>
#include <unordered_map>
#include <utility>
#include <vector>

#include "base/check.h"
#include "base/limits.h"
#include "transport/frames/peer_status.h"
#include "transport/frames/socket_address.h"
#include "transport/tcp/tcp_listener.h"
#include "transport/tcp/tcp_peer.h"

namespace terrace {
namespace {

/// A timeout is noticed late by a quarter of its length at most.
Nanos tcp_tick_interval(const TcpOptions& options) {
  const Nanos least = std::min(
      {options.handshake_timeout, options.send_stall_timeout, options.receive_stall_timeout});
  return std::clamp<Nanos>(least / 4, milliseconds(5), seconds(1));
}

/// Secrets are random, so their first bytes are a good hash.
struct SecretHash {
  size_t operator()(const SessionSecret& secret) const {
    size_t hash = 0;
    std::memcpy(&hash, secret.data(), sizeof(hash));
    return hash;
  }
};
}  // namespace

class TcpTransport::Core final : public TcpPeer::Host, public TcpListener::Host {
 public:
  Core(Loop* loop, TransportHandler* handler, const TcpOptions& options)
      : shared_(loop, handler, options),
        interval_(tcp_tick_interval(options)),
        tick_([this] { tick(); }),
        listener_(&shared_, this) {
    loop->arm(&tick_, loop->now() + interval_);
  }
  ~Core() { TERRACE_CHECK(closed_ && shared_.peer_of_op.empty()); }

  StatusOr<uint16_t> listen(Fd bound,
                            std::function<bool(std::span<const std::byte, 16>)> secret_known);
  StatusOr<PeerId> connect(const std::string& address, const SessionSecret& secret,
                           uint32_t connections, Nanos deadline, Op* op, const TlsPeer& tls,
                           DataConnections data);
  void close(Op* op);
  TcpPeer* find(PeerId id) const {
    const auto it = peers_.find(static_cast<uint64_t>(id));
    return it == peers_.end() ? nullptr : it->second.get();
  }
  bool borrows(RegionId region) const;
  Status unregister_region(RegionId region);
  void cancel(Op* op);
  TcpShared& shared() { return shared_; }

  // TcpPeer::Host
  void schedule_pump(TcpPeer* peer) override;
  void schedule_finish(TcpPeer* peer) override;
  void schedule_ticks(TcpPeer* peer) override;

  // TcpListener::Host
  bool secret_known(const SessionSecret& secret) override { return secret_known_(secret); }
  Status may_open(const SessionSecret& secret) override;
  void open(const Hello& hello, TcpListener::Connections connections) override;
  Status may_join(const Hello& hello) override;
  void join(const Hello& hello, std::unique_ptr<TcpConnection> connection) override;
  void schedule_reap() override;

 private:
  Status check_room() const;
  TcpPeer* add_peer(const SessionSecret& secret, uint32_t connections);
  void pump();
  void reap();
  void tick();
  void finish_close();

  TcpShared shared_;
  const Nanos interval_;
  Timer tick_;
  TcpListener listener_;
  std::function<bool(std::span<const std::byte, 16>)> secret_known_;
  std::unordered_map<uint64_t, std::unique_ptr<TcpPeer>> peers_;
  std::unordered_map<SessionSecret, TcpPeer*, SecretHash> accepted_;
  // These three may name peers that are gone.
  std::vector<uint64_t> to_pump_;
  std::vector<PeerId> to_finish_;
  std::vector<PeerId> to_tick_;
  bool pump_scheduled_ = false;
  bool reap_scheduled_ = false;
  bool closing_ = false;
  bool closed_ = false;
  Op* close_op_ = nullptr;
};

StatusOr<uint16_t> TcpTransport::Core::listen(
    Fd bound, std::function<bool(std::span<const std::byte, 16>)> secret_known_of_hello) {
  TERRACE_CHECK(!secret_known_ && !closing_);
  TERRACE_ASSIGN_OR_RETURN(const uint16_t port, listener_.listen(std::move(bound)));
  secret_known_ = std::move(secret_known_of_hello);
  return port;
}

Status TcpTransport::Core::check_room() const {
  if (peers_.size() < shared_.options.peers_max) return ok_status();
  return error(StatusCode::kResourceExhausted,
               "too many peers: tcp_peers_max is " + std::to_string(shared_.options.peers_max));
}

TcpPeer* TcpTransport::Core::add_peer(const SessionSecret& secret, uint32_t connections) {
  const PeerId id = make_peer_id(TransportKind::tcp);
  std::unique_ptr<TcpPeer>& peer = peers_[static_cast<uint64_t>(id)];
  peer = std::make_unique<TcpPeer>(id, secret, connections, &shared_, this);
  return peer.get();
}

StatusOr<PeerId> TcpTransport::Core::connect(const std::string& address,
                                             const SessionSecret& secret, uint32_t connections,
                                             Nanos deadline, Op* op, const TlsPeer& tls,
                                             DataConnections data) {
  if (closing_) return error(StatusCode::kUnavailable, "the transport is closing");
  if (connections < 2 || connections > kConnectionsPerSessionMax) {
    return error(StatusCode::kInvalidArgument,
                 "a session has 2 to " + std::to_string(kConnectionsPerSessionMax) +
                     " connections, not " + std::to_string(connections));
  }
  TERRACE_RETURN_IF_ERROR(check_room());
  TERRACE_ASSIGN_OR_RETURN(const SocketAddress parsed, parse_address(address));
  TcpPeer* const peer = add_peer(secret, connections);
  const PeerId id = peer->id();
  const Status started = peer->connect({.address = parsed, .tls = tls, .data = data}, deadline, op);
  if (started.ok()) return id;
  peers_.erase(static_cast<uint64_t>(id));
  return started;
}

Status TcpTransport::Core::may_open(const SessionSecret& secret) {
  if (closing_) return StatusCode::kUnavailable;
  TERRACE_RETURN_IF_ERROR(check_room());
  if (!accepted_.contains(secret)) return ok_status();
  return error(StatusCode::kAlreadyExists, "this session is connected already");
}

void TcpTransport::Core::open(const Hello& hello, TcpListener::Connections connections) {
  TcpPeer* const peer = add_peer(hello.secret, hello.connections);
  accepted_[hello.secret] = peer;
  peer->open(std::move(connections));
  shared_.handler->on_peer(peer->id(), hello.secret);
}

Status TcpTransport::Core::may_join(const Hello& hello) {
  const auto it = accepted_.find(hello.secret);
  if (it == accepted_.end()) return StatusCode::kUnauthenticated;
  return it->second->may_join(hello);
}

void TcpTransport::Core::join(const Hello& hello, std::unique_ptr<TcpConnection> connection) {
  accepted_.at(hello.secret)->join(std::move(connection));
}

void TcpTransport::Core::schedule_finish(TcpPeer* peer) {
  to_finish_.push_back(peer->id());
  schedule_reap();
}

void TcpTransport::Core::schedule_ticks(TcpPeer* peer) {
  if (!std::exchange(peer->ticks_scheduled, true)) to_tick_.push_back(peer->id());
}

void TcpTransport::Core::schedule_pump(TcpPeer* peer) {
  if (std::exchange(peer->pump_scheduled, true)) return;
  to_pump_.push_back(static_cast<uint64_t>(peer->id()));
  if (!std::exchange(pump_scheduled_, true)) shared_.loop->defer([this] { pump(); });
}

/// Runs once per turn, so that frames that were queued together are sent together. The messages of
/// all peers are sent before all data.
void TcpTransport::Core::pump() {
  pump_scheduled_ = false;
  const std::vector<uint64_t> ids = std::exchange(to_pump_, {});
  for (const uint64_t id : ids) {
    TcpPeer* peer = find(static_cast<PeerId>(id));
    if (peer == nullptr) continue;
    peer->pump_scheduled = false;
    peer->pump_messages();
  }
  for (const uint64_t id : ids) {
    if (TcpPeer* peer = find(static_cast<PeerId>(id))) peer->pump_data();
  }
  if (closing_) schedule_reap();
}

void TcpTransport::Core::schedule_reap() {
  if (!std::exchange(reap_scheduled_, true)) shared_.loop->defer([this] { reap(); });
}

void TcpTransport::Core::reap() {
  reap_scheduled_ = false;
  listener_.reap();
  for (const PeerId id : std::exchange(to_finish_, {})) {
    const auto it = peers_.find(static_cast<uint64_t>(id));
    if (it == peers_.end()) continue;
    // Removed from the tables first, because its last callbacks must not find it.
    const std::unique_ptr<TcpPeer> peer = std::move(it->second);
    peers_.erase(it);
    const auto accepted = accepted_.find(peer->secret());
    if (accepted != accepted_.end() && accepted->second == peer.get()) accepted_.erase(accepted);
    peer->finish();
  }
  if (closing_) finish_close();
}

void TcpTransport::Core::tick() {
  shared_.loop->arm(&tick_, shared_.loop->now() + interval_);
  listener_.tick(interval_);
  for (const PeerId id : std::exchange(to_tick_, {})) {
    TcpPeer* peer = find(id);
    if (peer == nullptr) continue;
    peer->ticks_scheduled = false;
    if (peer->tick(interval_)) schedule_ticks(peer);
  }
}

/// Whether an operation of this side uses the region. RegionTable knows the operations of peers.
bool TcpTransport::Core::borrows(RegionId region) const {
  const std::span<std::byte> memory = shared_.regions.find(region);
  return !memory.empty() && std::ranges::any_of(to_tick_, [this, memory](PeerId id) {
    const TcpPeer* peer = find(id);
    return peer != nullptr && peer->borrows(memory);
  });
}

Status TcpTransport::Core::unregister_region(RegionId region) {
  if (borrows(region)) {
    return error(StatusCode::kFailedPrecondition,
                 "region " + std::to_string(static_cast<uint64_t>(region)) +
                     " is used by an operation of this side; cancel it and wait");
  }
  return shared_.regions.remove(region);
}

void TcpTransport::Core::cancel(Op* op) {
  const auto it = shared_.peer_of_op.find(op);
  if (it == shared_.peer_of_op.end()) return;
  if (TcpPeer* peer = find(it->second)) peer->cancel(op);
}

void TcpTransport::Core::close(Op* op) {
  TERRACE_CHECK(!closing_);
  closing_ = true;
  close_op_ = op;
  listener_.close();
  for (const auto& [id, peer] : peers_) {
    peer->close(CloseReason::closed_here, error(StatusCode::kUnavailable, "closed by this side"));
  }
  schedule_reap();
}

void TcpTransport::Core::finish_close() {
  if (!peers_.empty() || !listener_.drained() || pump_scheduled_ || reap_scheduled_) return;
  // The scheduler is empty, but its deferred call may still be pending.
  if (shared_.scheduler.scheduled()) return schedule_reap();
  if (std::exchange(closed_, true)) return;
  shared_.loop->disarm(&tick_);
  shared_.loop->defer(close_op_, ok_status());
}

TcpTransport::TcpTransport(Loop* loop, TransportHandler* handler, const TcpOptions& options)
    : core_(std::make_unique<Core>(loop, handler, options)) {}
TcpTransport::~TcpTransport() = default;

StatusOr<uint16_t> TcpTransport::listen(
    Fd bound, std::function<bool(std::span<const std::byte, 16>)> secret_known) {
  return core_->listen(std::move(bound), std::move(secret_known));
}

StatusOr<uint16_t> TcpTransport::listen(
    const std::string& address, std::function<bool(std::span<const std::byte, 16>)> secret_known) {
  TERRACE_ASSIGN_OR_RETURN(const SocketAddress parsed, parse_address(address));
  Fd bound;
  if (const int failed = bind_tcp_socket(parsed, &bound); failed != 0) {
    return error(StatusCode::kUnavailable, errno_status(failed, "bind " + address).message());
  }
  return listen(std::move(bound), std::move(secret_known));
}

StatusOr<PeerId> TcpTransport::connect(const std::string& address, std::array<std::byte, 16> secret,
                                       uint32_t connections, Nanos deadline, Op* op,
                                       const TlsPeer& tls, DataConnections data) {
  return core_->connect(address, secret, connections, deadline, op, tls, data);
}

Status TcpTransport::open_data_connections(PeerId peer_id, Op* op) {
  TcpPeer* peer = core_->find(peer_id);
  return peer == nullptr ? not_connected() : peer->open_data_connections(op);
}

void TcpTransport::close(Op* op) {
  core_->close(op);
}
const TcpMetrics& TcpTransport::metrics() const {
  return core_->shared().metrics;
}

StatusOr<RegionId> TcpTransport::register_region(std::span<std::byte> memory) {
  return core_->shared().regions.add(memory);
}
void TcpTransport::when_prepared(RegionId region, Op* op) {
  core_->shared().loop->defer(op, core_->shared().regions.check(region));
}
Status TcpTransport::unregister_region(RegionId region) {
  return core_->unregister_region(region);
}

bool TcpTransport::region_in_use(RegionId region) const {
  return core_->borrows(region) || core_->shared().regions.pinned(region);
}

Status TcpTransport::send_message(PeerId to, const Message& message) {
  TcpPeer* peer = core_->find(to);
  return peer == nullptr ? Status(StatusCode::kUnavailable) : peer->send_message(message);
}
Status TcpTransport::write(PeerId to, const Write& write, Op* op) {
  TcpPeer* peer = core_->find(to);
  return peer == nullptr ? Status(StatusCode::kUnavailable) : peer->write(write, op);
}
Status TcpTransport::read(PeerId from, const Read& read, Op* op) {
  TcpPeer* peer = core_->find(from);
  return peer == nullptr ? Status(StatusCode::kUnavailable) : peer->read(read, op);
}
void TcpTransport::cancel(Op* op) {
  core_->cancel(op);
}

void TcpTransport::quiesce(PeerId peer_id, uint64_t tag, Op* op) {
  if (TcpPeer* peer = core_->find(peer_id)) return peer->quiesce(tag, op);
  core_->shared().loop->defer(op, ok_status());  // a closed peer accesses no memory
}

uint64_t TcpTransport::queued_bytes(PeerId peer_id) const {
  const TcpPeer* peer = core_->find(peer_id);
  return peer == nullptr ? 0 : peer->queued_bytes();
}

void TcpTransport::close_peer(PeerId peer_id, Status why) {
  if (TcpPeer* peer = core_->find(peer_id)) peer->close(CloseReason::closed_here, std::move(why));
}
}  // namespace terrace
