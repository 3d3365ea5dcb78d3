// The functions of libibverbs, loaded at run time. The drivers of the cards register with the
// system's library, so a copy in a package would find no card. And a machine without RDMA needs no
// library. Inline functions such as ibv_post_send need no symbol, and are called directly.
#pragma once
#include <infiniband/verbs.h>

#include "base/status.h"

// FUNCTION(member, symbol, version of the symbol)
#define TERRACE_VERBS_FUNCTIONS(FUNCTION)                         \
  FUNCTION(get_device_list, ibv_get_device_list, "1.1")           \
  FUNCTION(free_device_list, ibv_free_device_list, "1.1")         \
  FUNCTION(get_device_name, ibv_get_device_name, "1.1")           \
  FUNCTION(open_device, ibv_open_device, "1.1")                   \
  FUNCTION(close_device, ibv_close_device, "1.1")                 \
  FUNCTION(query_device, ibv_query_device, "1.1")                 \
  FUNCTION(query_port, ibv_query_port, "1.1")                     \
  FUNCTION(query_gid, ibv_query_gid, "1.1")                       \
  FUNCTION(query_gid_ex, _ibv_query_gid_ex, "1.11")               \
  FUNCTION(get_async_event, ibv_get_async_event, "1.1")           \
  FUNCTION(ack_async_event, ibv_ack_async_event, "1.1")           \
  FUNCTION(event_type_str, ibv_event_type_str, "1.1")             \
  FUNCTION(alloc_pd, ibv_alloc_pd, "1.1")                         \
  FUNCTION(dealloc_pd, ibv_dealloc_pd, "1.1")                     \
  FUNCTION(reg_mr, ibv_reg_mr, "1.1")                             \
  FUNCTION(reg_dmabuf_mr, ibv_reg_dmabuf_mr, "1.12")              \
  FUNCTION(dereg_mr, ibv_dereg_mr, "1.1")                         \
  FUNCTION(create_comp_channel, ibv_create_comp_channel, "1.0")   \
  FUNCTION(destroy_comp_channel, ibv_destroy_comp_channel, "1.0") \
  FUNCTION(create_cq, ibv_create_cq, "1.1")                       \
  FUNCTION(resize_cq, ibv_resize_cq, "1.1")                       \
  FUNCTION(destroy_cq, ibv_destroy_cq, "1.1")                     \
  FUNCTION(get_cq_event, ibv_get_cq_event, "1.1")                 \
  FUNCTION(ack_cq_events, ibv_ack_cq_events, "1.1")               \
  FUNCTION(wc_status_str, ibv_wc_status_str, "1.1")               \
  FUNCTION(create_srq, ibv_create_srq, "1.1")                     \
  FUNCTION(destroy_srq, ibv_destroy_srq, "1.1")                   \
  FUNCTION(create_qp, ibv_create_qp, "1.1")                       \
  FUNCTION(modify_qp, ibv_modify_qp, "1.1")                       \
  FUNCTION(destroy_qp, ibv_destroy_qp, "1.1")                     \
  FUNCTION(create_ah, ibv_create_ah, "1.1")                       \
  FUNCTION(destroy_ah, ibv_destroy_ah, "1.1")

namespace terrace {

struct Verbs {
// NOLINTNEXTLINE(bugprone-macro-parentheses): a declaration
#define TERRACE_VERBS_MEMBER(member, symbol, version) decltype(&::symbol) member = nullptr;
  TERRACE_VERBS_FUNCTIONS(TERRACE_VERBS_MEMBER)
#undef TERRACE_VERBS_MEMBER

  /// The library stays loaded until the process ends. kUnavailable: it is missing or too old.
  static StatusOr<Verbs> load(const char* library);
};

/// The system's library. Thread-safe. The first call loads it; later ones give the same result.
StatusOr<Verbs>& system_verbs();

/// The functions of system_verbs(), which must be ok.
inline Verbs& verbs() {
  return *system_verbs();
}
}  // namespace terrace
