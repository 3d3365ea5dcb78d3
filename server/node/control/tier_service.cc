#include "server/node/control/tier_service.h"

#include <algorithm>
#include <atomic>
#include <functional>
#include <future>
#include <limits>
#include <optional>
#include <utility>

#include "base/limits.h"
#include "base/system/log.h"
#include "proto/message_kind.h"
#include "proto/tiers.grpc.pb.h"
#include "server/node/control/call_service.h"
#include "server/node/control/purge_service.h"
#include "server/node/control/tier_status_report.h"
#include "server/node/requests/index_scan_queue.h"
#include "storage/maintenance/store_admin.h"
#include "storage/types/admin_jobs.h"
#include "storage/types/clear_scan.h"

namespace terrace {
namespace {

constexpr Nanos kReportPeriod = milliseconds(100);
// Limit for waiting for the loop; the caller's deadline may be shorter.
constexpr Nanos kLoopTimeout = seconds(60);
constexpr int kWaitingMax = 8;  // concurrent calls that move or pin; each occupies a thread
constexpr int kClearsMax = 4;   // concurrent calls; each occupies a thread and scans the index

StatusOr<Tier> tier_of(const std::string& text) {
  for (const Tier tier : {Tier::dram, Tier::nvme, Tier::shared}) {
    if (text == name_of(tier)) return tier;
  }
  return error(StatusCode::kInvalidArgument, "tier \"" + text + "\": dram, nvme or shared");
}

StatusOr<uint16_t> device_index_of(uint32_t number) {
  if (number <= std::numeric_limits<uint16_t>::max()) return static_cast<uint16_t>(number);
  return error(StatusCode::kNotFound, "device " + std::to_string(number) + ": no such device");
}

/// Waits a moment between steps, so that a long call leaves the loop time for other work.
void pause() {
  constexpr milliseconds kPause{5};
  std::promise<void> never;
  (void)never.get_future().wait_for(kPause);
}

/// Counts one call among those of its kind that run at once.
class CallSlot {
 public:
  explicit CallSlot(std::atomic<int>* calls) : calls_(calls), before_((*calls)++) {}
  ~CallSlot() { --*calls_; }
  CallSlot(const CallSlot&) = delete;
  CallSlot& operator=(const CallSlot&) = delete;
  /// kResourceExhausted: `most` calls that do `what` run already.
  Status check(int most, const std::string& what) const {
    if (before_ < most) return ok_status();
    return error(StatusCode::kResourceExhausted, std::to_string(most) + " calls that " + what +
                                                     " run on this node, the limit: try again");
  }

 private:
  std::atomic<int>* const calls_;
  const int before_;
};

/// The objects that a call names, in a namespace of the caller's tenant.
struct NamedObjects {
  NamespaceId ns{};
  std::vector<ChunkKey> keys;
};

class TierService final : public proto::TierAdmin::Service {
 public:
  TierService(NodeContext* context, std::string node_id)
      : context_(context), node_id_(std::move(node_id)) {}

