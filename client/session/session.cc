#include "client/session/session.h"

#include <algorithm>
#include <utility>

#include "base/system/host.h"

namespace terrace {
namespace {

constexpr Nanos kRetryFirst = milliseconds(20);
constexpr Nanos kRetryLongest = milliseconds(500);
constexpr Nanos kRetryOfFullNodeLongest = seconds(8);
constexpr Nanos kProbeTimeout = seconds(2);
constexpr Nanos kMailboxRetry = milliseconds(1);
constexpr uint32_t kBackoffDoublingsMax = 5;
constexpr Nanos kAvoidShm = seconds(60);     // after shared memory failed
constexpr Nanos kShortSession = seconds(2);  // a session this short counts as a failure
constexpr uint32_t kShortSessionsMax = 2;
}  // namespace

NodeSession::NodeSession(const Parts& parts, std::string endpoint, const ClientConfig& config)
    : parts_(parts),
      config_(config),
      endpoint_(std::move(endpoint)),
      retry_([this] { begin_attempt(); }),
      skip_timer_([this] { skip_unless_up(); }),
      answer_timer_([this] {
        drop(error(StatusCode::kUnavailable, "node " + endpoint_ + " has stopped answering"));
      }),
      connected_op_(this),
      // Sessions that begin together must not retry together.
      prng_(static_cast<uint64_t>(parts.loop->now().count()) + parts.node) {}

NodeSession::~NodeSession() {
  parts_.loop->disarm(&retry_);
  parts_.loop->disarm(&skip_timer_);
  parts_.loop->disarm(&answer_timer_);
  parts_.loop->disarm(&slow_timer_);
}

void NodeSession::connect(bool opening) {
  if (state() != State::idle) return;
  set_state(State::connecting);
  failures_ = 0;
  if (parts_.listener->has_other_nodes() && !opening) {
    parts_.loop->arm(&skip_timer_, parts_.loop->now() + kOtherNodesTimeout);
  }
  if (!std::exchange(active_, true)) begin_attempt();
}

void NodeSession::disconnect() {
  if (state() == State::idle || state() == State::closed) return;
  const Status why = error(StatusCode::kUnavailable, "the client has left node " + endpoint_);
  const bool was_up = up();
  set_state(State::idle);
  watch_ = {};
  if (was_up) parts_.transports->all.close_peer(peer_, why);
  parts_.listener->session_skipped(parts_.node, why);
}

void NodeSession::leave() {
  if (up() && !in_use() && parts_.listener->has_session_besides(parts_.node)) disconnect();
}

void NodeSession::become_inactive() {
  active_ = false;
  parts_.control->disconnect();
  parts_.worker->rest();
}

void NodeSession::begin_use() {
  ++uses_;
  last_used_ = parts_.loop->now();
  connect(false);
}

void NodeSession::close() {
  set_state(State::closed);
  parts_.loop->disarm(&retry_);
}

void NodeSession::skip_unless_up() {
  if (state() != State::connecting) return;
  set_state(State::skipped);
  parts_.listener->session_skipped(
      parts_.node, error(StatusCode::kUnavailable, "node " + endpoint_ + " does not answer"));
}

NodeInfo NodeSession::info() const {
  const std::lock_guard lock(mutex_);
  NodeInfo info = node_;
  info.endpoint = endpoint_;
  info.up = up();
  return info;
}

/// The first attempt has all the time of open(). A later one must not keep the worker busy for
/// long. But every second one of those that time out gets more, or a slow link would never connect.
Nanos NodeSession::attempt_timeout() const {
  const Nanos longest = config_.open_timeout;
  return first_ || (timeouts_ > 0 && timeouts_ % 2 == 0) ? longest
                                                         : std::min(longest, kProbeTimeout);
}

void NodeSession::begin_attempt() {
  if (state() == State::idle) return become_inactive();
  const Nanos timeout = attempt_timeout();
  const Status posted = parts_.worker->post([this, timeout] { negotiate(timeout); });
  if (!posted.ok()) failed(posted);
}

void NodeSession::negotiate(Nanos timeout) {
  const StatusOr<SessionOffer> offer = open_all(timeout);
  while (!parts_.loop->post([this, offer] { session_opened(offer); }).ok()) {
    if (!parts_.worker->pause(kMailboxRetry)) return;
  }
}

StatusOr<SessionOffer> NodeSession::open_all(Nanos timeout) {
  TERRACE_ASSIGN_OR_RETURN(
      const SessionOffer offer,
      parts_.control->open_session(config_.tenant, parts_.listener->cluster_epoch(), timeout));
  secret_ = offer.secret;
  for (const OpenedNamespaces::Listed& listed : parts_.namespaces->all()) {
    StatusOr<uint32_t> remote_id = parts_.control->open_namespace(offer.secret, listed.info->name,
                                                                  listed.info->canonical, timeout);
    if (!remote_id.ok() && (remote_id.status().code() == StatusCode::kUnavailable ||
                            remote_id.status().code() == StatusCode::kDeadlineExceeded)) {
      return remote_id.status();
    }
    // Any other error concerns only this namespace, and its operations report it.
    parts_.namespaces->set_remote_id(listed.ns, parts_.node, std::move(remote_id));
  }
  return offer;
}

void NodeSession::session_opened(StatusOr<SessionOffer> offer) {
  if (state() == State::closed) return;
  if (!offer.ok()) return failed(offer.status());
  if (offer->node.boot_id != offer_.node.boot_id) leaves_rail_ = false;
  offer_ = *std::move(offer);
  connect_by_ = parts_.loop->now() + attempt_timeout();
  address_ = 0;
  // Also for the host's node, so that a client without a card fails where it starts.
  if (!parts_.transports->rdma_status.ok()) return failed(parts_.transports->rdma_status);
  const Status shm = config_.data_path == DataPath::tcp || parts_.transports->rdma_on_own_host
                         ? error(StatusCode::kUnavailable, "not asked")
                         : shm_possible();
  if (config_.data_path == DataPath::rdma && !shm.ok()) return exchange_queue_pairs();
  if (config_.data_path == DataPath::shm && !shm.ok()) return failed(shm);
  trying_ = shm.ok() ? DataPath::shm : DataPath::tcp;
  const StatusOr<PeerId> peer = trying_ == DataPath::shm ? connect_shm() : connect_tcp();
  if (!peer.ok()) return connect_failed(peer.status());
  peer_ = *peer;
}

Status NodeSession::shm_possible() const {
  const auto no = [this](const char* why) {
    return error(StatusCode::kFailedPrecondition, "node " + endpoint_ + why);
  };
  if (offer_.shm_socket.empty()) return no(" offers no shared memory: see its option shm");
  const std::string here = host_identity(offer_.shm_socket.front() == '@');
  if (here.empty() || here != offer_.shm_host) {
    return no(" is on another host, or its socket in another network namespace");
  }
  const bool avoid = config_.data_path != DataPath::shm && parts_.loop->now() < avoid_shm_until_;
  return avoid ? no(" is reached over the network for a while: shared memory failed") : ok_status();
}

StatusOr<PeerId> NodeSession::connect_tcp() {
  // The addresses share the time that is left.
  const Nanos now = parts_.loop->now();
  const auto left = static_cast<int64_t>(offer_.data_addresses.size() - address_);
  // After data connections have failed, the node is not up until they work. Otherwise its lookups
  // would promise hits that cannot be loaded.
  lacks_data_connections_ =
      config_.data_connections_on_demand && offer_.takes_data_on_demand && !data_opened_.failed;
  return parts_.transports->tcp.connect(
      offer_.data_addresses.at(address_), offer_.secret, config_.data_connections + 1,
      now + (connect_by_ - now) / left, &connected_op_, offer_.tls,
      lacks_data_connections_ ? DataConnections::on_demand : DataConnections::at_once);
}

Status NodeSession::open_data_connections() {
  if (trying_ != DataPath::tcp || !lacks_data_connections_) return ok_status();
  lacks_data_connections_ = false;
  Status begun = parts_.transports->tcp.open_data_connections(peer_, &data_opened_);
  data_opened_.failed = !begun.ok();
  return begun;
}

bool NodeSession::try_next_address(const Status& why) {
  if (address_ == 0) {
    address_failure_ = error(why.code(), "node " + endpoint_ + ": data port at " +
                                             offer_.data_addresses[0] + ": " + why.message());
  }
  while (++address_ < offer_.data_addresses.size()) {
    const StatusOr<PeerId> peer = connect_tcp();
    if (!peer.ok()) continue;
    peer_ = *peer;
    return true;
  }
  return false;
}

StatusOr<PeerId> NodeSession::connect_shm() {
  // Shared memory gets half of the time, so that some is left for TCP or RDMA.
  const Nanos left = connect_by_ - parts_.loop->now();
  const bool last = config_.data_path == DataPath::shm;
  return parts_.transports->shm.connect(offer_.shm_socket, offer_.shm_user, offer_.secret,
                                        last ? connect_by_ : connect_by_ - left / 2,
                                        &connected_op_);
}

/// Sends the client's queue pairs to the node on the worker thread, and receives the node's.
void NodeSession::exchange_queue_pairs() {
  trying_ = DataPath::rdma;
  RdmaTransport* const rdma = parts_.transports->rdma.get();
  const auto local =
      rdma->open(offer_.secret, offer_.rdma_paths_max, !std::exchange(leaves_rail_, false));
  if (!local.ok()) return failed(local.status());
  peer_ = local->peer;
  const Nanos timeout = connect_by_ - parts_.loop->now();
  const auto exchange = [this, rdma, secret = offer_.secret, offer = *local, timeout] {
    const StatusOr<std::string> remote = parts_.control->open_rdma(secret, offer.endpoint, timeout);
    const StatusOr<RdmaRoutes> routes =
        remote.ok() ? rdma->resolve_routes(offer, *remote) : remote.status();
    const auto received = [this, peer = offer.peer, routes,
                           endpoint = remote.ok() ? *remote : std::string()] {
      queue_pairs_received(peer, endpoint, routes);
    };
    while (!parts_.loop->post(received).ok()) {
      if (!parts_.worker->pause(kMailboxRetry)) return;
    }
  };
  const Status posted = parts_.worker->post(exchange);
  if (!posted.ok()) queue_pairs_received(peer_, "", posted);
}

void NodeSession::queue_pairs_received(PeerId peer, const std::string& endpoint,
                                       const StatusOr<RdmaRoutes>& routes) {
  RdmaTransport* const rdma = parts_.transports->rdma.get();
  if (state() == State::closed || !routes.ok()) {
    rdma->close_peer(peer, error(StatusCode::kCancelled, "no session"));
    if (!routes.ok()) failed(routes.status());
    return;
  }
  const Status begun = rdma->establish(peer, endpoint, connect_by_, &connected_op_, *routes);
  if (!begun.ok()) failed(begun);
}

/// Tries again with a new session, because the node may have used up the secret of this one.
void NodeSession::connect_failed(const Status& why) {
  if (trying_ == DataPath::tcp) return try_next_address(why) ? void() : failed(address_failure_);
  leaves_rail_ = trying_ == DataPath::rdma;
  // The node pairs the ports of a new session differently, so open() must not give up yet.
  const bool silent = trying_ == DataPath::rdma && why.code() == StatusCode::kUnavailable;
  if (silent && first_ && failures_ == 0) {
    ++failures_;
    return begin_attempt();
  }
  if (trying_ != DataPath::shm || config_.data_path == DataPath::shm) return failed(why);
  avoid_shm_until_ = parts_.loop->now() + kAvoidShm;
  begin_attempt();
}

void NodeSession::connected(Status result) {
  if (state() == State::closed) return;
  if (!result.ok()) return connect_failed(result);
  {
    const std::lock_guard lock(mutex_);
    node_ = offer_.node;
    node_.data_path = trying_;
  }
  has_peer_ = true;
  data_opened_.failed = false;
  if (state() == State::idle) {
    return parts_.transports->all.close_peer(peer_, error(StatusCode::kCancelled, "not needed"));
  }
  takes_prompts_ = offer_.takes_prompts;
  takes_prefetch_ = offer_.takes_prefetch;
  takes_reports_ = offer_.takes_reports;
  timeouts_ = refusals_ = 0;
  watch_.connected(parts_.loop->now());
  takes_packed_fetch_ = offer_.takes_packed_fetch;
  maps_save_ring_ = offer_.maps_save_ring;
  joins_ = offer_.joins;
  local_.store(trying_ == DataPath::shm, std::memory_order_relaxed);
  update_reach();
  was_up_.store(true, std::memory_order_relaxed);
  up_since_ = parts_.loop->now();
  if (epoch_ > 0) parts_.counters->reconnects.add();
  ++epoch_;
  record_message();
  parts_.loop->disarm(&skip_timer_);
  const bool was_skipped = state() == State::skipped;
  set_state(State::up);
  // The engine may have opened a namespace during this attempt, and passed the node by.
  if (was_skipped) {
    (void)parts_.worker->post([this] {
      for (const OpenedNamespaces::Listed& listed : parts_.namespaces->all()) {
        const Status known = parts_.namespaces->remote_id(listed.ns, parts_.node).status();
        if (known.code() != StatusCode::kUnavailable) continue;
        parts_.namespaces->set_remote_id(
            listed.ns, parts_.node,
            parts_.control->open_namespace(secret_, listed.info->name, listed.info->canonical,
                                           config_.open_timeout));
      }
    });
  }
  // First, so that Client::open() knows of the other members when it sees this answer.
  parts_.listener->session_up(parts_.node, std::exchange(offer_.cluster, std::nullopt));
  if (std::exchange(first_, false)) parts_.listener->first_attempt(parts_.node, ok_status());
}

void NodeSession::update_reach() {
  if (!has_peer_) return;
  const std::optional<RegionId>& region = parts_.transports->device_region;
  reaches_device_.store(
      region && trying_ == DataPath::rdma && parts_.transports->rdma->reaches(peer_, *region),
      std::memory_order_relaxed);
}

void NodeSession::failed(const Status& why) {
  if (state() == State::closed) return;
  ++failures_;
  timeouts_ = why.code() == StatusCode::kDeadlineExceeded ? timeouts_ + 1 : 0;
  refusals_ = why.code() == StatusCode::kResourceExhausted ? refusals_ + 1 : 0;
  watch_.failed(why.message(), parts_.loop->now());
  if (first_) {
    first_ = false;
    parts_.listener->first_attempt(parts_.node, why);
  }
  if (state() == State::idle) return become_inactive();
  const bool permanent =
      why.code() != StatusCode::kUnavailable && why.code() != StatusCode::kDeadlineExceeded;
  if (permanent || failures_ >= kFailuresMax) {
    set_state(State::skipped);
    parts_.listener->session_skipped(parts_.node, why);
  }
  retry_later();
}

void NodeSession::retry_later() {
  const uint32_t doublings = std::min(failures_, kBackoffDoublingsMax);
  Nanos longest = std::min<Nanos>(kRetryFirst * (1u << doublings), kRetryLongest);
  if (refusals_ > 0) {
    const uint32_t factor = 1u << std::min(refusals_ - 1, kBackoffDoublingsMax);
    longest = std::min<Nanos>(kRetryLongest * factor, kRetryOfFullNodeLongest);
  }
  // Half of the delay is random, so that many clients do not reconnect together.
  const auto half = static_cast<uint64_t>(longest.count() / 2);
  const Nanos wait(static_cast<int64_t>(half + prng_.below(half + 1)));
  parts_.loop->arm(&retry_, parts_.loop->now() + wait);
}

void NodeSession::record_message() {
  last_heard_ = parts_.loop->now();
  silent_since_ = Nanos(0);
  silent_expiries_ = 0;
  late_.store(false, std::memory_order_relaxed);
  if (answer_timer_.armed()) parts_.loop->disarm(&answer_timer_);
}

void NodeSession::set_slow(uint64_t bytes) {
  late_bytes_ = bytes;
  slow_.store(true, std::memory_order_relaxed);
  parts_.loop->arm(&slow_timer_, parts_.loop->now() + kSlowTime);
}

bool NodeSession::end_slow(uint64_t bytes) {
  if (!late_bytes_ || bytes <= *late_bytes_) return false;
  slow_.store(false, std::memory_order_relaxed);
  late_bytes_.reset();
  return true;
}

void NodeSession::set_avoided(bool avoided) {
  avoided_until_ = avoided ? parts_.loop->now() + kSlowTime : Nanos::min();
}

bool NodeSession::avoided() const {
  return parts_.loop->now() < avoided_until_;
}

void NodeSession::record_lookup(Nanos asked) {
  if (asked >= up_since_) watch_.answered(asked, parts_.loop->now(), config_.node_patience / 2);
}

void NodeSession::expect_answer() {
  if (up() && !awaits_answer())
    parts_.loop->arm(&answer_timer_, parts_.loop->now() + kAnswerTimeout);
}

void NodeSession::record_request() {
  if (silent_since_ == Nanos(0)) silent_since_ = parts_.loop->now();
}

void NodeSession::record_expiry(Nanos begun) {
  if (!up() || last_heard_ >= begun || silent_since_ == Nanos(0)) return;
  ++silent_expiries_;
  if (silent_expiries_ < kFailuresMax) return;
  if (parts_.loop->now() - silent_since_ < kSilenceMin) return;
  drop(error(StatusCode::kUnavailable, "node " + endpoint_ + " answered none of " +
                                           std::to_string(silent_expiries_) +
                                           " operations in a row"));
}

/// Ends the session with a silent node, and skips the node.
void NodeSession::drop(const Status& why) {
  if (!up()) return;
  failures_ = kFailuresMax;
  watch_.failed(why.message(), parts_.loop->now());
  set_state(State::skipped);
  parts_.transports->all.close_peer(peer_, why);
  parts_.listener->session_skipped(parts_.node, why);
}

bool NodeSession::peer_closed(PeerId peer) {
  if (peer != peer_ || !has_peer_) return false;  // connected() handles peers that never connected
  has_peer_ = false;
  if (state() == State::closed) return true;
  const bool is_short = parts_.loop->now() - up_since_ < kShortSession;
  short_sessions_ = trying_ == DataPath::shm && is_short ? short_sessions_ + 1 : 0;
  if (short_sessions_ >= kShortSessionsMax) avoid_shm_until_ = parts_.loop->now() + kAvoidShm;
  if (state() == State::up) {  // otherwise it was skipped for its silence, which has been counted
    failures_ = is_short || data_opened_.failed ? failures_ + 1 : 0;
    set_state(State::connecting);
    if (parts_.listener->has_other_nodes())
      parts_.loop->arm(&skip_timer_, parts_.loop->now() + kReconnectTimeout);
  }
  retry_later();
  return true;
}
}  // namespace terrace
