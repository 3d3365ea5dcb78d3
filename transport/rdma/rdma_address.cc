#include "transport/rdma/rdma_address.h"

#include <cstring>

#include "transport/rdma/verbs.h"

namespace terrace {
namespace {

constexpr int kGidsMax = 256;

bool is_ipv4(const ibv_gid& gid) {
  static constexpr uint8_t kMapped[12] = {0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xFF, 0xFF};
  return std::memcmp(gid.raw, kMapped, sizeof(kMapped)) == 0;
}

int best_gid(ibv_context* context, uint8_t port, int count) {
  int best = 0;
  int best_rank = -1;
  for (int i = 0; i < count && i < kGidsMax; ++i) {
    ibv_gid_entry entry{};
    if (verbs().query_gid_ex(context, port, static_cast<uint32_t>(i), &entry, 0, sizeof(entry)) !=
        0) {
      continue;
    }
    const bool v2 = entry.gid_type == IBV_GID_TYPE_ROCE_V2;
    const int rank = (v2 ? 2 : 0) + (is_ipv4(entry.gid) ? 1 : 0);
    if (rank > best_rank) {
      best = i;
      best_rank = rank;
    }
  }
  return best;
}
}  // namespace

StatusOr<RdmaAddress> read_rdma_address(ibv_context* context, uint8_t port,
                                        const ibv_port_attr& attributes, int gid_index,
                                        const std::string& name) {
  RdmaAddress out;
  const int index = gid_index >= 0 ? gid_index : best_gid(context, port, attributes.gid_tbl_len);
  if (index >= kGidsMax || verbs().query_gid(context, port, index, &out.gid) != 0) {
    return error(StatusCode::kUnavailable,
                 "RDMA port " + name + " has no GID " + std::to_string(index));
  }
  out.gid_index = static_cast<uint8_t>(index);
  out.lid = attributes.lid;
  out.ethernet = attributes.link_layer == IBV_LINK_LAYER_ETHERNET;
  return out;
}
}  // namespace terrace