  grpc::Status Explain(grpc::ServerContext* call, const proto::ExplainRequest* request,
                       proto::ExplainReply* reply) override {
    return to_grpc(explain(*call, *request, reply));
  }
  grpc::Status SetPin(grpc::ServerContext* call, const proto::SetPinRequest* request,
                      proto::ObjectsReply* reply) override {
    return to_grpc(set_pin(*call, *request, reply));
  }
  grpc::Status Move(grpc::ServerContext* call, const proto::MoveRequest* request,
                    proto::ObjectsReply* reply) override {
    return to_grpc(move(*call, *request, reply));
  }
  grpc::Status Clear(grpc::ServerContext* call, const proto::ClearRequest* request,
                     grpc::ServerWriter<proto::ClearProgress>* writer) override {
    return to_grpc(clear(*call, *request, writer));
  }
  grpc::Status Purge(grpc::ServerContext* call, const proto::PurgeRequest* request,
                     proto::PurgeReply* reply) override {
    const Status result = answer_purge(*context_, *call, *request, reply);
    reply->set_node_id(node_id_);
    return to_grpc(result);
  }
  grpc::Status ProposePurges(grpc::ServerContext* call, const proto::PurgeProposal* request,
                             proto::PurgeProposalReply* reply) override {
    return to_grpc(answer_purge_proposal(*context_, *call, *request, reply));
  }
  grpc::Status Verify(grpc::ServerContext* call, const proto::VerifyRequest* request,
                      grpc::ServerWriter<proto::VerifyProgress>* writer) override {
    return to_grpc(verify(*call, *request, writer));
  }
  grpc::Status DrainDram(grpc::ServerContext* call, const proto::DrainDramRequest*,
                         grpc::ServerWriter<proto::DrainDramProgress>* writer) override {
    return to_grpc(drain_dram(*call, writer));
  }
  grpc::Status PublishAll(grpc::ServerContext* call, const proto::PublishAllRequest*,
                          grpc::ServerWriter<proto::PublishAllProgress>* writer) override {
    return to_grpc(publish_all(*call, writer));
  }
  grpc::Status DrainDevice(grpc::ServerContext* call, const proto::DrainDeviceRequest* request,
                           proto::DrainDeviceReply* reply) override {
    return to_grpc(drain_device(*call, *request, reply));
  }
  grpc::Status EmptyDevice(grpc::ServerContext* call, const proto::EmptyDeviceRequest* request,
                           grpc::ServerWriter<proto::EmptyDeviceProgress>* writer) override {
    return to_grpc(empty_device(*call, *request, writer));
  }
  grpc::Status TrimDevices(grpc::ServerContext* call, const proto::TrimDevicesRequest* request,
                           grpc::ServerWriter<proto::TrimDevicesProgress>* writer) override {
    return to_grpc(trim_devices(*call, *request, writer));
  }
  grpc::Status Resize(grpc::ServerContext* call, const proto::ResizeRequest* request,
                      grpc::ServerWriter<proto::ResizeProgress>* writer) override {
    return to_grpc(resize(*call, *request, writer));
  }
  grpc::Status TierStatus(grpc::ServerContext* call, const proto::TierStatusRequest*,
                          proto::TierStatusReply* reply) override {
    return to_grpc(status(*call, reply));
  }

 private:
  StatusOr<NamedObjects> named(const grpc::ServerContext& call,
                               const proto::ObjectsOf& objects) const {
    std::string tenant;
    TERRACE_RETURN_IF_ERROR(authenticate(*context_, call, objects.tenant(), &tenant));
    const auto ns = context_->namespaces->find(tenant, objects.name());
    if (ns == nullptr) {
      return error(StatusCode::kNotFound, "no namespace \"" + objects.name() + "\" of tenant \"" +
                                              tenant + "\" on this node");
    }
    TERRACE_ASSIGN_OR_RETURN(const auto keys, view_keys(objects.keys(), kKeysPerRequestMax));
    return NamedObjects{ns->id, {keys.begin(), keys.end()}};
  }

  Status explain(const grpc::ServerContext& call, const proto::ExplainRequest& request,
                 proto::ExplainReply* reply) const {
    TERRACE_ASSIGN_OR_RETURN(const NamedObjects object, named(call, request.object()));
    if (object.keys.size() != 1) {
      return error(StatusCode::kInvalidArgument,
                   "explain of " + std::to_string(object.keys.size()) + " keys; one at a time");
    }
    auto result = on_loop(context_->loop, [context = context_, object] {
      return explain_reply(*context, object.ns, object.keys[0]);
    });
    if (!result.ok()) return result.status();
    *reply = *std::move(result);
    reply->set_node_id(node_id_);
    return ok_status();
  }

