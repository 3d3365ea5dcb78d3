#include "transport/frames/socket_address.h"

#include <arpa/inet.h>
#include <net/if.h>
#include <netdb.h>
#include <netinet/in.h>

#include <algorithm>
#include <cerrno>
#include <cstring>
#include <memory>
#include <optional>
#include <utility>

#include "base/host_port.h"

namespace terrace {
namespace {
/// [::] with the port of `address`, if that is 0.0.0.0.
std::optional<SocketAddress> with_both_families(const SocketAddress& address) {
  if (address.storage.ss_family != AF_INET) return std::nullopt;
  sockaddr_in v4{};
  std::memcpy(&v4, &address.storage, sizeof(v4));
  if (v4.sin_addr.s_addr != htonl(INADDR_ANY)) return std::nullopt;
  sockaddr_in6 v6{};
  v6.sin6_family = AF_INET6;
  v6.sin6_port = v4.sin_port;
  SocketAddress both;
  std::memcpy(&both.storage, &v6, sizeof(v6));
  both.length = sizeof(v6);
  return both;
}

/// Results as bind_tcp_socket().
int bind_exactly(const SocketAddress& address, Fd* socket) {
  Fd fd(::socket(address.storage.ss_family, SOCK_STREAM | SOCK_CLOEXEC, IPPROTO_TCP));
  if (!fd) return errno;
  const int on = 1, off = 0;
  (void)::setsockopt(fd.get(), SOL_SOCKET, SO_REUSEADDR, &on, sizeof(on));
  if (address.storage.ss_family == AF_INET6 &&
      ::setsockopt(fd.get(), IPPROTO_IPV6, IPV6_V6ONLY, &off, sizeof(off)) != 0) {
    return errno;
  }
  if (::bind(fd.get(), address.get(), address.length) != 0) return errno;
  *socket = std::move(fd);
  return 0;
}
}  // namespace

StatusOr<SocketAddress> parse_address(const std::string& text) {
  TERRACE_ASSIGN_OR_RETURN(const HostPort parts, split_host_port(text, 0));
  if (!parts.port_given) {
    return error(StatusCode::kInvalidArgument, "address \"" + text + "\" has no port");
  }
  SocketAddress out;
  sockaddr_in v4{};
  if (::inet_pton(AF_INET, parts.host.c_str(), &v4.sin_addr) == 1) {
    v4.sin_family = AF_INET;
    v4.sin_port = htons(parts.port);
    std::memcpy(&out.storage, &v4, sizeof(v4));
    out.length = sizeof(v4);
    return out;
  }
  sockaddr_in6 v6{};
  const size_t percent = parts.host.find('%');
  if (::inet_pton(AF_INET6, parts.host.substr(0, percent).c_str(), &v6.sin6_addr) == 1) {
    v6.sin6_family = AF_INET6;
    v6.sin6_port = htons(parts.port);
    if (percent != std::string::npos) {
      const std::string interface = parts.host.substr(percent + 1);
      v6.sin6_scope_id = ::if_nametoindex(interface.c_str());
      if (v6.sin6_scope_id == 0) {
        return error(StatusCode::kInvalidArgument,
                     "address \"" + text + "\": there is no network interface " + interface);
      }
    }
    std::memcpy(&out.storage, &v6, sizeof(v6));
    out.length = sizeof(v6);
    return out;
  }
  return error(StatusCode::kInvalidArgument,
               "\"" + parts.host + "\" is not a numeric address; look names up first");
}

StatusOr<std::vector<std::string>> look_up_host(const std::string& host) {
  addrinfo hints{};
  hints.ai_socktype = SOCK_STREAM;
  addrinfo* list = nullptr;
  const int failed = ::getaddrinfo(host.c_str(), nullptr, &hints, &list);
  if (failed != 0) {
    return error(StatusCode::kUnavailable,
                 "look up the host name \"" + host + "\": " + ::gai_strerror(failed));
  }
  const std::unique_ptr<addrinfo, decltype(&::freeaddrinfo)> owner(list, &::freeaddrinfo);
  std::vector<std::string> addresses;
  for (const addrinfo* each = list; each != nullptr; each = each->ai_next) {
    char text[NI_MAXHOST];
    if (::getnameinfo(each->ai_addr, each->ai_addrlen, text, sizeof(text), nullptr, 0,
                      NI_NUMERICHOST) == 0 &&
        std::find(addresses.begin(), addresses.end(), text) == addresses.end()) {
      addresses.emplace_back(text);
    }
  }
  if (!addresses.empty()) return addresses;
  return error(StatusCode::kUnavailable, "the host name \"" + host + "\" has no address");
}

StatusOr<Fd> make_tcp_socket(const SocketAddress& address) {
  Fd fd(::socket(address.storage.ss_family, SOCK_STREAM | SOCK_CLOEXEC, IPPROTO_TCP));
  if (!fd) return errno_status(errno, "socket");
  return fd;
}

int bind_tcp_socket(const SocketAddress& address, Fd* socket) {
  const std::optional<SocketAddress> both = with_both_families(address);
  if (both && bind_exactly(*both, socket) == 0) return 0;
  return bind_exactly(address, socket);
}

StatusOr<uint16_t> port_of(int fd) {
  sockaddr_storage storage{};
  socklen_t length = sizeof(storage);
  if (::getsockname(fd, reinterpret_cast<sockaddr*>(&storage), &length) != 0) {
    return errno_status(errno, "getsockname");
  }
  uint16_t port = 0;  // at the same offset in both families
  static_assert(offsetof(sockaddr_in, sin_port) == offsetof(sockaddr_in6, sin6_port));
  std::memcpy(&port, reinterpret_cast<const char*>(&storage) + offsetof(sockaddr_in, sin_port),
              sizeof(port));
  return ntohs(port);
}
}  // namespace terrace
