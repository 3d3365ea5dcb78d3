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
constexpr Nanos kPurgesPollPeriod = seconds(1);
}  // namespace

NodePurges::NodePurges(const NodeConfig& config, Loop* loop, Purger* purger)
    : directory_(config.store.data_directory),
      loop_(loop),
      purger_(purger),
      controller_(config.join.empty()
                      ? nullptr
                      : std::make_unique<RemoteController>(config, joined_controllers(config))) {
  if (controller_ != nullptr) purger_->guard().hears_all_purges();
}

NodePurges::~NodePurges() {
  publish();
  loop_->disarm(&timer_);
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
  if (controller_ != nullptr) {
    // After a failure, the heartbeats make up for it.
    const StatusOr<Synced> answer = sync(purger_->guard().rules.log(), kFirstSyncTimeout);
    if (answer.ok()) {
      purger_->learn(answer->log);
      informed_ = true;
    }
  }
  purger_->erase_now();
  // At once, because a later run would count the objects of this one as older than the purges.
  if (purger_->changes() > 0) {
    (void)save_checked_file(directory_, kPurgesFile, purger_->guard().rules.encode());
  }
  if (purger_->guard().rules.log() != PurgeLog()) published_changes_ = ~uint64_t{0};
  publish();
  if (controller_ != nullptr && !thread_.joinable()) thread_ = std::thread([this] { run(); });
}

void NodePurges::learn(const PurgeLog& news) {
  const PurgeLog& known = purger_->guard().rules.log();
  for (const Purge& purge : news.purges()) {
    if (known.purges().contains(purge)) continue;
    log_info("event=purge tenant=\"{}\" number={} namespace=\"{}\" narrowed={} overwrite={}",
             purge.tenant, purge.number, purge.ns, !purge.session.empty() || purge.salt_tag != 0,
             purge.overwrite);
  }
  purger_->learn(news);
  publish();
}

void NodePurges::publish() {
  if (std::exchange(published_changes_, purger_->changes()) == purger_->changes()) return;
  const PurgeRules& rules = purger_->guard().rules;
  auto snapshot = std::make_shared<const Snapshot>(Snapshot{rules.log(), rules.encode()});
  digest_ = snapshot->log.digest();
  {
    const MutexLock lock(&mutex_);
    wants_sync_ |= controller_ != nullptr && snapshot->log != synced_.log;
    newest_ = std::move(snapshot);
  }
  woken_.notify_all();
  if (!thread_.joinable()) thread_ = std::thread([this] { run(); });
  if (!timer_.armed()) loop_->arm(&timer_, loop_->now() + kPurgesPollPeriod);
}

/// Notes the end of the stages, so that the next run need not repeat them.
void NodePurges::poll() {
  publish();
  loop_->arm(&timer_, loop_->now() + kPurgesPollPeriod);
}

uint64_t NodePurges::carried_out() {
  if (!purger_->guard().rules.erasing()) carried_out_ = digest_;
  return carried_out_;
}

void NodePurges::report(const std::string& tenant, const std::optional<Purge>& watched,
                        proto::PurgeReply* reply) {
  const PurgeGuard& guard = purger_->guard();
  reply->set_stamp(std::max(guard.rules.log().newest(tenant), guard.clock_stamp()));
  reply->set_joins(controller_ != nullptr);
  if (!watched) return reply->set_purges(guard.rules.log().of_tenant(tenant).encode());
  // Without it, the log has dropped the purge for newer ones.
  PurgeProgress its = purger_->progress(*watched).value_or(PurgeProgress{.overtaken = true});
  const MutexLock lock(&mutex_);
  if (!saved_->log.purges().contains(*watched)) {
    its.stage = PurgeStage::erasing;
    its.failure.update(save_failure_);
  }
  reply->set_stage(static_cast<uint32_t>(its.stage));
  reply->set_objects(its.objects);
  reply->set_bytes(its.bytes);
  reply->set_pinned(its.pinned);
  reply->set_shared_objects(its.shared_objects);
  reply->set_overwritten_bytes(its.overwritten_bytes);
  reply->set_overtaken(its.overtaken);
  reply->set_failure(its.failure.message());
  if (!synced_.log.purges().contains(*watched) ||
      !reply->mutable_holders()->ParseFromString(synced_.holders)) {
    reply->clear_holders();
    reply->set_controller_failure(sync_failure_.message());
    wants_sync_ = controller_ != nullptr;
    woken_.notify_all();
  }
}

void NodePurges::note_heartbeat(bool differ) {
  if (!differ) return informed_.store(true, std::memory_order_relaxed);
  const MutexLock lock(&mutex_);
  wants_sync_ = true;
  woken_.notify_all();
}

void NodePurges::run() {
  name_this_thread("purges");
  const MutexLock lock(&mutex_);
  for (bool last = false; !last;) {
    while (!stopping_ && !wants_sync_ && saved_ == newest_) woken_.wait(mutex_);
    last = stopping_;
    const SharedSnapshot snapshot = newest_;
    const bool saves = saved_ != newest_;
    const bool syncs = std::exchange(wants_sync_, false) && !last;
    mutex_.unlock();
    if (saves) save(snapshot);
    if (syncs) pass_on(snapshot->log);
    mutex_.lock();
    if (!save_failure_.ok() && !stopping_) woken_.wait_for(mutex_, kPurgesPollPeriod);
  }
}

void NodePurges::save(const SharedSnapshot& snapshot) {
  Status result = save_checked_file(directory_, kPurgesFile, snapshot->rules);
  const MutexLock lock(&mutex_);
  if (result.ok()) saved_ = snapshot;
  save_failure_ = std::move(result);
}

/// After a failure, the next heartbeat that the controller answers leads to another attempt.
void NodePurges::pass_on(const PurgeLog& own) {
  StatusOr<Synced> answer = sync(own, kPurgeSyncTimeout);
  if (answer.ok()) {
    sync_faults_.over();
  } else {
    sync_faults_.warning("event=purges_not_synced error=\"{}\"", answer.status());
  }
  if (answer.ok() && answer->log != own) {
    (void)loop_->post([this, alive = std::weak_ptr(alive_), news = answer->log] {
      if (!alive.expired()) learn(news);
    });
  }
  const MutexLock lock(&mutex_);
  sync_failure_ = answer.status();
  if (answer.ok()) synced_ = *std::move(answer);
}

StatusOr<NodePurges::Synced> NodePurges::sync(const PurgeLog& own, Nanos timeout) {
  proto::SyncPurgesRequest request;
  request.set_purges(own.encode());
  proto::SyncPurgesReply reply;
  TERRACE_RETURN_IF_ERROR(controller_->sync_purges(request, timeout, &reply));
  if (reply.purges().empty()) return Synced{own, reply.holders()};
  TERRACE_ASSIGN_OR_RETURN(PurgeLog all, PurgeLog::decode(reply.purges()));
  return Synced{std::move(all), reply.holders()};
}
}  // namespace terrace
