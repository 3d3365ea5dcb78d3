#include "client/session/fork_check.h"

#include <grpc/grpc.h>
#include <pthread.h>

// The released link line of engines names libgrpc++, but not libgrpc, which has this function.
#pragma weak grpc_is_initialized

namespace terrace {
namespace {

thread_local bool grpc_runs_at_fork = false;
bool grpc_inherited = false;  // a child sets it while it has one thread

// The question takes a lock of gRPC, so the parent asks it.
void before_fork() {
  grpc_runs_at_fork =
      grpc_inherited || (&grpc_is_initialized != nullptr && grpc_is_initialized() != 0);
}
void in_forked_child() {
  grpc_inherited = grpc_runs_at_fork;
}
}  // namespace

Status check_grpc_not_inherited() {
  [[maybe_unused]] static const int result =
      ::pthread_atfork(before_fork, nullptr, in_forked_child);
  if (!grpc_inherited) return ok_status();
  return error(StatusCode::kFailedPrecondition,
               "this process was forked while its parent had a client, and gRPC does not survive a "
               "fork: fork before the first client opens, or start the process with spawn or exec");
}
}  // namespace terrace
