#include "server/node/cluster/node_purges.h"

#include <algorithm>
#include <utility>

#include "base/system/thread_name.h"
#include "proto/controller.pb.h"
#include "proto/tiers.pb.h"
#include "server/node/cluster/checked_file.h"
#include "server/node/config/node_identity.h"
#include "server/node/learning/remote_controller.h"
#include "storage/maintenance/purger.h"

namespace terrace {
namespace {
constexpr char kPurgesFile[] = "PURGES";
constexpr Nanos kFirstSyncTimeout = seconds(1);
constexpr Nanos kPurgeSyncTimeout = seconds(8);  // longer than a controller waits for its store
constexpr Nanos kPurgesSaveDelay = seconds(1);   // for the end of a stage, and after a failure
/// Numbers count microseconds, and a purge that another has overtaken is seldom older than this.
constexpr uint64_t kOvertakenNumbersMax = 60'000'000;
constexpr size_t kLoggedPurgesMax = 10;  // of one call

void add_progress(const PurgeProgress& its, proto::PurgeReply* reply) {
  reply->set_stage(std::min(reply->stage(), static_cast<uint32_t>(its.stage)));
  reply->set_objects(reply->objects() + its.objects);
  reply->set_bytes(reply->bytes() + its.bytes);
  reply->set_pinned(reply->pinned() + its.pinned);
  reply->set_shared_objects(reply->shared_objects() + its.shared_objects);
  reply->set_overwritten_bytes(std::max(reply->overwritten_bytes(), its.overwritten_bytes));
  reply->add_matches(its.objects + its.shared_objects);
  if (its.overtaken) reply->set_overtaken(true);
  if (!its.failure.ok()) reply->set_failure(its.failure.message());
  if (!its.unowned_folder.empty()) reply->set_unowned_folder(its.unowned_folder);
}

std::unique_ptr<RemoteController> joined_controller(const NodeConfig& config) {
  if (config.join.empty()) return nullptr;
  return std::make_unique<RemoteController>(config, joined_controllers(config));
}
}  // namespace

NodePurges::NodePurges(const NodeConfig& config, Loop* loop, Purger* purger)
    : directory_(config.store.data_directory),
      loop_(loop),
      purger_(purger),
      controller_(joined_controller(config)),
      proposal_controller_(joined_controller(config)) {
  if (controller_ != nullptr) purger_->guard().hears_all_purges();
}

NodePurges::~NodePurges() {
  purger_->on_change(nullptr);
  {
    const MutexLock lock(&mutex_);
    stopping_ = true;
  }
  woken_.notify_all();
  if (controller_ != nullptr) controller_->stop();
  if (thread_.joinable()) thread_.join();
}

void NodePurges::recover() {
  informed_ = controller_ == nullptr;
  if (const auto saved = load_checked_file(directory_, kPurgesFile)) {
    const Status restored = purger_->restore(*saved);
    if (restored.ok()) informed_ = true;
    if (!restored.ok())
      log_warning("event=file_ignored file={} error=\"{}\"", kPurgesFile, restored);
  }
  {
    const MutexLock copy_lock(&copy_mutex_);
    copy_ = purger_->guard().rules;
    const MutexLock lock(&mutex_);
    digest_ = copy_.log().digest();
  }
  purger_->on_change([this](Change change) {
    const MutexLock lock(&mutex_);
    changes_.push_back(std::move(change));
    woken_.notify_all();
  });
  if (controller_ != nullptr) {
    // After a failure, the heartbeats make up for it.
    const StatusOr<PurgeLog> news = sync(kFirstSyncTimeout);
    if (news.ok()) {
      purger_->learn(*news);
      informed_ = true;
    }
  }
  purger_->erase_now();
  const bool has_purges = !purger_->guard().rules.log().empty();
  // At once, because a later run would count the objects of this one as older than the purges.
  if (has_purges) {
    catch_up();
    save();
  }
  if (has_purges || controller_ != nullptr) start_thread();
}

void NodePurges::start_thread() {
  if (!thread_.joinable()) thread_ = std::thread([this] { run(); });
}

StatusOr<PurgeLog> NodePurges::news_in(std::string_view bytes) const {
  if (bytes.empty()) return PurgeLog();
  const MutexLock lock(&copy_mutex_);
  return PurgeLog::decode(bytes, {&copy_.log()});
}

void NodePurges::learn(const PurgeLog& news) {
  const PurgeLog& known = purger_->guard().rules.log();
  size_t count = 0;
  for (const Purge& purge : news.purges()) {
    if (known.purges().contains(purge) || ++count > kLoggedPurgesMax) continue;
    log_info("event=purge tenant=\"{}\" number={} namespace=\"{}\" narrowed={} overwrite={}",
             purge.tenant, purge.number, purge.ns, !purge.session.empty() || purge.salt_tag != 0,
             purge.overwrite);
  }
  if (count > kLoggedPurgesMax) log_info("event=purge further={}", count - kLoggedPurgesMax);
  purger_->learn(news);
  if (!news.empty()) start_thread();
}

Status NodePurges::propose(const proto::PurgeProposal& request, Nanos timeout,
                           proto::PurgeProposalReply* reply) {
  const SystemClock clock;
  const Nanos deadline = clock.now() + std::min(timeout, kPurgeSyncTimeout);
  const MutexLock proposal_lock(&proposal_mutex_);
  if (proposal_controller_ == nullptr) {
    return error(StatusCode::kFailedPrecondition, "it has no controller: see its option join");
  }
  const Nanos left = deadline - clock.now();
  if (left <= Nanos(0)) {
    return error(StatusCode::kDeadlineExceeded, "other purges still wait for the controller");
  }
  {
    const MutexLock lock(&mutex_);
    proposal_controller_->expect_leader(leader_);
  }
  return proposal_controller_->propose_purges(request, left, reply);
}

uint64_t NodePurges::carried_out() {
  const PurgeRules& rules = purger_->guard().rules;
  const MutexLock lock(&mutex_);
  if (!rules.erasing() && digest_version_ == rules.log_version()) carried_out_ = digest_;
  return carried_out_;
}

Status NodePurges::failure() const {
  const MutexLock lock(&mutex_);
  return save_failure_.ok() ? purger_->failure() : save_failure_;
}

void NodePurges::report(const std::string& tenant, const PurgeLog& watched,
                        proto::PurgeReply* reply) {
  const PurgeGuard& guard = purger_->guard();
  reply->set_stamp(std::max(guard.rules.log().newest(tenant), guard.clock_stamp()));
  reply->set_joins(controller_ != nullptr);
  if (watched.purges().empty()) return reply->set_failure(failure().message());
  reply->set_stage(static_cast<uint32_t>(PurgeStage::done));
  uint64_t version = 0;
  for (const Purge& purge : watched.purges()) {
    // Without it, the log has dropped the purge for newer ones.
    const PurgeProgress its = purger_->progress(purge).value_or(PurgeProgress{.overtaken = true});
    add_progress(its, reply);
    version = std::max(version, its.log_version);
  }
  const MutexLock lock(&mutex_);
  if (saved_version_ < version) {
    reply->set_stage(static_cast<uint32_t>(PurgeStage::erasing));
    if (!save_failure_.ok()) reply->set_failure(save_failure_.message());
  }
  if (synced_version_ < version || holders_.empty() ||
      !reply->mutable_holders()->ParseFromString(holders_)) {
    reply->clear_holders();
    reply->set_controller_failure(sync_failure_.message());
    wants_sync_ = controller_ != nullptr;
    woken_.notify_all();
  }
}

void NodePurges::list(const std::string& tenant, bool brief, proto::PurgeReply* reply) const {
  if (brief) {
    const MutexLock lock(&mutex_);
    if (leader_heard_at_) {
      const Nanos silence = SystemClock().now() - *leader_heard_at_;
      reply->set_controller_silence_ms(static_cast<uint64_t>(silence / milliseconds(1)));
    }
    return reply->set_digest(digest_);
  }
  const MutexLock lock(&copy_mutex_);
  reply->set_purges(copy_.log().of_tenant(tenant).encode());
  PurgeLog pending;
  for (const auto stage : {PurgeStage::erasing, PurgeStage::shared_tier, PurgeStage::overwriting}) {
    for (const Purge& purge : copy_.in_stage(stage)) {
      if (purge.tenant == tenant) pending.merge(PurgeLog(purge));
    }
  }
  reply->set_pending(pending.encode());
}

void NodePurges::note_heartbeat(const std::string& leader, bool differ) {
  const MutexLock lock(&mutex_);
  leader_ = leader;
  leader_heard_at_ = SystemClock().now();
  if (!differ) return informed_.store(true, std::memory_order_relaxed);
  wants_sync_ = true;
  woken_.notify_all();
}

void NodePurges::run() {
  name_this_thread("purges");
  const SystemClock clock;
  Nanos save_at = clock.now() + kPurgesSaveDelay;
  for (bool last = false; !last;) {
    bool syncs = false;
    {
      const MutexLock lock(&mutex_);
      while (!stopping_ && !wants_sync_ && changes_.empty() &&
             (!unsaved_ || clock.now() < save_at)) {
        unsaved_ ? (void)woken_.wait_for(mutex_, save_at - clock.now()) : woken_.wait(mutex_);
      }
      last = stopping_;
      syncs = std::exchange(wants_sync_, false);
    }
    if (!unsaved_) save_at = clock.now() + kPurgesSaveDelay;
    const bool learned = catch_up();
    if (unsaved_ && (learned || last || clock.now() >= save_at)) {
      save();
      save_at = clock.now() + kPurgesSaveDelay;
    }
    if ((syncs || learned) && controller_ != nullptr && !last) pass_on();
  }
}

bool NodePurges::catch_up() {
  std::vector<Change> changes;
  {
    const MutexLock lock(&mutex_);
    changes.swap(changes_);
  }
  unsaved_ = unsaved_ || !changes.empty();
  const MutexLock copy_lock(&copy_mutex_);
  const uint64_t before = copy_.log_version();
  for (const Change& change : changes) change(&copy_);
  if (copy_.log_version() == before) return false;
  const uint64_t digest = copy_.log().digest();
  const MutexLock lock(&mutex_);
  digest_ = digest;
  digest_version_ = copy_.log_version();
  return true;
}

void NodePurges::save() {
  std::string bytes;
  {
    const MutexLock lock(&copy_mutex_);
    bytes = copy_.encode();
  }
  Status result = save_checked_file(directory_, kPurgesFile, bytes);
  unsaved_ = !result.ok();
  const MutexLock lock(&mutex_);
  if (result.ok()) saved_version_ = digest_version_;
  save_failure_ = std::move(result);
}

/// After a failure, the next heartbeat that the controller answers leads to another attempt.
void NodePurges::pass_on() {
  StatusOr<PurgeLog> news = sync(kPurgeSyncTimeout);
  if (!news.ok()) {
    sync_faults_.warning("event=purges_not_synced error=\"{}\"", news.status());
    const MutexLock lock(&mutex_);
    sync_failure_ = news.status();
    return;
  }
  sync_faults_.over();
  if (news->empty()) return;
  (void)loop_->post([this, alive = std::weak_ptr(alive_), log = *std::move(news)] {
    if (!alive.expired()) learn(log);
  });
}

/// Exchanges what follows the agreed numbers. If that does not explain why the two logs differ, it
/// exchanges the last minute, and then all.
StatusOr<PurgeLog> NodePurges::sync(Nanos timeout) {
  PurgeLog::Numbers newest;
  uint64_t digest = 0;
  {
    const MutexLock copy_lock(&copy_mutex_);
    newest = copy_.log().newest();
    const MutexLock lock(&mutex_);
    digest = digest_;
  }
  PurgeLog::Numbers after = agreed_.value_or(newest);
  proto::SyncPurgesReply reply;
  for (bool is_first = true;; is_first = false) {
    TERRACE_ASSIGN_OR_RETURN(PurgeLog news, exchange(after, timeout, &reply));
    const bool explained = reply.has_digest() && !reply.lacks_earlier() &&
                           (reply.digest() == digest || (agreed_ && !news.purges().empty()));
    if (explained || after.empty()) {
      agreed_ = std::move(newest);
      const MutexLock lock(&mutex_);
      synced_version_ = digest_version_;
      holders_ = reply.gathers() ? "" : reply.holders();
      sync_failure_ = reply.gathers()
                          ? error(StatusCode::kUnavailable, "the controller gathers the members")
                          : ok_status();
      return news;
    }
    if (!is_first || !agreed_ || !reply.has_digest() || reply.lacks_earlier()) after.clear();
    for (auto& [tenant, number] : after) number -= std::min(number, kOvertakenNumbersMax);
  }
}

StatusOr<PurgeLog> NodePurges::exchange(const PurgeLog::Numbers& after, Nanos timeout,
                                        proto::SyncPurgesReply* reply) {
  proto::SyncPurgesRequest request;
  request.mutable_after()->insert(after.begin(), after.end());
  {
    const MutexLock lock(&copy_mutex_);
    request.set_purges(after.empty() ? copy_.log().encode() : copy_.log().after(after).encode());
  }
  TERRACE_RETURN_IF_ERROR(controller_->sync_purges(request, timeout, reply));
  return news_in(reply->purges());
}
}  // namespace terrace
