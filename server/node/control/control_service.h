// The control plane of the node: sessions and namespaces for engines, and status for operators.
// gRPC threads post work to the data loop and wait a bounded time.
#pragma once
#include <functional>
#include <memory>
#include <string>

#include "base/system/prng.h"
#include "server/node/requests/router.h"

namespace grpc {
class Service;
}

namespace terrace {

class ControlServer {
 public:
  struct Facts {
    std::string node_id;
    uint64_t boot_id = 0;
    uint16_t data_port = 0;
    std::string shm_socket;  // empty: none
    Nanos started{0};
    grpc::Service* controller = nullptr;  // the one inside the node; null: none
    grpc::Service* index = nullptr;       // likewise
  };
  /// Starts to listen. kUnavailable: the port is not available. All pointers outlive the server.
  static StatusOr<std::unique_ptr<ControlServer>> start(NodeContext* context, Router* router,
                                                        const Facts& facts);
  /// Ends running calls within a second.
  ~ControlServer();
  uint16_t port() const;

 private:
  class Core;
  explicit ControlServer(std::unique_ptr<Core> core);
  std::unique_ptr<Core> core_;
};
}  // namespace terrace
