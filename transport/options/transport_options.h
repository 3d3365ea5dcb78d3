// The options of all transports by name. Nodes and clients set them through this one table.
#pragma once
#include <cstdint>
#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "transport/rdma/rdma_options.h"
#include "transport/shm/shm_options.h"
#include "transport/tcp/tcp_options.h"

namespace terrace {

struct TransportOptions {
  RdmaOptions rdma;
  TcpOptions tcp;
  ShmOptions shm;

  /// `threads` may be null; else they outlive the transports.
  void use(IoThreads* threads) { tcp.io_threads = shm.io_threads = threads; }
};

struct TransportOption {
  enum class Kind : uint8_t { number, flag, text };
  std::string name;  // the transport, the subject and the unit: "rdma_mtu_bytes"
  std::string help;  // with the limits
  Kind kind = Kind::number;
  /// kInvalidArgument: the field is unchanged, and the message says only what is wanted.
  std::function<Status(const std::string&)> set;
  std::function<std::string()> show;  // a text that set() accepts
  const void* field = nullptr;
};

/// All options. They set and show the fields of `options`, which outlives them.
std::vector<TransportOption> option_table(TransportOptions* options);

/// Sets the option `name`, in which '-' may stand for '_'. kInvalidArgument names the option and
/// what it wants, or the option that was probably meant.
Status set_transport_option(std::string name, const std::string& value, TransportOptions* options);
/// Sets a list such as "rdma_gid_index=3, tcp_zero_copy=false". Errors as above.
Status set_transport_options(std::string_view list, TransportOptions* options);
}  // namespace terrace
