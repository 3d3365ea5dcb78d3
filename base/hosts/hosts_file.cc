#include "base/hosts/hosts_file.h"

#include <arpa/inet.h>

#include <sstream>
#include <vector>

#include "base/host_port.h"
#include "base/limits.h"
#include "base/system/durable_file.h"
#include "base/text/ascii.h"

namespace terrace {

std::string grpc_target_in(std::string_view hosts, const std::string& host, uint16_t port) {
  const std::string wanted = lower_case(host);
  std::vector<std::string> ipv4, ipv6;
  std::istringstream lines(lower_case(std::string(hosts)));
  for (std::string line; std::getline(lines, line);) {
    if (line.find(wanted) == std::string::npos) continue;
    std::istringstream words(line.substr(0, line.find('#')));
    std::string address;
    words >> address;
    for (std::string name; words >> name;) {
      if (name != wanted) continue;
      in6_addr parsed{};
      if (::inet_pton(AF_INET, address.c_str(), &parsed) == 1) ipv4.push_back(address);
      if (::inet_pton(AF_INET6, address.c_str(), &parsed) == 1) ipv6.push_back(address);
    }
  }
  // A target has one family. Beside IPv6 addresses, it has those of IPv4 in their mapped form.
  const std::string mapped = ipv6.empty() ? "" : "::ffff:";
  std::string list;
  for (const std::string& address : ipv4) list += "," + join_host_port(mapped + address, port);
  for (const std::string& address : ipv6) list += "," + join_host_port(address, port);
  return list.empty() ? list : (ipv6.empty() ? "ipv4:" : "ipv6:") + list.substr(1);
}

std::string listed_grpc_target(const std::string& host, uint16_t port) {
  if (host == "localhost") return {};  // gRPC asks no name server for it
  const StatusOr<std::string> hosts = read_whole("/etc/hosts", 16 * kMiB);
  return hosts.ok() ? grpc_target_in(*hosts, host, port) : std::string();
}
}  // namespace terrace
