// Converts "host:port" to socket addresses, and makes sockets.
#pragma once
#include <sys/socket.h>

#include <cstdint>
#include <string>
#include <vector>

#include "base/status.h"
#include "base/system/handle.h"

namespace terrace {

struct SocketAddress {
  sockaddr_storage storage{};
  socklen_t length = 0;
  const sockaddr* get() const { return reinterpret_cast<const sockaddr*>(&storage); }
};

/// Accepts "127.0.0.1:7100" and "[::1]:7100". Never contacts a name server. kInvalidArgument for
/// everything else.
StatusOr<SocketAddress> parse_address(const std::string& text);
/// The numeric addresses of a host name, without a port, in the order in which to try them. Blocks,
/// so never call it on a loop's thread. kUnavailable: the name cannot be looked up.
StatusOr<std::vector<std::string>> look_up_host(const std::string& host);
/// A TCP socket of the address's family; blocking, because the loop waits instead.
StatusOr<Fd> make_tcp_socket(const SocketAddress& address);
/// Sets `socket` to a TCP socket that is bound to the address and can listen. Returns 0 or the
/// error number of the kernel. Both 0.0.0.0 and :: stand for all addresses of IPv4 and
/// IPv6, as in gRPC. If the port is not available in IPv6, 0.0.0.0 stands for those of IPv4.
int bind_tcp_socket(const SocketAddress& address, Fd* socket);
/// The port to which a socket is bound. kInternal.
StatusOr<uint16_t> port_of(int fd);
}  // namespace terrace
