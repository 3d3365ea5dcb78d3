#include "storage/shared/single_flight.h"

#include <algorithm>
#include <string>
#include <utility>
#include <vector>

#include "base/check.h"
#include "base/identity.h"
#include "storage/shared/held_right.h"
#include "storage/shared/shared_tier.h"

namespace terrace {
namespace {

constexpr size_t kListMax = 65536;

/// Finds the newest object file of the key, which a node of release 0.4.0 may have just written.
StatusOr<SharedGeneration> look_for(SharedMedium* medium, const NamespaceDigest& ns,
                                    const ChunkKey& key) {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names,
                           medium->list(shared_folder_path(ns, shared_folder_of(key)), kListMax));
  SharedGeneration newest;
  for (const std::string& name : names) {
    const auto leaf = parse_shared_leaf(name);
    if (leaf && leaf->key == key) newest = std::max(newest, leaf->generation);
  }
  if (newest.number == 0) return StatusCode::kNotFound;
  return newest;
}
}  // namespace

HeldRight::HeldRight(HeldRight&& other) noexcept
    : from_(std::exchange(other.from_, nullptr)),
      ns_(other.ns_),
      key_(other.key_),
      token_(other.token_) {}

HeldRight::~HeldRight() {
  if (from_ != nullptr) from_->drop(ns_, key_, token_);
}

HeldRight& HeldRight::operator=(HeldRight&& other) noexcept {
  std::swap(from_, other.from_);
  std::swap(ns_, other.ns_);
  std::swap(key_, other.key_);
  std::swap(token_, other.token_);
  return *this;
}

/// The results of one poll of the medium.
struct SingleFlight::Poll {
  std::shared_ptr<SharedGeneration> there = std::make_shared<SharedGeneration>();
  std::shared_ptr<SharedLease> lease = std::make_shared<SharedLease>();
  std::shared_ptr<LeaseSight> seen = std::make_shared<LeaseSight>();
  Nanos since{0};
};

SingleFlight::SingleFlight(StoreParts& store) : store_(store), timer_([this] { tick(); }) {}

void SingleFlight::start() {
  store_.shared->on_published([this](NamespaceId ns, const ChunkKey& key) { published(ns, key); });
}

SingleFlight::~SingleFlight() {
  store_.loop->disarm(&timer_);
}

std::string SingleFlight::lease_name(const NamespaceDigest& ns, const ChunkKey& key) {
  return "generate-" + sha256(ns.hex() + key.hex()).hex();
}

Status SingleFlight::wait(NamespaceId ns, const ChunkKey& key, Nanos patience, Nanos hold_max,
                          HeldRight* right, Op* op) {
  TERRACE_CHECK(!*right);
  if (!store_.shared->present()) {
    return error(StatusCode::kUnavailable, "no shared tier: compute it");
  }
  if (store_.index.find(ns, key) != kNoEntry || store_.shared->find(ns, key)) {
    store_.metrics.shared.generations_found.add();
    store_.defer(op, ok_status());
    return ok_status();
  }
  if (stopped_ || !store_.shared->works(ns)) {
    return error(StatusCode::kUnavailable, "the shared tier does not answer: compute it");
  }
  if (waiters_ >= kWaitersMax) {
    return error(StatusCode::kResourceExhausted,
                 std::to_string(kWaitersMax) + " callers wait for chunks, the limit");
  }
  const Nanos now = store_.loop->now();
  ++waiters_;
  keys_[{ns, key}].waiters.push_back({now + patience, hold_max, right, op});
  if (!timer_.armed()) store_.loop->arm(&timer_, now);
  return ok_status();
}

void SingleFlight::cancel(const HeldRight* right, StatusCode why) {
  for (auto& [name, key] : keys_) {
    const auto it = std::find_if(key.waiters.begin(), key.waiters.end(),
                                 [&](const Waiter& waiter) { return waiter.right == right; });
    if (it == key.waiters.end()) continue;
    store_.defer(it->op, why);
    key.waiters.erase(it);
    --waiters_;
    return;
  }
}

