// A loopback port for a server that a test stops and starts again.
#pragma once
#include <cstdint>
#include <string>

#include "base/check.h"
#include "transport/frames/socket_address.h"

namespace terrace::e2e {

/// Binds a free port without listening on it. A server can still listen there, but the kernel gives
/// the port to no other test while this object exists.
class ReservedPort {
 public:
  ReservedPort() { TERRACE_CHECK(bind_tcp_socket(*parse_address("127.0.0.1:0"), &socket_) == 0); }
  uint16_t number() const { return *port_of(socket_.get()); }
  std::string text() const { return std::to_string(number()); }

 private:
  Fd socket_;
};
}  // namespace terrace::e2e