  /// Calls `start(i, callback)` for each object on the loop, and adds the results to the reply.
  Status run_for_each(const grpc::ServerContext& call, const NamedObjects& objects,
                      std::function<void(size_t, LoopCallback)> start,
                      proto::ObjectsReply* reply) const {
    if (objects.keys.empty()) return error(StatusCode::kInvalidArgument, "no keys: name some");
    const CallSlot slot(&waiting_);
    TERRACE_RETURN_IF_ERROR(slot.check(kWaitingMax, "pin or move"));
    const auto wanted = [&call, this] { return !call.IsCancelled() && !context_->draining; };
    TERRACE_ASSIGN_OR_RETURN(const std::vector<Status> results,
                             run_each_on_loop(context_->loop, objects.keys.size(), kLoopTimeout,
                                              wanted, std::move(start)));
    for (const Status& each : results) {
      proto::ObjectsReply::Result* const result = reply->add_results();
      result->set_code(static_cast<int32_t>(each.code()));
      result->set_message(each.message());
    }
    reply->set_node_id(node_id_);
    return ok_status();
  }

  Status set_pin(const grpc::ServerContext& call, const proto::SetPinRequest& request,
                 proto::ObjectsReply* reply) const {
    TERRACE_ASSIGN_OR_RETURN(const NamedObjects objects, named(call, request.objects()));
    const auto start = [context = context_, objects, pin = request.pin()](size_t i,
                                                                          LoopCallback then) {
      context->store->admin().set_pin(objects.ns, objects.keys[i], pin, context->pinned_quota(),
                                      std::move(then));
    };
    return run_for_each(call, objects, start, reply);
  }

  Status move(const grpc::ServerContext& call, const proto::MoveRequest& request,
              proto::ObjectsReply* reply) const {
    TERRACE_ASSIGN_OR_RETURN(const Tier to, tier_of(request.to()));
    TERRACE_ASSIGN_OR_RETURN(const NamedObjects objects, named(call, request.objects()));
    const auto start = [context = context_, objects, to](size_t i, LoopCallback then) {
      context->store->admin().move(objects.ns, objects.keys[i], to, std::move(then));
    };
    return run_for_each(call, objects, start, reply);
  }

  Status clear(const grpc::ServerContext& call, const proto::ClearRequest& request,
               grpc::ServerWriter<proto::ClearProgress>* writer) const {
    std::optional<Tier> tier;
    if (!request.tier().empty()) {
      TERRACE_ASSIGN_OR_RETURN(tier, tier_of(request.tier()));
    }
    TERRACE_ASSIGN_OR_RETURN(const NamedObjects objects, named(call, request.objects()));
    const CallSlot slot(&clears_);
    TERRACE_RETURN_IF_ERROR(slot.check(kClearsMax, "clear"));
    const auto scan = std::make_shared<ClearScan>();
    scan->ns = objects.ns;
    scan->tier = tier;
    scan->only = objects.keys;
    log_info("event=clear ns={} tier={} keys={}", static_cast<uint32_t>(objects.ns),
             tier ? name_of(*tier) : "all", objects.keys.size());
    return watch<proto::ClearProgress>(call, writer, [context = context_, scan] {
      const bool over = context->store->admin().clear_step(scan.get());
      proto::ClearProgress now;
      now.set_cleared(scan->cleared);
      now.set_bytes(scan->bytes);
      now.set_kept(scan->kept);
      now.set_failed(scan->failed);
      now.set_over(over);
      return now;
    });
  }

  /// Runs `ask` on the loop and returns its result.
  Status call_on_loop(std::function<Status()> ask) const {
    TERRACE_ASSIGN_OR_RETURN(
        const std::vector<Status> result,
        run_each_on_loop(
            context_->loop, 1, kLoopAnswerTimeout, nullptr,
            [ask = std::move(ask)](size_t, const LoopCallback& then) { then(ask()); }));
    return result[0];
  }

  /// Runs `step` on the loop, in the queue of index scans, and returns its result.
  template <class Progress>
  StatusOr<Progress> run_scan_step(const grpc::ServerContext& call,
                                   const std::function<Progress()>& step) const {
    const auto result = std::make_shared<Progress>();
    const auto start = [context = context_, result, step](size_t, LoopCallback then) {
      context->scans->enqueue([result, step, then = std::move(then)] {
        *result = step();
        then(ok_status());
      });
    };
    const auto wanted = [&call, this] { return !call.IsCancelled() && !context_->draining; };
    const auto over = run_each_on_loop(context_->loop, 1, kLoopTimeout, wanted, start);
    if (!over.ok()) return over.status();
    return std::move(*result);
  }

