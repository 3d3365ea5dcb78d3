#include "client/endpoints.h"

#include <algorithm>
#include <array>
#include <string_view>
#include <utility>

#include "base/host_port.h"
#include "base/limits.h"
#include "base/text/ascii.h"

namespace terrace {
namespace {

struct UrlScheme {
  std::string_view prefix;
  bool tls;
};
constexpr auto kUrlSchemes = std::to_array<UrlScheme>({{"terrace://", false},
                                                       {"grpc://", false},
                                                       {"http://", false},
                                                       {"tcp://", false},
                                                       {"dns:///", false},
                                                       {"grpcs://", true},
                                                       {"https://", true},
                                                       {"tls://", true}});

Status bad_endpoint(const std::string& address, const std::string& why) {
  return error(StatusCode::kInvalidArgument, "endpoint \"" + address + "\" " + why);
}

std::vector<std::string> addresses_in(std::span<const std::string> lists) {
  constexpr std::string_view kSeparators = ",; \t\r\n";
  std::vector<std::string> addresses;
  for (const std::string& list : lists) {
    size_t begin = list.find_first_not_of(kSeparators);
    while (begin != std::string::npos) {
      const size_t end = list.find_first_of(kSeparators, begin);
      addresses.push_back(list.substr(begin, end - begin));
      begin = list.find_first_not_of(kSeparators, end);
    }
  }
  return addresses;
}

StatusOr<std::string> name_at(const std::string& address, bool tls, uint16_t default_port) {
  const std::string lower = lower_case(address);
  std::string plain = address;
  for (const UrlScheme& scheme : kUrlSchemes) {
    if (!lower.starts_with(scheme.prefix)) continue;
    if (scheme.tls && !tls) {
      return bad_endpoint(address, "asks for TLS: name a CA file (--tls-ca, TERRACE_TLS_CA_FILE)");
    }
    plain.erase(0, scheme.prefix.size());
  }
  if (plain.ends_with('/')) plain.pop_back();
  const StatusOr<HostPort> parts = split_host_port(plain, default_port);
  if (!parts.ok()) return error(parts.status().code(), "endpoint " + parts.status().message());
  if (parts->port == 0) return bad_endpoint(address, "has port 0");
  // The resolver would read it as an IPv4 address: 7410 is 0.0.28.242.
  if (parts->host.find_first_not_of("0123456789") == std::string::npos && parts->host != "0") {
    return bad_endpoint(address, "has no host: write HOST:PORT, such as 127.0.0.1:7410");
  }
  return parts->port_given ? plain : join_host_port(parts->host, parts->port);
}
}  // namespace

StatusOr<std::vector<std::string>> node_names_of(std::span<const std::string> lists, bool tls,
                                                 uint16_t default_port) {
  const std::vector<std::string> addresses = addresses_in(lists);
  if (addresses.empty() || addresses.size() > kNodesMax) {
    return error(StatusCode::kInvalidArgument, std::to_string(addresses.size()) +
                                                   " endpoints; 1 to " + std::to_string(kNodesMax));
  }
  std::vector<std::string> names;
  for (const std::string& address : addresses) {
    TERRACE_ASSIGN_OR_RETURN(std::string name, name_at(address, tls, default_port));
    if (std::find(names.begin(), names.end(), name) != names.end()) {
      return bad_endpoint(address, "is named twice: name each node once");
    }
    names.push_back(std::move(name));
  }
  return names;
}
}  // namespace terrace
