// The transports by which a client reaches its nodes, with one interface to all of them. Loop
// thread.
#pragma once
#include <memory>
#include <optional>

#include "client/session/shared_region.h"
#include "client/terrace.h"
#include "transport/options/transport_options.h"
#include "transport/rdma/rdma_transport.h"
#include "transport/shm/shm_transport.h"
#include "transport/tcp/tcp_transport.h"
#include "transport/transport_set.h"

namespace terrace {

struct ClientTransports {
  /// Sets up RDMA only for DataPath::rdma. If that fails, `rdma_status` has the reason.
  ClientTransports(Loop* loop, TransportHandler* handler, DataPath path,
                   const TransportOptions& options)
      : tcp(loop, handler, options.tcp), shm(loop, handler, options.shm, &shared), all(loop) {
    all.add(TransportKind::tcp, &tcp);
    all.add(TransportKind::shm, &shm);
    if (path != DataPath::rdma) return;
    rdma_on_own_host = options.rdma.on_own_host;
    StatusOr<std::unique_ptr<RdmaTransport>> made =
        RdmaTransport::create(loop, handler, options.rdma);
    rdma_status = made.status();
    if (!made.ok()) return;
    rdma = *std::move(made);
    all.add(TransportKind::rdma, rdma.get());
  }
  SharedRegion shared;
  TcpTransport tcp;
  ShmTransport shm;
  std::unique_ptr<RdmaTransport> rdma;  // null: not requested, or unavailable
  Status rdma_status;
  bool rdma_on_own_host = false;
  std::optional<RegionId> device_region;  // one of the rings' mirrors; they have the same ports
  TransportSet all;
};
}  // namespace terrace