  /// Runs `step` on the loop again and again, and reports the progress to the caller, until the
  /// work is over or the caller has gone.
  template <class Progress>
  Status watch(const grpc::ServerContext& call, grpc::ServerWriter<Progress>* writer,
               const std::function<Progress()>& step) const {
    Nanos reported{0};
    for (bool over = false; !over && !call.IsCancelled() && !context_->draining;) {
      std::string tenant;  // the token may be revoked meanwhile
      TERRACE_RETURN_IF_ERROR(authenticate(*context_, call, "", &tenant));
      TERRACE_ASSIGN_OR_RETURN(Progress now, run_scan_step(call, step));
      over = now.over();
      if (over || context_->loop->now() - reported >= kReportPeriod) {
        reported = context_->loop->now();
        now.set_node_id(node_id_);
        if (!writer->Write(now)) break;
      }
      if (!over) pause();
    }
    return ok_status();
  }

  /// Starts a pass on the loop and reports its progress. Cancels the pass when reporting ends for
  /// any reason, even if the loop starts the pass only after that.
  template <class Progress, class Pass>
  Status run(const grpc::ServerContext& call, grpc::ServerWriter<Progress>* writer,
             const std::shared_ptr<Pass>& pass, Status (StoreAdmin::*begin)(std::shared_ptr<Pass>),
             Progress (*progress)(const Pass&)) const {
    Status result = call_on_loop(
        [context = context_, pass, begin] { return (context->store->admin().*begin)(pass); });
    if (result.ok()) {
      result = watch<Progress>(call, writer, [pass, progress] { return progress(*pass); });
    }
    (void)context_->loop->post([pass] { pass->cancelled = true; });
    return result;
  }

  Status verify(const grpc::ServerContext& call, const proto::VerifyRequest& request,
                grpc::ServerWriter<proto::VerifyProgress>* writer) const {
    TERRACE_RETURN_IF_ERROR(authenticate_admin(*context_, call));
    const auto pass = std::make_shared<VerifyPass>();
    TERRACE_ASSIGN_OR_RETURN(pass->tier, tier_of(request.tier()));
    const uint32_t usual = std::max(1u, context_->config->store.scrub_mib_per_s);
    pass->mib_per_s = request.mib_per_s() == 0 ? usual : request.mib_per_s();
    return run(call, writer, pass, &StoreAdmin::verify, &verify_progress);
  }

  Status drain_dram(const grpc::ServerContext& call,
                    grpc::ServerWriter<proto::DrainDramProgress>* writer) const {
    TERRACE_RETURN_IF_ERROR(authenticate_admin(*context_, call));
    if (context_->config->store.data_directory.empty()) {
      return error(StatusCode::kUnavailable, "drain: this node has no nvme tier to write to");
    }
    const auto pass = std::make_shared<DrainPass>();
    return watch<proto::DrainDramProgress>(call, writer, [context = context_, pass] {
      proto::DrainDramProgress now;
      now.set_over(context->store->admin().drain_step(pass.get()));
      now.set_written(pass->done);
      now.set_failed(pass->failed);
      return now;
    });
  }

  Status publish_all(const grpc::ServerContext& call,
                     grpc::ServerWriter<proto::PublishAllProgress>* writer) const {
    TERRACE_RETURN_IF_ERROR(authenticate_admin(*context_, call));
    const auto pass = std::make_shared<PublishPass>();
    return run(call, writer, pass, &StoreAdmin::publish, &publish_progress);
  }

