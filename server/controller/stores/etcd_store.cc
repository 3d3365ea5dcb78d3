#include "server/controller/stores/etcd_store.h"

#include <algorithm>
#include <set>
#include <utility>

#include "base/system/thread_name.h"

namespace terrace {
namespace {
/// The lease does not wait for loads and saves, so a short lease does not shorten their calls.
constexpr Nanos kKeyCallTimeoutMin = seconds(3);
constexpr int64_t kNoSuchRevision = -1;
constexpr int64_t kRevisionsKept = 100;  // and as many saves between two compactions

EtcdClient client_for_keys(const EtcdConfig& config, const std::vector<std::string>& servers) {
  return {config, servers,
          std::max(Election::call_timeout(config.lease, servers.size()), kKeyCallTimeoutMin)};
}
}  // namespace

EtcdStore::EtcdStore(const EtcdConfig& config, const std::vector<std::string>& servers,
                     const Clock* clock)
    : config_(config),
      clock_(clock),
      leader_key_(config.prefix + "leader"),
      parameters_{config.prefix + "parameters", client_for_keys(config, servers)},
      members_{config.prefix + "members", client_for_keys(config, servers)},
      purges_{config.prefix + "purges", client_for_keys(config, servers)},
      tenants_{config.prefix + "tenants", client_for_keys(config, servers)},
      votes_(config, servers, Election::call_timeout(config.lease, servers.size())),
      election_(config.lease) {}

EtcdStore::~EtcdStore() {
  {
    const std::lock_guard lock(mutex_);
    stopping_ = true;
  }
  woken_.notify_all();
  if (thread_.joinable()) thread_.join();
}

void EtcdStore::serve(const std::string& address) {
  address_ = address;
  thread_ = std::thread([this] { stand_for_election(); });
}

uint64_t EtcdStore::term() const {
  const std::lock_guard lock(mutex_);
  return election_.term(clock_->now());
}

std::string EtcdStore::leader() const {
  const std::lock_guard lock(mutex_);
  return leader_;
}

/// A full etcd still answers reads and extends leases. So the check is a write whose condition
/// never holds: etcd tests quorum, permission and space, and makes no revision.
Status EtcdStore::check() {
  {
    const std::lock_guard lock(mutex_);
    if (!last_step_.ok()) return last_step_;
  }
  return parameters_.client.put_if(parameters_.key, "", leader_key_, kNoSuchRevision).status();
}

StatusOr<std::string> EtcdStore::load(StoredPart part) {
  Part& stored = part_of(part);
  TERRACE_ASSIGN_OR_RETURN(std::optional<EtcdClient::Entry> found, stored.client.get(stored.key));
  if (!found) return error(StatusCode::kNotFound, "etcd has no " + stored.key);
  return std::move(found->value);
}

Status EtcdStore::save(StoredPart part, const std::string& bytes) {
  Part& stored = part_of(part);
  const uint64_t now = term();
  bool leads = now != 0;
  if (leads) {
    TERRACE_ASSIGN_OR_RETURN(
        leads, stored.client.put_if(stored.key, bytes, leader_key_, static_cast<int64_t>(now)));
  }
  if (leads) {
    if (saves_++ % kRevisionsKept == 0) limit_history(&stored.client);
    return ok_status();
  }
  const std::lock_guard lock(mutex_);
  if (now != 0 && election_.term(clock_->now()) == now) election_.key_exists();
  return error(StatusCode::kFailedPrecondition, "another controller leads now");
}

/// etcd keeps every version until it is compacted, and a fleet fills it in days.
void EtcdStore::limit_history(EtcdClient* client) {
  const StatusOr<bool> alone = compact_if_alone(client);
  if (!alone.ok()) return log_warning("event=etcd_not_compacted error=\"{}\"", alone.status());
  if (shared_.exchange(!*alone) || *alone) return;
  log_info(
      "event=etcd_not_compacted reason=\"etcd may have other users\" "
      "cure=\"start etcd with --auto-compaction-retention=1h\"");
}

/// A compaction removes the history of all keys, which the watches of other users may need.
StatusOr<bool> EtcdStore::compact_if_alone(EtcdClient* client) {
  std::set<std::string> ours = {leader_key_};
  for (const Part* part : {&parameters_, &members_, &purges_, &tenants_}) {
    ours.insert({part->key, part->damaged_key()});
  }
  const StatusOr<EtcdClient::Keys> keys = client->first_keys(std::ssize(ours) + 1);
  if (keys.status().code() == StatusCode::kPermissionDenied) return false;
  TERRACE_RETURN_IF_ERROR(keys.status());
  for (const std::string& name : keys->names) {
    if (!ours.contains(name)) return false;
  }
  if (keys->revision > kRevisionsKept) {
    TERRACE_RETURN_IF_ERROR(client->compact(keys->revision - kRevisionsKept));
  }
  return true;
}

StatusOr<std::string> EtcdStore::set_aside(StoredPart part) {
  TERRACE_ASSIGN_OR_RETURN(const std::string bytes, load(part));
  Part& stored = part_of(part);
  const std::string aside = stored.damaged_key();
  TERRACE_ASSIGN_OR_RETURN(const bool leads, stored.client.put_if(aside, bytes, leader_key_,
                                                                  static_cast<int64_t>(term())));
  if (leads) return aside;
  return error(StatusCode::kFailedPrecondition, "another controller leads now");
}

void EtcdStore::stand_for_election() {
  name_this_thread("election");
  std::unique_lock lock(mutex_);
  while (!woken_.wait_for(lock, election_.pause(), [this] { return stopping_; })) {
    const Election::Step step = election_.next(clock_->now());
    lock.unlock();
    const Status status = take(step);
    lock.lock();
    last_step_ = status;
    if (!status.ok()) election_.failed();
    const uint64_t now = election_.term(clock_->now());
    if (now == 0 && last_term_ != 0) leader_.clear();
    lock.unlock();
    note(status, now);
    lock.lock();
  }
  const int64_t lease = election_.lease_id();
  lock.unlock();
  if (last_term_ != 0) (void)votes_.revoke_lease(lease);
}

Status EtcdStore::take(Election::Step step) {
  const Nanos asked_at = clock_->now();
  switch (step) {
    case Election::Step::ask:
      return ask();
    case Election::Step::lease: {
      TERRACE_ASSIGN_OR_RETURN(const int64_t lease, votes_.grant_lease(config_.lease));
      const std::lock_guard lock(mutex_);
      election_.has_lease(lease, asked_at);
      return ok_status();
    }
    case Election::Step::stand: {
      TERRACE_ASSIGN_OR_RETURN(const EtcdClient::Entry key,
                               votes_.create(leader_key_, address_, election_.lease_id()));
      const std::lock_guard lock(mutex_);
      leader_ = key.value;
      if (key.lease == election_.lease_id()) {
        election_.won(key.created);
      } else {
        election_.key_exists();
      }
      return ok_status();
    }
    case Election::Step::keep: {
      TERRACE_ASSIGN_OR_RETURN(const bool alive, votes_.keep_lease(election_.lease_id()));
      const std::lock_guard lock(mutex_);
      if (alive) {
        election_.has_lease(election_.lease_id(), asked_at);
      } else {
        election_.lease_expired();
      }
      return ok_status();
    }
  }
  return ok_status();
}

Status EtcdStore::ask() {
  TERRACE_ASSIGN_OR_RETURN(const std::optional<EtcdClient::Entry> key, votes_.get(leader_key_));
  const std::lock_guard lock(mutex_);
  leader_ = key ? key->value : "";
  // After an answer was lost, the key may be this controller's.
  const bool ours = key && key->lease != 0 && key->lease == election_.lease_id();
  if (ours) {
    election_.won(key->created);
  } else if (key) {
    election_.key_exists();
  } else {
    election_.key_is_free();
  }
  return ok_status();
}

void EtcdStore::note(const Status& status, uint64_t term) {
  if (status.ok()) {
    faults_.over();
  } else {
    faults_.warning("event=election_failed error=\"{}\"", status);
  }
  if (term == std::exchange(last_term_, term)) return;
  if (term != 0) {
    log_info("event=controller_leads term={} address={}", term, address_);
  } else {
    log_warning("event=controller_follows reason=\"lost the lease or the key\"");
  }
}
}  // namespace terrace
