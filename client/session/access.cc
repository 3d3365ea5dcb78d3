#include "client/session/access.h"

#include "base/host_port.h"
#include "base/system/token_file.h"

namespace terrace {

StatusOr<std::string> read_token(const std::string& path) {
  if (path.empty()) return std::string();
  return read_token_file(path);
}

StatusOr<TlsPeer> tls_peer_of(const std::string& endpoint, const TlsFiles& files,
                              const std::string& name) {
  TlsPeer peer;
  if (files.ca.empty()) return peer;
  TERRACE_ASSIGN_OR_RETURN(const HostPort parts, split_host_port(endpoint, kDefaultControlPort));
  peer.name = name.empty() ? parts.host : name;
  TERRACE_ASSIGN_OR_RETURN(peer.credentials,
                           TlsCredentials::load(files, TlsCredentials::Side::client));
  return peer;
}
}  // namespace terrace
