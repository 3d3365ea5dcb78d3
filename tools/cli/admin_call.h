// Blocking calls of a node's admin service, limited by --timeout-ms. Single-threaded.
#pragma once
#include <grpcpp/grpcpp.h>

#include <condition_variable>
#include <memory>
#include <mutex>
#include <string>
#include <thread>

#include "base/status.h"
#include "client/session/access.h"
#include "client/session/grpc_channel.h"
#include "tools/cli/command.h"

namespace terrace {

/// Says on stderr what the command waits for, once it has waited for 2 s.
class WaitNotice {
 public:
  explicit WaitNotice(std::string what);
  ~WaitNotice();
  WaitNotice(const WaitNotice&) = delete;
  WaitNotice& operator=(const WaitNotice&) = delete;

 private:
  void run();
  const std::string what_;
  std::mutex mutex_;
  std::condition_variable changed_;
  bool over_ = false;  // guarded by mutex_
  std::thread thread_;
};

/// A channel, and a context that carries the token and the deadline.
struct AdminCall {
  std::shared_ptr<grpc::Channel> channel;
  std::unique_ptr<grpc::ClientContext> context;
};
/// Connects first, within --timeout-ms. `endless`: no deadline after that, for a call that reports
/// its progress. Errors as client_config(), and kDeadlineExceeded: the node does not answer.
StatusOr<AdminCall> begin_admin_call(const Globals& globals, const std::string& node,
                                     bool endless = false);

/// The result of a stream: its error, or kUnavailable if the node ended it before reporting the end
/// of the work (`over`).
Status end_of_stream(const grpc::Status& finished, bool over, const std::string& node);
/// Returns the node of --node, for commands about one device. kInvalidArgument: --node names
/// several, and a device index means a different device on each.
StatusOr<std::string> node_of_device(const Globals& globals);

/// Calls `method` of `node`. Error messages name the node.
template <class Service, class Stub, class Request, class Reply>
StatusOr<Reply> admin_call(const Globals& globals, const std::string& node, const Request& request,
                           grpc::Status (Stub::*method)(grpc::ClientContext*, const Request&,
                                                        Reply*)) {
  TERRACE_ASSIGN_OR_RETURN(const AdminCall call, begin_admin_call(globals, node));
  const auto stub = Service::NewStub(call.channel);
  const WaitNotice notice("node " + node);
  Reply reply;
  TERRACE_RETURN_IF_ERROR(
      status_of_call((stub.get()->*method)(call.context.get(), request, &reply), node));
  return reply;
}
}  // namespace terrace