void SingleFlight::stop() {
  stopped_ = true;
  for (auto& [name, key] : keys_) {
    for (const Waiter& waiter : std::exchange(key.waiters, {})) {
      --waiters_;
      store_.defer(waiter.op, StatusCode::kUnavailable);
    }
    if (key.token != 0) release(&key);
  }
}

void SingleFlight::tick() {
  const Nanos now = store_.loop->now();
  std::vector<std::pair<Nanos, ObjectName>> due;
  for (auto it = keys_.begin(); it != keys_.end();) {
    const ObjectName name = it->first;
    Key& key = it->second;
    expire(&key);
    if (!key.waiters.empty() && store_.index.find(name.ns, name.key) != kNoEntry) found(&key);
    if (!key.waiters.empty() && key.token == 0 && !store_.shared->works(name.ns)) {
      give_up(&key, error(StatusCode::kUnavailable, "it does not answer"));
    }
    if (key.token != 0) {
      renew(name, &key);
    } else if (!key.waiters.empty() && !key.polling && now >= key.poll_at) {
      due.emplace_back(key.poll_at, name);
    }
    const bool over = key.waiters.empty() && !key.polling && !key.renewing && key.token == 0;
    it = over ? keys_.erase(it) : std::next(it);
  }
  // The keys that have waited the longest are polled first.
  const size_t polls = std::min(due.size(), kPollsMax - polls_);
  std::partial_sort(due.begin(), due.begin() + static_cast<ptrdiff_t>(polls), due.end(),
                    [](const auto& a, const auto& b) { return a.first < b.first; });
  for (size_t i = 0; i < polls; ++i) poll(due[i].second, &keys_.at(due[i].second));
  if (!keys_.empty() && !stopped_) store_.loop->arm(&timer_, now + kTick);
}

void SingleFlight::expire(Key* key) {
  const Nanos now = store_.loop->now();
  for (auto it = key->waiters.begin(); it != key->waiters.end();) {
    if (it->until > now) {
      ++it;
      continue;
    }
    store_.metrics.shared.generations_late.add();
    store_.defer(it->op, error(StatusCode::kDeadlineExceeded, "nobody published it in time"));
    it = key->waiters.erase(it);
    --waiters_;
  }
}

/// Claims the lease, and then looks for the chunk. Its last holder has published the chunk and a
/// manifest before it released the lease.
void SingleFlight::poll(const ObjectName& name, Key* key) {
  const Poll poll{.since = store_.loop->now()};
  if (const auto it = seen_.find(name); it != seen_.end()) *poll.seen = it->second;
  SharedCall call;
  call.priority = SharedPriority::background;  // loads have precedence
  const NamespaceDigest digest = *store_.shared->digest_of(name.ns);
  call.work = [medium = store_.shared->medium(), digest, name, poll, clock = &store_.loop->clock(),
               ttl = Nanos(store_.config.shared_generate_lease)]() -> Status {
    const StatusOr<SharedLease> lease =
        claim_lease(medium.get(), lease_name(digest, name.key), ttl, *clock, poll.seen.get());
    if (!lease.ok() && lease.status().code() != StatusCode::kAborted) return lease.status();
    const StatusOr<SharedGeneration> there = look_for(medium.get(), digest, name.key);
    if (there.ok()) *poll.there = *there;
    if (there.ok() || there.status().code() == StatusCode::kNotFound) {
      if (lease.ok()) *poll.lease = *lease;
      return lease.status();
    }
    if (lease.ok()) release_lease(medium.get(), *lease);
    return there.status();
  };
  call.then = [this, name, poll](const Status& claimed) {
    const bool has_failed = !claimed.ok() && claimed.code() != StatusCode::kAborted;
    if (has_failed || stopped_) return polled(name, poll, claimed, claimed);
    store_.shared->read_manifests(
        [this, name, poll, claimed](const Status& read) { polled(name, poll, claimed, read); });
  };
  if (!store_.shared->calls().start(std::move(call)).ok()) {
    key->poll_at = store_.loop->now() + key->pause;
    return;
  }
  key->polling = true;
  ++polls_;
}

