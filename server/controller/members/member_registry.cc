#include "server/controller/members/member_registry.h"

#include <algorithm>
#include <set>
#include <utility>

#include "base/system/thread_name.h"
#include "base/text/printable.h"
#include "proto/cluster_messages.h"
#include "proto/controller.pb.h"
#include "server/controller/members/heartbeat_message.h"
#include "server/controller/members/stored_members.h"

namespace terrace {
namespace {
constexpr Nanos kMemberTickPeriod = milliseconds(100);
constexpr Nanos kMemberStoreRetry = seconds(1);
constexpr Nanos kMemberLoadWait = milliseconds(500);
constexpr Nanos kOrderWait = seconds(5);

/// The members of both views are sorted by name.
void log_view_changes(const ClusterView& before, const ClusterView& now) {
  const auto in = [](const ClusterView& view, const std::string& name) -> const ClusterMember* {
    const auto at = std::lower_bound(
        view.members.begin(), view.members.end(), name,
        [](const ClusterMember& each, const std::string& wanted) { return each.name < wanted; });
    return at != view.members.end() && at->name == name ? &*at : nullptr;
  };
  for (const ClusterMember& member : now.members) {
    const ClusterMember* const old = in(before, member.name);
    if (old != nullptr && *old == member) continue;
    log_at(member.state == NodeState::suspect ? LogLevel::warning : LogLevel::info,
           "event={} node=\"{}\" state={} was={} endpoint=\"{}\" weight={} failure_domain=\"{}\" "
           "epoch={} index=\"{}\"",
           old == nullptr ? "member_joined" : "member_changed", member.name, name_of(member.state),
           old == nullptr ? "unknown" : name_of(old->state), member.endpoint, member.weight,
           member.failure_domain, now.epoch, member.index_endpoint);
  }
  for (const ClusterMember& member : before.members) {
    if (in(now, member.name) != nullptr) continue;
    log_info("event=member_forgotten node=\"{}\" epoch={}", member.name, now.epoch);
  }
  if (now.copy_rates == before.copy_rates) return;
  log_info("event=copy_rates_changed copies_max={} second_copy_per_s={} epoch={}",
           now.copy_rates.size() + 1, now.copy_rates.empty() ? 0 : now.copy_rates[0], now.epoch);
}
}  // namespace

MemberRegistry::MemberRegistry(StateStore* store, const Clock* clock,
                               const MembershipOptions& options)
    : store_(store), clock_(clock), options_(options), thread_([this] { run(); }) {}

MemberRegistry::~MemberRegistry() {
  stop();
}

void MemberRegistry::stop() {
  {
    const std::lock_guard lock(mutex_);
    stopping_ = true;
  }
  work_.notify_all();
  progress_.notify_all();
  if (thread_.joinable()) thread_.join();
}

bool MemberRegistry::has_members() const {
  return membership_ != nullptr && term_ == store_->term();
}

StatusOr<std::string> MemberRegistry::other_leader(Lock* lock) {
  if (store_->term() == 0) {
    std::string leader = store_->leader();
    if (!leader.empty()) return leader;
    return error(StatusCode::kUnavailable, "no controller leads at the moment");
  }
  if (!has_members() && store_status_.ok()) {
    work_.notify_all();
    progress_.wait_for(*lock, kMemberLoadWait, [this] { return stopping_ || has_members(); });
  }
  if (stopping_) return error(StatusCode::kUnavailable, "the controller stops");
  if (has_members()) return std::string();
  return error(StatusCode::kUnavailable, "the controller has not loaded the members from " +
                                             store_->name() + " yet. " + store_status_.message());
}

Status MemberRegistry::heartbeat(const proto::HeartbeatRequest& request,
                                 proto::HeartbeatReply* reply) {
  const auto refuse = [this](const Status& status) {
    refusals_.warning("event=heartbeat_refused error=\"{}\"", status);
    return status;
  };
  StatusOr<NodeHeartbeat> beat = unpack_heartbeat(request);
  if (!beat.ok()) return refuse(beat.status());
  const StatusOr<QuotaLedger::Report> report = unpack_quota_report(request, *beat);
  if (!report.ok()) return refuse(report.status());
  Lock lock(mutex_);
  TERRACE_ASSIGN_OR_RETURN(*reply->mutable_leader(), other_leader(&lock));
  if (!reply->leader().empty()) return ok_status();
  reply->set_purges_differ(request.has_purges() && request.purges() != purges_.digest);
  reply->set_tenants_differ(request.has_tenants() && request.tenants() != tenants_.digest);
  beat->lacks_purges = reply->purges_differ() || reply->tenants_differ();
  const StatusOr<bool> outdated = membership_->heartbeat(*beat, clock_->now());
  if (!outdated.ok()) return refuse(outdated.status());
  proto::ClusterView packed;
  if (membership_->wants_view(*beat) && packed.ParseFromString(request.last_view())) {
    const StatusOr<ClusterView> view = unpack_cluster_view(packed);
    if (view.ok()) membership_->learn_holders(*view, clock_->now());
  }
  reply->set_wants_view(membership_->wants_view(*beat));
  if (*outdated) reply->set_view(encoded_view_);
  pack_quota_answer(count_tenants(beat->member.name, *report), reply);
  return ok_status();
}

/// A draining node does not count, because its objects would count again with their copies.
QuotaAnswer MemberRegistry::count_tenants(const std::string& node,
                                          const QuotaLedger::Report& report) {
  const NodeState state = membership_->state_of(node);
  if (state == NodeState::draining || state == NodeState::gone) {
    quotas_.forget(node);
    return {QuotaAnswer::Kind::withheld};
  }
  return quotas_.report(node, report, tenants_.stored.bytes_max, clock_->now());
}

Status MemberRegistry::status(proto::ClusterStatusReply* reply) {
  Lock lock(mutex_);
  TERRACE_ASSIGN_OR_RETURN(*reply->mutable_leader(), other_leader(&lock));
  if (reply->leader().empty()) fill_status(reply);
  return ok_status();
}

Status MemberRegistry::set_state(const proto::SetNodeStateRequest& request,
                                 proto::ClusterStatusReply* reply) {
  constexpr size_t kNameBytesShown = 512;  // more than any member's name has
  const std::string name = printable(request.name().substr(0, kNameBytesShown));
  const auto state = static_cast<NodeState>(std::min<uint32_t>(request.state(), UINT8_MAX));
  Lock lock(mutex_);
  TERRACE_ASSIGN_OR_RETURN(*reply->mutable_leader(), other_leader(&lock));
  if (!reply->leader().empty()) return ok_status();
  TERRACE_RETURN_IF_ERROR(membership_->set_state(name, state, clock_->now()));
  log_info("event=member_ordered node=\"{}\" state={}", name, name_of(state));
  work_.notify_all();
  const uint64_t term = term_;
  const auto replaced = [&] { return membership_ == nullptr || term_ != term; };
  progress_.wait_for(lock, kOrderWait,
                     [&] { return stopping_ || replaced() || membership_->orders_published(); });
  if (replaced() || !membership_->orders_published()) {
    return error(StatusCode::kUnavailable,
                 store_->name() + " has not confirmed the state of node \"" + name +
                     "\", which may still take effect: try again. " + store_status_.message());
  }
  fill_status(reply);
  return ok_status();
}

Status MemberRegistry::await_store(const char* what, Lock* lock) {
  const uint64_t term = term_, merge = ++merges_;
  const auto replaced = [&] { return membership_ == nullptr || term_ != term; };
  const auto stored = [&] { return stored_merges_ >= merge; };
  work_.notify_all();
  progress_.wait_for(*lock, kOrderWait, [&] { return stopping_ || replaced() || stored(); });
  if (!replaced() && stored()) return ok_status();
  return error(StatusCode::kUnavailable,
               store_->name() + " has not confirmed the " + what + ". " + store_status_.message());
}

Status MemberRegistry::sync_purges(const proto::SyncPurgesRequest& request,
                                   proto::SyncPurgesReply* reply) {
  const PurgeLog::Numbers after(request.after().begin(), request.after().end());
  Lock lock(mutex_);
  TERRACE_ASSIGN_OR_RETURN(*reply->mutable_leader(), other_leader(&lock));
  if (!reply->leader().empty()) return ok_status();
  const PurgeLog& all = purges_.stored;
  // A stamp stands for all earlier purges, so the log must get no gap.
  reply->set_lacks_earlier(std::ranges::any_of(
      after, [&all](const auto& each) { return all.newest(each.first) < each.second; }));
  if (!reply->lacks_earlier()) {
    // Under the lock, so that many nodes at once do not each take the memory of a whole log.
    TERRACE_ASSIGN_OR_RETURN(PurgeLog news, PurgeLog::decode(request.purges(), {&all}));
    if (!news.empty()) {
      purges_.unstored.merge(std::exchange(news, {}));
      TERRACE_RETURN_IF_ERROR(await_store("purges", &lock));
    }
    reply->set_purges(after.empty() ? all.encode() : all.after(after).encode());
  }
  reply->set_digest(purges_.digest);
  // From now on no other node joins without these purges.
  reply->set_holders(encoded_cluster_view({membership_->view().epoch, membership_->holders(), {}}));
  reply->set_gathers(membership_->gathers(clock_->now()));
  return ok_status();
}

Status MemberRegistry::propose_purges(const proto::PurgeProposal& request,
                                      proto::PurgeProposalReply* reply) {
  const std::string& tenant = request.tenant();
  TERRACE_ASSIGN_OR_RETURN(const PurgeLog proposed, PurgeLog::decode(request.purges()));
  const uint64_t number = proposed.newest(tenant);
  const auto belongs = [&](const Purge& its) {
    return its.tenant == tenant && its.number == number;
  };
  if (proposed.empty() || !proposed.floors().empty() ||
      !std::ranges::all_of(proposed.purges(), belongs)) {
    return error(StatusCode::kInvalidArgument,
                 "a proposal needs purges of tenant \"" + tenant + "\" that have one number");
  }
  Lock lock(mutex_);
  TERRACE_ASSIGN_OR_RETURN(*reply->mutable_leader(), other_leader(&lock));
  if (!reply->leader().empty()) return ok_status();
  const PurgeLog& all = purges_.stored;
  if (all.newest(tenant) < request.after()) {
    return error(StatusCode::kUnavailable,
                 "the nodes have not yet sent it the earlier purges of tenant \"" + tenant + "\"");
  }
  reply->set_highest(std::max(all.newest(tenant), accepted_[tenant]));
  if (number <= reply->highest()) return ok_status();
  accepted_[tenant] = number;
  const uint64_t merge = merges_ + 1;
  proposals_[merge] = proposed;
  const Status stored = await_store("purges", &lock);
  proposals_.erase(merge);
  TERRACE_RETURN_IF_ERROR(stored);
  if (!all.purges().contains(*proposed.purges().begin())) {
    return error(StatusCode::kUnavailable,
                 store_->name() + " has not stored the purges. " + store_status_.message());
  }
  reply->set_accepted(true);
  reply->set_purges(all.of_tenant(tenant).after({{tenant, request.after()}}).encode());
  return ok_status();
}

Status MemberRegistry::sync_tenants(const proto::SyncTenantsRequest& request,
                                    proto::SyncTenantsReply* reply) {
  TERRACE_ASSIGN_OR_RETURN(const TenantRules theirs, TenantRules::decode(request.rules()));
  Lock lock(mutex_);
  TERRACE_ASSIGN_OR_RETURN(*reply->mutable_leader(), other_leader(&lock));
  if (!reply->leader().empty()) return ok_status();
  if (TenantRules all = tenants_.stored; all.merge(theirs)) {
    all.merge(tenants_.unstored);
    if (const size_t bytes = all.encode().size(); bytes > TenantRules::kBytesMax) {
      return error(StatusCode::kResourceExhausted,
                   "the limits and tokens of all tenants would have " + std::to_string(bytes) +
                       " bytes; at most " + std::to_string(TenantRules::kBytesMax) +
                       ": keep further ones in the files of the nodes");
    }
    tenants_.unstored.merge(theirs);
    TERRACE_RETURN_IF_ERROR(await_store("rules of the tenants", &lock));
  }
  reply->set_rules(tenants_.stored.encode());
  return ok_status();
}

void MemberRegistry::fill_status(proto::ClusterStatusReply* reply) const {
  reply->set_view(encoded_view_);
  reply->set_missing(encoded_cluster_view({0, membership_->missing(), {}}));
  std::set<std::string> lost;
  for (const ClusterMember& member : membership_->holders()) {
    if (member.state == NodeState::gone) lost.insert(member.name);
  }
  const Nanos now = clock_->now();
  for (const ClusterMember& member : membership_->view().members) {
    proto::ClusterStatusReply::Node* const node = reply->add_nodes();
    node->set_name(member.name);
    node->set_lost(lost.contains(member.name));
    node->set_reports_tenants(quotas_.has_uses_of(member.name));
    const Membership::Report* const report = membership_->report_of(member.name);
    if (report == nullptr) continue;
    node->set_seen_ms_ago(static_cast<uint64_t>((now - report->at) / milliseconds(1)));
    node->set_used_bytes(report->load.used_bytes);
    node->set_capacity_bytes(report->load.capacity_bytes);
    node->set_version(report->version);
  }
  for (const auto& [tenant, bytes] : quotas_.bytes_by_tenant()) {
    (*reply->mutable_tenant_bytes())[tenant] = bytes;
  }
}

MemberRegistry::Overview MemberRegistry::overview() const {
  const std::lock_guard lock(mutex_);
  if (!has_members()) return {false, {}, false, store_failures_};
  return {true, membership_->view(), membership_->cut_off(), store_failures_};
}

Status MemberRegistry::store_status() const {
  const std::lock_guard lock(mutex_);
  return store_status_;
}

void MemberRegistry::run() {
  name_this_thread("store-members");
  Lock lock(mutex_);
  while (!stopping_) {
    if (has_members()) {
      store_news(&lock);
      advance(&lock);
    } else {
      take_over(store_->term(), &lock);
    }
    progress_.notify_all();
    if (stopping_) break;
    if (has_members() && store_status_.ok() && stored_merges_ != merges_) continue;
    work_.wait_for(lock, store_status_.ok() ? kMemberTickPeriod : kMemberStoreRetry);
  }
}

/// If the store has lost a part, the nodes will report themselves, their epoch and their purges.
template <class Record>
StatusOr<Record> MemberRegistry::load(StoredPart part,
                                      StatusOr<Record> (*parse)(std::string_view)) {
  const StatusOr<std::string> bytes = store_->load(part);
  StatusOr<Record> record = bytes.ok() ? parse(*bytes) : bytes.status();
  if (record.status().code() == StatusCode::kDataLoss) {
    TERRACE_ASSIGN_OR_RETURN(const std::string aside, store_->set_aside(part));
    constexpr const char* kNames[] = {"parameters", "members", "purges", "tenants"};
    log_error("event={}_damaged store=\"{}\" moved_to=\"{}\" error=\"{}\"",
              kNames[static_cast<size_t>(part)], store_->name(), aside, record.status());
    return Record();
  }
  if (record.status().code() == StatusCode::kNotFound) return Record();
  return record;
}

void MemberRegistry::take_over(uint64_t term, Lock* lock) {
  membership_.reset();
  quotas_ = QuotaLedger();
  if (term == 0) {
    store_status_ = ok_status();
    return;
  }
  lock->unlock();
  StatusOr<MembershipRecord> loaded = load(StoredPart::members, membership_record_of);
  StatusOr<PurgeLog> purges =
      loaded.ok() ? load(StoredPart::purges, stored_purges_of) : loaded.status();
  StatusOr<TenantRules> tenants =
      purges.ok() ? load(StoredPart::tenants, stored_tenants_of) : purges.status();
  lock->lock();
  note_store(tenants.status());
  if (!tenants.ok()) return;
  purges_.stored = *std::move(purges);
  purges_.digest = purges_.stored.digest();
  tenants_.stored = *std::move(tenants);
  tenants_.digest = tenants_.stored.digest();
  log_info("event=members_loaded store=\"{}\" members={} epoch={}", store_->name(),
           loaded->view.members.size(), loaded->view.epoch);
  membership_ = std::make_unique<Membership>(options_, *std::move(loaded), clock_->now());
  encoded_view_ = encoded_cluster_view(membership_->view());
  term_ = term;
}

template <class Record>
Status MemberRegistry::store_news(StoredPart part, Merged<Record>* merged, const Record& once,
                                  Lock* lock) {
  if (merged->unstored == Record() && once == Record()) return ok_status();
  const Record news = std::exchange(merged->unstored, {});
  lock->unlock();
  Record next = merged->stored;
  bool changed = next.merge(news);
  changed |= next.merge(once);
  const uint64_t digest = next.digest();
  Status stored = changed ? store_->save(part, to_bytes(next)) : ok_status();
  lock->lock();
  if (changed) note_store(stored);
  if (!stored.ok()) {
    merged->unstored.merge(news);
    return stored;
  }
  if (changed) log_info("event={}_stored", part == StoredPart::purges ? "purges" : "tenants");
  merged->stored = std::move(next);
  merged->digest = digest;
  return stored;
}

void MemberRegistry::store_news(Lock* lock) {
  const uint64_t merges = merges_;
  PurgeLog proposed;
  for (const auto& [merge, purges] : std::exchange(proposals_, {})) proposed.merge(purges);
  if (store_news(StoredPart::purges, &purges_, proposed, lock).ok() &&
      store_news(StoredPart::tenants, &tenants_, TenantRules(), lock).ok()) {
    stored_merges_ = merges;
  }
}

void MemberRegistry::advance(Lock* lock) {
  quotas_.tick(clock_->now());
  const bool was_cut_off = membership_->cut_off();
  std::optional<MembershipRecord> next = membership_->tick(clock_->now());
  if (membership_->cut_off() && !was_cut_off) {
    log_warning("event=controller_cut_off reason=\"most members are silent, and stay up\"");
  } else if (was_cut_off && !membership_->cut_off()) {
    log_info("event=controller_hears_members");
  }
  if (!next) return;
  lock->unlock();
  std::string encoded = encoded_cluster_view(next->view);
  const Status stored = store_->save(StoredPart::members, to_bytes(*next));
  if (stored.ok()) log_view_changes(membership_->view(), next->view);  // only this thread publishes
  lock->lock();
  note_store(stored);
  if (!stored.ok()) return;
  encoded_view_ = std::move(encoded);
  membership_->publish(*std::move(next));
}

void MemberRegistry::note_store(const Status& status) {
  store_status_ = status;
  if (status.ok()) return store_faults_.over();
  ++store_failures_;
  store_faults_.warning("event=member_store_failed store=\"{}\" error=\"{}\"", store_->name(),
                        status);
}
}  // namespace terrace
