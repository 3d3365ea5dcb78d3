// Finds a host in /etc/hosts. gRPC's resolver waits for the name server even for such a host.
#pragma once
#include <cstdint>
#include <string>
#include <string_view>

namespace terrace {

/// A gRPC target with the addresses that the text of a hosts file has for `host`. Empty: it has
/// none.
std::string grpc_target_in(std::string_view hosts, const std::string& host, uint16_t port);
/// The same from /etc/hosts. Blocks only to read that file.
std::string listed_grpc_target(const std::string& host, uint16_t port);
}  // namespace terrace
