// Calls one controller as a node or an administrator does, over a connection of its own.
// Thread-confined.
#pragma once
#include <memory>
#include <string>

#include "cluster/cluster_view.h"
#include "proto/cluster_messages.h"
#include "proto/controller.grpc.pb.h"
#include "server/controller/parameters/parameter_changes.h"
#include "server/controller/parameters/parameter_message.h"
#include "server/service/grpc_client.h"

namespace terrace::e2e {

class ControllerCaller {
 public:
  using Stub = proto::Controller::Stub;
  explicit ControllerCaller(const std::string& endpoint, std::string token = {})
      : token_(std::move(token)) {
    grpc::ChannelArguments arguments;
    arguments.SetInt(GRPC_ARG_USE_LOCAL_SUBCHANNEL_POOL, 1);
    arguments.SetInt(GRPC_ARG_ENABLE_HTTP_PROXY, 0);
    stub_ = proto::Controller::NewStub(
        grpc::CreateCustomChannel(endpoint, grpc::InsecureChannelCredentials(), arguments));
  }

  template <class Request, class Reply>
  StatusOr<Reply> call(grpc::Status (Stub::*method)(grpc::ClientContext*, const Request&, Reply*),
                       const Request& request = {}) {
    grpc::ClientContext context;
    limit_call(&context, seconds(40));
    context.AddMetadata("authorization", "Bearer " + token_);
    Reply reply;
    TERRACE_RETURN_IF_ERROR(from_grpc((stub_.get()->*method)(&context, request, &reply)));
    return reply;
  }
  StatusOr<proto::ClusterStatusReply> set_state(const std::string& name, NodeState state) {
    proto::SetNodeStateRequest request;
    request.set_name(name);
    request.set_state(static_cast<uint32_t>(state));
    return call(&Stub::SetNodeState, request);
  }
  /// Epoch 0: the controller has none, does not lead or does not answer.
  ClusterView view() {
    const auto status = call(&Stub::ClusterStatus);
    return status.ok() ? decoded(status->view()) : ClusterView();
  }

  static ClusterView decoded(const std::string& view) {
    proto::ClusterView message;
    TERRACE_CHECK(message.ParseFromString(view));
    return *unpack_cluster_view(message);
  }
  static proto::HeartbeatRequest heartbeat_of(const ClusterMember& member) {
    proto::ClusterMember packed;
    pack_member(member, &packed);
    proto::HeartbeatRequest request;
    request.set_member(packed.SerializeAsString());
    request.set_boot_id(static_cast<uint64_t>(node_id_of(member.endpoint)));
    return request;
  }
  /// Of a node that has made one observation.
  static proto::ExchangeRequest report_of(const std::string& node) {
    LearnedParameters changes = changes_between(fresh_parameters(), fresh_parameters());
    changes.steps[0] = 1;
    proto::ExchangeRequest request;
    request.set_format(kParametersFormat);
    request.set_node_id(node);
    *request.mutable_changes() = to_message(changes);
    return request;
  }

 private:
  std::string token_;
  std::unique_ptr<Stub> stub_;
};
}  // namespace terrace::e2e
