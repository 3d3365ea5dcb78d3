// What a client shows to nodes, read from files: its token and its certificate. Blocks.
#pragma once
#include <string>

#include "base/status.h"
#include "transport/tcp/tcp_options.h"

namespace terrace {

/// The token in the file; empty if `path` is empty. Errors as read_token_file().
StatusOr<std::string> read_token(const std::string& path);
/// How to reach `endpoint` with TLS, or without if `files` names no CA. `name`: which the node's
/// certificate must have; empty: the endpoint's host. Errors as TlsCredentials::load().
StatusOr<TlsPeer> tls_peer_of(const std::string& endpoint, const TlsFiles& files,
                              const std::string& name);
}  // namespace terrace
