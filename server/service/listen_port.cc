#include "server/service/listen_port.h"

#include <algorithm>
#include <cerrno>
#include <utility>

#include "base/host_port.h"
#include "transport/frames/socket_address.h"

namespace terrace {
namespace {

Status cannot_bind(int failed, const std::string& option, const std::string& address,
                   uint16_t port) {
  const std::string name = option + " " + std::to_string(port);
  const auto unavailable = [](const std::string& message) {
    return error(StatusCode::kUnavailable, message);
  };
  switch (failed) {
    case EADDRINUSE:
      return unavailable(name + " is taken: stop the program that listens there (`ss -ltnp` " +
                         "names it), or choose another port with --" + option);
    case EADDRNOTAVAIL:
      return unavailable("listen-host " + address + " is not an address of this machine; " +
                         "0.0.0.0 stands for all its addresses");
    case EAFNOSUPPORT:
      return unavailable("listen-host " + address + ": this machine has no IPv6");
    case EACCES:
      return unavailable(name + " needs the capability CAP_NET_BIND_SERVICE, like all ports " +
                         "below 1024");
    default:
      return unavailable(
          errno_status(failed, name + " at " + join_host_port(address, port)).message());
  }
}
}  // namespace

StatusOr<std::string> listen_address(const std::string& listen_host) {
  const auto bad = [&listen_host](const std::string& why) {
    return error(StatusCode::kInvalidArgument, "listen-host \"" + listen_host + "\" " + why);
  };
  if (listen_host.empty()) return bad("is empty: 127.0.0.1 is this machine, 0.0.0.0 all addresses");
  std::string host = listen_host;
  if (host.front() == '[' && host.back() == ']') host = host.substr(1, host.size() - 2);
  if (parse_address(join_host_port(host, 0)).ok()) return host;
  if (host.find(':') != std::string::npos) {
    return bad("is not an address; the ports have options of their own");
  }
  const StatusOr<std::vector<std::string>> found = look_up_host(host);
  if (!found.ok()) return bad("is no address of this machine: " + found.status().message());
  const auto ipv4 = std::find_if(found->begin(), found->end(), [](const std::string& address) {
    return address.find(':') == std::string::npos;
  });
  return ipv4 == found->end() ? found->front() : *ipv4;
}

StatusOr<Fd> open_port(const std::string& option, const std::string& listen_host, uint16_t port) {
  TERRACE_ASSIGN_OR_RETURN(const std::string host, listen_address(listen_host));
  TERRACE_ASSIGN_OR_RETURN(const SocketAddress address, parse_address(join_host_port(host, port)));
  Fd socket;
  if (const int failed = bind_tcp_socket(address, &socket); failed != 0) {
    return cannot_bind(failed, option, host, port);
  }
  return socket;
}

Status check_ports(const std::string& listen_host, const std::vector<ServerPort>& ports) {
  for (const ServerPort& port : ports) {
    TERRACE_RETURN_IF_ERROR(open_port(port.option, listen_host, port.number).status());
  }
  return ok_status();
}
}  // namespace terrace
