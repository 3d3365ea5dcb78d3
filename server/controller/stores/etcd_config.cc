#include "server/controller/stores/etcd_config.h"

#include <algorithm>
#include <sstream>
#include <string_view>

#include "base/host_port.h"
#include "base/text/ascii.h"
#include "server/service/option.h"

namespace terrace {
namespace {

/// HOST:PORT of one server, which may be written as a URL.
StatusOr<std::string> etcd_server_of(const std::string& text, bool tls) {
  if (text.find('@') != std::string::npos) {  // the message must not show the password
    return error(StatusCode::kInvalidArgument,
                 "etcd: an address contains a user: set etcd-user and etcd-password-file instead");
  }
  constexpr std::string_view kPlain = "http://", kSecure = "https://";
  const bool plain = lower_case(text).starts_with(kPlain);
  const bool secure = lower_case(text).starts_with(kSecure);
  if (secure && !tls) {
    return bad_value("etcd", text,
                     "https needs etcd-ca: the PEM file with the CA of etcd's certificate");
  }
  if (plain && tls) {
    return bad_value("etcd", text, "etcd-ca turns TLS on: write https, or remove etcd-ca");
  }
  std::string server = text.substr(plain ? kPlain.size() : secure ? kSecure.size() : 0);
  if (server.ends_with('/')) server.pop_back();
  const StatusOr<HostPort> parts = split_host_port(server, 0);
  if (parts.ok() && parts->port != 0) return server;
  return bad_value("etcd", text, "want HOST:PORT or a URL with a port, such as etcd-1:2379");
}
}  // namespace

StatusOr<std::vector<std::string>> EtcdConfig::servers() const {
  std::string words = endpoints;
  std::replace(words.begin(), words.end(), ',', ' ');
  std::istringstream list(words);
  std::vector<std::string> all;
  for (std::string word; list >> word;) {
    TERRACE_ASSIGN_OR_RETURN(std::string server, etcd_server_of(word, !ca.empty()));
    all.push_back(std::move(server));
  }
  if (all.empty()) return bad_value("etcd", endpoints, "names no server: want HOST:PORT");
  return all;
}
}  // namespace terrace
