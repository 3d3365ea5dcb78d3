#include "server/node/requests/pacer.h"

#include <algorithm>
#include <limits>
#include <utility>

#include "base/check.h"

namespace terrace {
namespace {

constexpr Nanos kTickPeriod = milliseconds(1);
constexpr double kSlowFactor = 8;
constexpr double kBurstSeconds = 0.02;  // for tenants with a limit

double seconds_of(Nanos duration) {
  return static_cast<double>(duration.count()) * 1e-9;
}
}  // namespace

const char* name_of(OpPriority priority) {
  switch (priority) {
    case OpPriority::load:
      return "load";
    case OpPriority::prefetch:
      return "prefetch";
    case OpPriority::store:
      return "store";
  }
  return "unknown";
}

StatusOr<OpPriority> priority_of(uint32_t priority) {
  if (priority < kPriorities) return static_cast<OpPriority>(priority);
  return error(StatusCode::kInvalidArgument,
               "priority " + std::to_string(priority) + " is unknown; 0 load, 1 prefetch, 2 store");
}

Pacer::Pacer(Loop* loop, PacerOptions options)
    : loop_(loop),
      options_(std::move(options)),
      turn_([this] { run(); }),
      tick_([this] { tick(); }) {
  for (const auto& [name, rate] : options_.tenant_bytes_per_s_max) {
    Tenant& tenant = tenants_[name];
    tenant.bytes_per_s_max = rate;
    tenant.refilled = loop_->now();
  }
}

Pacer::~Pacer() {
  TERRACE_CHECK(peers_.empty() && waiting_ == 0);
  loop_->disarm(&turn_);
  loop_->disarm(&tick_);
}

Pacer::Peer& Pacer::peer_of(PacedFlow* flow) {
  return peers_.at(static_cast<uint64_t>(flow->peer_));
}

uint64_t Pacer::in_flight() const {
  uint64_t bytes = 0;
  for (const PriorityQueue& queue : queues_) bytes += queue.in_flight;
  return bytes;
}

std::list<Pacer::TenantQueue>::iterator Pacer::tenant_queue_of(const PacedFlow* flow,
                                                               PriorityQueue* queue) {
  return std::find_if(
      queue->tenants.begin(), queue->tenants.end(),
      [&](const TenantQueue& tenant_queue) { return tenant_queue.tenant == flow->tenant_; });
}

void Pacer::enqueue(PacedFlow* flow) {
  PriorityQueue& queue = queues_[static_cast<size_t>(flow->priority_)];
  // A priority that was idle starts at the current virtual time: it neither saves up unused share
  // nor owes any.
  if (queue.tenants.empty()) queue.tag = std::max(queue.tag, virtual_time_);
  const auto tenant_queue = tenant_queue_of(flow, &queue);
  if (tenant_queue != queue.tenants.end()) {
    auto position = tenant_queue->flows.end();
    if (flow->priority_ == OpPriority::store) {
      position =
          std::ranges::upper_bound(tenant_queue->flows, flow->sequence_, {}, &PacedFlow::sequence_);
    }
    tenant_queue->flows.insert(position, flow);
  } else {
    queue.tenants.push_back({flow->tenant_, {flow}});
  }
  flow->state_ = PacedFlow::State::waiting;
}

void Pacer::remove(PacedFlow* flow) {
  if (flow->state_ == PacedFlow::State::blocked) {
    std::erase(peer_of(flow).blocked, flow);
  } else {
    PriorityQueue& queue = queues_[static_cast<size_t>(flow->priority_)];
    const auto tenant_queue = tenant_queue_of(flow, &queue);
    TERRACE_CHECK(tenant_queue != queue.tenants.end());
    std::erase(tenant_queue->flows, flow);
    if (tenant_queue->flows.empty()) queue.tenants.erase(tenant_queue);
  }
  --waiting_;
  metrics_.waiting[static_cast<size_t>(flow->priority_)].sub();
  flow->state_ = PacedFlow::State::idle;
}

void Pacer::refill(Tenant* tenant) const {
  const double burst = static_cast<double>(tenant->bytes_per_s_max) * kBurstSeconds;
  const double more =
      seconds_of(loop_->now() - tenant->refilled) * static_cast<double>(tenant->bytes_per_s_max);
  tenant->tokens = std::min(tenant->tokens + more, burst);
  tenant->refilled = loop_->now();
}

/// Returns the first flow whose tenant and peer have room. Tenants take turns.
PacedFlow* Pacer::next_of(PriorityQueue* queue) {
  for (size_t left = queue->tenants.size(); left > 0; --left) {
    queue->tenants.splice(queue->tenants.end(), queue->tenants, queue->tenants.begin());
    TenantQueue& tenant_queue = queue->tenants.back();
    if (tenant_queue.tenant->bytes_per_s_max > 0) refill(tenant_queue.tenant);
    PacedFlow* found = nullptr;
    const bool capped = tenant_queue.tenant->bytes_per_s_max > 0 && tenant_queue.tenant->tokens < 0;
    while (!capped && !tenant_queue.flows.empty() && found == nullptr) {
      PacedFlow* const flow = tenant_queue.flows.front();
      tenant_queue.flows.pop_front();
      Peer& peer = peer_of(flow);
      const bool full = peer.total() > 0 && peer.total() + flow->wanted_ > options_.slow_peer_bytes;
      if (peer.slow && full) {
        flow->state_ = PacedFlow::State::blocked;
        peer.blocked.push_back(flow);
      } else {
        found = flow;
      }
    }
    if (tenant_queue.flows.empty()) queue->tenants.pop_back();
    if (found != nullptr) return found;
  }
  return nullptr;
}

bool Pacer::has_its_share(const PriorityQueue& queue) const {
  const bool stores = &queue == &queues_[static_cast<size_t>(OpPriority::store)];
  return stores && queue.in_flight >= options_.window_bytes / 2;
}

/// Grants the only request there is, if the window has room. Most need no queue for that.
void Pacer::grant_or_enqueue(PacedFlow* flow) {
  PriorityQueue& queue = queues_[static_cast<size_t>(flow->priority_)];
  const bool alone = waiting_ == 1 && has_room();
  if (alone && !has_its_share(queue) && flow->tenant_->bytes_per_s_max == 0 &&
      !peer_of(flow).slow) {
    queue.tag = std::max(queue.tag, virtual_time_);
    return grant(flow);
  }
  enqueue(flow);
  if (alone && next() == flow) grant(flow);
}

PacedFlow* Pacer::next() {
  std::array<PriorityQueue*, kPriorities> order{};
  for (size_t i = 0; i < kPriorities; ++i) order[i] = &queues_[i];
  std::ranges::sort(order, {}, [](const PriorityQueue* q) { return std::pair(q->tag, q); });
  for (size_t i = 0; i < kPriorities; ++i) {
    PriorityQueue* const queue = order[i];
    if (queue->tenants.empty()) continue;
    if (has_its_share(*queue)) continue;
    PacedFlow* const flow = next_of(queue);
    if (flow == nullptr) continue;
    // A priority whose flows cannot move now does not save up its share.
    for (size_t passed = 0; passed < i; ++passed) {
      order[passed]->tag = std::max(order[passed]->tag, queue->tag);
    }
    return flow;
  }
  return nullptr;
}

void Pacer::grant(PacedFlow* flow) {
  const auto l = static_cast<size_t>(flow->priority_);
  PriorityQueue& queue = queues_[l];
  virtual_time_ = std::max(virtual_time_, queue.tag);
  queue.tag += static_cast<double>(flow->wanted_) / options_.weights[l];
  if (flow->tenant_->bytes_per_s_max > 0) {
    flow->tenant_->tokens -= static_cast<double>(flow->wanted_);
  }
  Peer& peer = peer_of(flow);
  account(&peer);
  peer.in_flight[l] += flow->wanted_;
  if (!peer.slow) queue.in_flight += flow->wanted_;
  --waiting_;
  metrics_.waiting[l].sub();
  metrics_.granted_bytes[l].add(flow->wanted_);
  metrics_.in_flight_bytes.set(in_flight());
  flow->state_ = PacedFlow::State::granted;
}

void Pacer::schedule() {
  if (waiting_ == 0) return;
  if (!turn_.armed()) loop_->arm(&turn_, loop_->now());
}

/// Grants requests while the window has room. Each flow requests its next bytes inside resume_(),
/// so that its queue does not become empty in between.
void Pacer::run() {
  if (tick_.armed()) end_period_if_due();
  while (waiting_ > 0 && has_room()) {
    PacedFlow* const flow = next();
    if (flow == nullptr) break;
    grant(flow);
    flow->resume_();
    if (flow->state_ == PacedFlow::State::granted) flow->stop();
  }
  if (waiting_ == 0) return loop_->disarm(&tick_);
  // No flow waited for a while. The counts of that time say nothing about how peers share the
  // window.
  if (loop_->now() - ticked_ > options_.slow_after) begin_period();
  // Only token buckets need short ticks. Each tick wakes the loop, so a call of this function
  // postpones it.
  const bool buckets = !options_.tenant_bytes_per_s_max.empty();
  loop_->arm(&tick_, loop_->now() + (buckets ? kTickPeriod : options_.slow_after));
}

/// Runs while flows wait: refills the token buckets and finds slow peers.
void Pacer::tick() {
  end_period_if_due();
  run();
}

void Pacer::end_period_if_due() {
  ticked_ = loop_->now();
  if (ticked_ - period_began_ >= options_.slow_after) {
    classify_peers();
    period_began_ = ticked_;
  }
}

void Pacer::begin_period() {
  for (auto& [id, peer] : peers_) {
    account(&peer);
    peer.moved = 0;
    peer.byte_seconds = 0;
  }
  period_began_ = loop_->now();
  ticked_ = period_began_;
}

void Pacer::account(Peer* peer) const {
  const Nanos now = loop_->now();
  peer->byte_seconds += static_cast<double>(peer->total()) * seconds_of(now - peer->changed);
  peer->changed = now;
}

void Pacer::classify_peers() {
  constexpr double kNever = std::numeric_limits<double>::infinity();
  double fastest = kNever;
  for (auto& [id, peer] : peers_) {
    account(&peer);
    if (peer.moved > 0) {
      fastest = std::min(fastest, peer.byte_seconds / static_cast<double>(peer.moved));
    }
  }
  const double floor = seconds_of(options_.slow_after);
  const double limit =
      fastest < kNever ? std::max(floor, kSlowFactor * fastest) : kSlowFactor * floor;
  for (auto& [id, peer] : peers_) {
    if (peer.byte_seconds == 0) continue;
    // No byte of this peer has arrived yet, so its bytes have been in flight for at least this
    // long. The count continues in the next period.
    const uint64_t bytes = peer.moved > 0 ? peer.moved : peer.total();
    if (bytes > 0) set_slow(&peer, peer.byte_seconds / static_cast<double>(bytes) > limit);
    if (peer.moved == 0 && bytes > 0) continue;
    peer.moved = 0;
    peer.byte_seconds = 0;
  }
}

void Pacer::set_slow(Peer* peer, bool slow) {
  if (slow == peer->slow) return;
  peer->slow = slow;
  for (size_t l = 0; l < kPriorities; ++l) {
    if (slow) {
      queues_[l].in_flight -= peer->in_flight[l];
    } else {
      queues_[l].in_flight += peer->in_flight[l];
    }
  }
  if (slow) return metrics_.slow_peers.add();
  metrics_.slow_peers.sub();
  for (PacedFlow* blocked : std::exchange(peer->blocked, {})) enqueue(blocked);
}

void Pacer::release(PacedFlow* flow, uint64_t bytes, bool arrived) {
  const auto l = static_cast<size_t>(flow->priority_);
  Peer& peer = peer_of(flow);
  TERRACE_CHECK(peer.in_flight[l] >= bytes);
  account(&peer);
  peer.in_flight[l] -= bytes;
  if (!peer.slow) queues_[l].in_flight -= bytes;
  // After a refund, flows that the transport has refused would only wake each other.
  if (arrived || peer.total() == 0) {
    for (PacedFlow* blocked : std::exchange(peer.blocked, {})) enqueue(blocked);
  }
  metrics_.in_flight_bytes.set(in_flight());
  schedule();
}

void Pacer::completed(PacedFlow* flow, uint64_t bytes) {
  peer_of(flow).moved += bytes;
  release(flow, bytes, true);
}

/// Undoes a grant.
void Pacer::refund(PacedFlow* flow, uint64_t bytes) {
  const auto l = static_cast<size_t>(flow->priority_);
  queues_[l].tag -= static_cast<double>(bytes) / options_.weights[l];
  metrics_.granted_bytes[l].sub(bytes);
  if (flow->tenant_->bytes_per_s_max > 0) flow->tenant_->tokens += static_cast<double>(bytes);
  release(flow, bytes, false);
}

PacedFlow::PacedFlow(Pacer* pacer, OpPriority priority, const std::string& tenant, PeerId peer,
                     std::function<void()> resume)
    : pacer_(pacer),
      priority_(priority),
      sequence_(pacer->next_sequence_++),
      peer_(peer),
      resume_(std::move(resume)),
      tenant_(&pacer->tenants_[tenant]),
      tenant_name_(tenant) {
  ++tenant_->flows;
  ++pacer_->peers_[static_cast<uint64_t>(peer_)].flows;
}

PacedFlow::~PacedFlow() {
  stop();
  if (acquired_ > 0) completed(acquired_);
  const auto peer = pacer_->peers_.find(static_cast<uint64_t>(peer_));
  if (--peer->second.flows == 0) {
    if (peer->second.slow) pacer_->metrics_.slow_peers.sub();
    pacer_->peers_.erase(peer);
  }
  if (--tenant_->flows == 0 && tenant_->bytes_per_s_max == 0) {
    pacer_->tenants_.erase(tenant_name_);
  }
}

bool PacedFlow::acquire(uint64_t bytes) {
  TERRACE_CHECK(bytes > 0);
  if (state_ == State::granted && wanted_ != bytes) stop();  // the flow now requests another size
  if (state_ == State::idle) {
    wanted_ = bytes;
    ++pacer_->waiting_;
    pacer_->metrics_.waiting[static_cast<size_t>(priority_)].add();
    pacer_->grant_or_enqueue(this);
  }
  if (state_ != State::granted) {
    pacer_->schedule();
    return false;
  }
  state_ = State::idle;
  acquired_ += bytes;
  return true;
}

void PacedFlow::completed(uint64_t bytes) {
  TERRACE_CHECK(acquired_ >= bytes);
  acquired_ -= bytes;
  pacer_->completed(this, bytes);
}

void PacedFlow::refund(uint64_t bytes) {
  TERRACE_CHECK(acquired_ >= bytes);
  acquired_ -= bytes;
  pacer_->refund(this, bytes);
}

bool PacedFlow::wait_for_peer(uint64_t bytes) {
  TERRACE_CHECK(state_ == State::idle);
  Pacer::Peer& peer = pacer_->peer_of(this);
  if (peer.total() == 0) return false;
  wanted_ = bytes;
  ++pacer_->waiting_;
  pacer_->metrics_.waiting[static_cast<size_t>(priority_)].add();
  state_ = State::blocked;
  peer.blocked.push_back(this);
  return true;
}

void PacedFlow::stop() {
  if (state_ == State::idle) return;
  if (state_ != State::granted) {
    pacer_->remove(this);
    return;
  }
  state_ = State::idle;
  pacer_->refund(this, wanted_);
}
}  // namespace terrace
