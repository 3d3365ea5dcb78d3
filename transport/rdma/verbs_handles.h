// RAII handles of verbs resources, and errors of verbs calls. Members are destroyed in reverse
// order. So declare them as verbs requires: context, domain, channel, queues, then queue pairs and
// registered memory.
#pragma once
#include <cstring>
#include <string>

#include "base/status.h"
#include "base/system/handle.h"
#include "transport/rdma/verbs.h"

namespace terrace {

// Errors are ignored, because a device that was removed answers EIO to every call.
template <class T, int (*Verbs::*Destroy)(T*)>
struct VerbsTraits {
  using Raw = T*;
  static Raw null() { return nullptr; }
  static void close(Raw raw) { (void)(verbs().*Destroy)(raw); }
};
using VerbsContext = Handle<VerbsTraits<ibv_context, &Verbs::close_device>>;
using VerbsDomain = Handle<VerbsTraits<ibv_pd, &Verbs::dealloc_pd>>;
using VerbsChannel = Handle<VerbsTraits<ibv_comp_channel, &Verbs::destroy_comp_channel>>;
using VerbsCompletionQueue = Handle<VerbsTraits<ibv_cq, &Verbs::destroy_cq>>;
using VerbsReceiveQueue = Handle<VerbsTraits<ibv_srq, &Verbs::destroy_srq>>;
using VerbsQueuePair = Handle<VerbsTraits<ibv_qp, &Verbs::destroy_qp>>;
using VerbsAddress = Handle<VerbsTraits<ibv_ah, &Verbs::destroy_ah>>;
using VerbsMemory = Handle<VerbsTraits<ibv_mr, &Verbs::dereg_mr>>;

/// Calls that return a pointer set errno. Calls that return an int return the error number, and may
/// leave errno as it was.
inline Status verbs_error(int error_number, const std::string& what) {
  return error(StatusCode::kUnavailable, what + ": " + std::strerror(error_number));
}
}  // namespace terrace