  Status drain_device(const grpc::ServerContext& call, const proto::DrainDeviceRequest& request,
                      proto::DrainDeviceReply* reply) const {
    TERRACE_RETURN_IF_ERROR(authenticate_admin(*context_, call));
    TERRACE_ASSIGN_OR_RETURN(const uint16_t device_index, device_index_of(request.place()));
    reply->set_node_id(node_id_);
    return call_on_loop([context = context_, device_index, undo = request.undo()] {
      return undo ? context->store->admin().undrain_device(device_index)
                  : context->store->admin().drain_device(device_index);
    });
  }

  Status empty_device(const grpc::ServerContext& call, const proto::EmptyDeviceRequest& request,
                      grpc::ServerWriter<proto::EmptyDeviceProgress>* writer) const {
    TERRACE_RETURN_IF_ERROR(authenticate_admin(*context_, call));
    const auto pass = std::make_shared<EmptyPass>();
    TERRACE_ASSIGN_OR_RETURN(pass->device_index, device_index_of(request.place()));
    TERRACE_RETURN_IF_ERROR(
        call_on_loop([context = context_, device_index = pass->device_index]() -> Status {
          for (const DeviceStatus& device : context->store->admin().devices()) {
            if (device.device_index == device_index && device.health == DeviceHealth::draining)
              return ok_status();
          }
          return error(StatusCode::kFailedPrecondition, "device " + std::to_string(device_index) +
                                                            " is not draining: drain it first");
        }));
    return watch<proto::EmptyDeviceProgress>(call, writer, [context = context_, pass] {
      proto::EmptyDeviceProgress now;
      now.set_over(context->store->admin().empty_step(pass.get()));
      now.set_moved(pass->done);
      now.set_failed(pass->failed);
      return now;
    });
  }

  Status trim_devices(const grpc::ServerContext& call, const proto::TrimDevicesRequest& request,
                      grpc::ServerWriter<proto::TrimDevicesProgress>* writer) const {
    TERRACE_RETURN_IF_ERROR(authenticate_admin(*context_, call));
    const auto pass = std::make_shared<TrimPass>();
    if (request.has_place()) {
      TERRACE_ASSIGN_OR_RETURN(pass->device_index, device_index_of(request.place()));
    }
    return run(call, writer, pass, &StoreAdmin::trim, &trim_progress);
  }

  Status resize(const grpc::ServerContext& call, const proto::ResizeRequest& request,
                grpc::ServerWriter<proto::ResizeProgress>* writer) const {
    TERRACE_RETURN_IF_ERROR(authenticate_admin(*context_, call));
    const auto pass = std::make_shared<ResizePass>();
    pass->tier = Tier::hbm;
    if (request.tier() != name_of(Tier::hbm)) {
      TERRACE_ASSIGN_OR_RETURN(pass->tier, tier_of(request.tier()));
    }
    if ((pass->tier == Tier::nvme) != request.has_place()) {
      return error(StatusCode::kInvalidArgument,
                   "resize: nvme needs a device, other tiers have none");
    }
    TERRACE_ASSIGN_OR_RETURN(pass->device_index, device_index_of(request.place()));
    pass->target = request.bytes();
    return run(call, writer, pass, &StoreAdmin::resize, &resize_progress);
  }

  Status status(const grpc::ServerContext& call, proto::TierStatusReply* reply) const {
    std::string tenant;
    TERRACE_RETURN_IF_ERROR(authenticate(*context_, call, "", &tenant));
    const auto only = is_administrator(*context_, call) ? std::nullopt : std::optional(tenant);
    auto result = on_loop(context_->loop,
                          [context = context_, only] { return tier_status_reply(*context, only); });
    if (!result.ok()) return result.status();
    *reply = *std::move(result);
    reply->set_node_id(node_id_);
    return ok_status();
  }

  NodeContext* const context_;
  const std::string node_id_;
  mutable std::atomic<int> waiting_{0};  // calls that pin or move
  mutable std::atomic<int> clears_{0};
};
}  // namespace

std::unique_ptr<grpc::Service> make_tier_service(NodeContext* context, std::string node_id) {
  return std::make_unique<TierService>(context, std::move(node_id));
}
}  // namespace terrace