void SingleFlight::polled(const ObjectName& name, const Poll& poll, const Status& claimed,
                          const Status& looked) {
  --polls_;
  if (!stopped_) store_.loop->arm(&timer_, store_.loop->now());  // polls the next key
  Key& key = keys_.at(name);
  key.polling = false;
  if (looked.ok() && poll.there->number != 0) store_.shared->listed(name.ns, name.key, *poll.there);
  const bool is_there = store_.shared->has(name.ns, name.key);
  if (is_there) found(&key);
  if (!is_there && !looked.ok()) give_up(&key, looked);
  if (claimed.ok()) {
    seen_.erase(name);
    return grant(name, &key, *poll.lease, poll.since);  // without waiters it releases the lease
  }
  if (is_there || !looked.ok()) return;
  // Another node has the lease: poll again later.
  if (seen_.size() >= kSeenMax) seen_.clear();
  seen_[name] = *poll.seen;
  key.poll_at = store_.loop->now() + key.pause;
  key.pause = std::min(kPollLongest, key.pause * 3 / 2);
}

void SingleFlight::grant(const ObjectName& name, Key* key, SharedLease lease, Nanos since) {
  key->lease = std::move(lease);
  key->token = key->lease.token;
  key->lease_until = since + Nanos(store_.config.shared_generate_lease);
  key->pause = kPollFirst;
  if (key->waiters.empty() || stopped_) return release(key);
  Waiter first = key->waiters.front();
  key->waiters.pop_front();
  --waiters_;
  key->hold_until = store_.loop->now() + first.hold_max;
  store_.metrics.shared.generations_granted.add();
  first.right->from_ = this;
  first.right->ns_ = name.ns;
  first.right->key_ = name.key;
  first.right->token_ = key->token;
  store_.defer(first.op, ok_status());
}

/// The medium fails, so all waiting callers compute the chunk, as without a shared tier.
void SingleFlight::give_up(Key* key, const Status& why) {
  for (const Waiter& waiter : std::exchange(key->waiters, {})) {
    --waiters_;
    store_.defer(waiter.op, error(StatusCode::kUnavailable,
                                  "the shared tier fails: compute it: " + why.message()));
  }
}

void SingleFlight::found(Key* key) {
  for (const Waiter& waiter : std::exchange(key->waiters, {})) {
    --waiters_;
    store_.metrics.shared.generations_found.add();
    store_.defer(waiter.op, ok_status());
  }
}

/// Renews the lease until the maximum time of its holder has passed. A holder that computes for
/// longer loses the right.
void SingleFlight::renew(const ObjectName& name, Key* key) {
  const Nanos now = store_.loop->now();
  const Nanos ttl(store_.config.shared_generate_lease);
  if (now >= key->hold_until || now >= key->lease_until) return release(key);
  if (key->renewing || key->lease_until - now > ttl * 2 / 3) return;
  SharedCall call;
  call.work = [medium = store_.shared->medium(), lease = key->lease] {
    return renew_lease(medium.get(), lease);
  };
  call.then = [this, name, token = key->token, now, ttl](const Status& result) {
    Key& held = keys_.at(name);
    held.renewing = false;
    if (held.token != token) return;
    if (result.ok()) held.lease_until = now + ttl;
    if (result.code() == StatusCode::kAborted) held.token = 0;  // lost: nothing to release
  };
  if (store_.shared->calls().start(std::move(call)).ok()) key->renewing = true;
}

void SingleFlight::release(Key* key) {
  key->token = 0;
  key->poll_at = store_.loop->now();
  SharedCall call;
  call.work = [medium = store_.shared->medium(), lease = key->lease] {
    release_lease(medium.get(), lease);
    return ok_status();
  };
  call.then = [](const Status&) {};
  (void)store_.shared->calls().start(std::move(call));  // on failure the lease just expires
}

void SingleFlight::drop(NamespaceId ns, const ChunkKey& key, uint64_t token) {
  const auto it = keys_.find({ns, key});
  if (it != keys_.end() && it->second.token == token) release(&it->second);
}

void SingleFlight::published(NamespaceId ns, const ChunkKey& key) {
  const auto it = keys_.find({ns, key});
  if (it != keys_.end()) found(&it->second);
}
}  // namespace terrace
