#include "server/node/cluster/heartbeat_link.h"

#include <algorithm>
#include <utility>

#include "base/bytes.h"
#include "base/limits.h"
#include "base/system/host.h"
#include "base/system/log.h"
#include "base/system/thread_name.h"
#include "base/version.h"
#include "proto/cluster_messages.h"
#include "proto/controller.pb.h"
#include "server/node/cluster/node_purges.h"
#include "server/node/cluster/node_tenants.h"
#include "server/node/cluster/prompt_advisor.h"
#include "server/node/config/node_identity.h"
#include "server/node/learning/remote_controller.h"

namespace terrace {
namespace {
constexpr char kClusterFile[] = "CLUSTER";
}  // namespace

HeartbeatLink::HeartbeatLink(const NodeConfig& config, Loop* loop, PromptAdvisor* advisor,
                             NodePurges* purges, NodeTenants* tenants, Task on_drain)
    : config_(config),
      loop_(loop),
      advisor_(advisor),
      purges_(purges),
      tenants_(tenants),
      on_drain_(std::move(on_drain)),
      controller_(std::make_unique<RemoteController>(config, joined_controllers(config))),
      file_(config.store.data_directory, kClusterFile) {
  const auto saved = file_.load();
  if (!saved) return;
  ByteReader in(*saved);
  // After a change of the option, the view may be that of another cluster.
  if (in.text(saved->size()) != config.join) return;
  const Status adopted = adopt(std::string(in.raw(in.left())));
  if (!adopted.ok()) log_warning("event=file_ignored file={} error=\"{}\"", kClusterFile, adopted);
}

HeartbeatLink::~HeartbeatLink() {
  loop_->disarm(&timer_);
  {
    const MutexLock lock(&mutex_);
    stopping_ = true;
  }
  woken_.notify_all();
  controller_->stop();
  if (thread_.joinable()) thread_.join();
}

void HeartbeatLink::start(uint16_t control_port, uint64_t boot_id, bool has_index) {
  boot_id_ = boot_id;
  random_ = Prng(boot_id);
  member_.name = config_.node_id;
  member_.endpoint = advertised_endpoint(config_, control_port);
  member_.failure_domain = config_.failure_domain;
  member_.index_endpoint = has_index ? member_.endpoint : named_index_endpoint(config_);
  member_.host = host_identity(false);
  log_info("event=joining node=\"{}\" endpoint={}", member_.name, member_.endpoint);
  thread_ = std::thread([this] { run(); });
  loop_->arm(&timer_, loop_->now());
}

std::shared_ptr<const ClusterView> HeartbeatLink::view() const {
  const MutexLock lock(&mutex_);
  return view_;
}

void HeartbeatLink::beat() {
  // Nodes that started together do not report together.
  loop_->arm(&timer_, loop_->now() + milliseconds(900 + random_.below(200)));
  const std::shared_ptr<const ClusterView> newest = view();
  advisor_->follow(newest);
  tenants_->follow(newest);
  advisor_->note_evictions();
  // A controller that has lost its data learns from this that the node is draining.
  const ClusterMember* const shown = newest == nullptr ? nullptr : newest->find(member_.name);
  const bool draining = shown != nullptr && shown->state == NodeState::draining;
  if (draining && member_.state != NodeState::draining) on_drain_();
  member_.state = draining ? NodeState::draining : NodeState::up;
  const ChunkStore::TierUse use = advisor_->own_use();
  const double gib = static_cast<double>(std::max(use.capacity, kMiB)) / kGiB;
  member_.weight = config_.weight > 0 ? config_.weight : gib;
  proto::ClusterMember member;
  pack_member(member_, &member);
  auto heartbeat = std::make_unique<proto::HeartbeatRequest>();
  heartbeat->set_member(member.SerializeAsString());
  heartbeat->set_used_bytes(use.used);
  heartbeat->set_capacity_bytes(use.capacity);
  heartbeat->set_boot_id(boot_id_);
  heartbeat->set_version(kVersion);
  heartbeat->set_purges(purges_->carried_out());
  heartbeat->set_tenants(tenants_->digest());
  tenants_->report(heartbeat.get());
  for (const uint64_t bytes : advisor_->bytes_by_rate()) heartbeat->add_bytes_by_rate(bytes);
  {
    const MutexLock lock(&mutex_);
    waiting_ = std::move(heartbeat);
  }
  woken_.notify_all();
}

std::unique_ptr<proto::HeartbeatRequest> HeartbeatLink::next_heartbeat() {
  const MutexLock lock(&mutex_);
  while (!stopping_ && waiting_ == nullptr) woken_.wait(mutex_);
  return stopping_ ? nullptr : std::move(waiting_);
}

void HeartbeatLink::run() {
  name_this_thread("heartbeat");
  while (const auto heartbeat = next_heartbeat()) {
    note(send(heartbeat.get()));
    if (!file_.busy()) save_view();
  }
  save_view();
}

Status HeartbeatLink::send(proto::HeartbeatRequest* heartbeat) {
  heartbeat->set_cluster_epoch(metrics_.epoch.get());
  proto::HeartbeatReply reply;
  TERRACE_RETURN_IF_ERROR(controller_->heartbeat(*heartbeat, &reply));
  if (const auto own = view(); reply.wants_view() && own != nullptr) {
    proto::ClusterView packed;
    pack_cluster_view(*own, &packed);
    heartbeat->set_last_view(packed.SerializeAsString());
    TERRACE_RETURN_IF_ERROR(controller_->heartbeat(*heartbeat, &reply));
  }
  purges_->note_heartbeat(controller_->leader(), reply.purges_differ());
  const Status synced = reply.tenants_differ() ? tenants_->sync(controller_.get()) : ok_status();
  synced.ok() ? tenant_faults_.over()
              : tenant_faults_.warning("event=tenants_not_synced error=\"{}\"", synced);
  tenants_->note_answer(*heartbeat, reply);
  if (reply.view().empty()) return ok_status();
  TERRACE_RETURN_IF_ERROR(adopt(reply.view()));
  if (metrics_.epoch.get() > heartbeat->cluster_epoch()) unsaved_view_ = reply.view();
  return ok_status();
}

Status HeartbeatLink::adopt(const std::string& encoded_view) {
  proto::ClusterView message;
  if (!message.ParseFromString(encoded_view)) {
    return error(StatusCode::kDataLoss, "the cluster view does not parse");
  }
  if (message.epoch() <= metrics_.epoch.get()) return ok_status();  // from a former leader
  TERRACE_ASSIGN_OR_RETURN(ClusterView unpacked, unpack_cluster_view(message));
  auto fresh = std::make_shared<const ClusterView>(std::move(unpacked));
  const MutexLock lock(&mutex_);
  view_.swap(fresh);
  metrics_.epoch.set(view_->epoch);
  return ok_status();
}

/// Writes a line only if something has changed.
void HeartbeatLink::note(const Status& status) {
  if (const MutexLock lock(&mutex_); stopping_) return;
  if (!status.ok()) metrics_.failures.add();
  metrics_.silent.set(status.ok() ? 0 : 1);
  if (std::exchange(reported_, status.code()) == status.code()) return;
  if (status.ok()) return log_info("event=joined epoch={}", metrics_.epoch.get());
  log_warning("event=heartbeat_failed error=\"{}\" effect=\"the node keeps its last cluster view\"",
              status);
}

void HeartbeatLink::save_view() {
  if (unsaved_view_.empty()) return;
  ByteWriter out;
  out.text(config_.join);
  out.raw(std::exchange(unsaved_view_, {}));
  file_.save(out.take());
}
}  // namespace terrace
