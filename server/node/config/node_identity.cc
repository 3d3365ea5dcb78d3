#include "server/node/config/node_identity.h"

#include <arpa/inet.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cctype>
#include <filesystem>

#include "base/host_port.h"
#include "base/identity.h"
#include "base/system/host.h"
#include "base/system/prng.h"
#include "base/text/printable.h"
#include "proto/index_limits.h"
#include "server/service/option.h"

namespace terrace {
namespace {
constexpr uint16_t kJoinPort = 7413;
constexpr size_t kMemberTextBytesMax = 128;

/// Without brackets.
std::string bare_host(const std::string& text) {
  const StatusOr<HostPort> parts = split_host_port(text, 0);
  return parts.ok() ? parts->host : text;
}

bool is_every_address(const std::string& host) {
  in6_addr v6{};
  if (::inet_pton(AF_INET6, host.c_str(), &v6) == 1) return IN6_IS_ADDR_UNSPECIFIED(&v6);
  return host.empty() || host == "0.0.0.0";
}

bool is_loopback_host(const std::string& host) {
  in_addr v4{};
  if (::inet_pton(AF_INET, host.c_str(), &v4) == 1) return ntohl(v4.s_addr) >> 24 == 127;
  return host == "localhost" || host == "::1";
}

HostPort advertised_parts(const NodeConfig& config, uint16_t control_port) {
  if (!config.advertise.empty()) return *split_host_port(config.advertise, control_port);
  const std::string host = bare_host(config.listen_host);
  return {is_every_address(host) ? host_name() : host, control_port};
}

/// Whether the text is one HOST[:PORT] to which a program can connect.
bool is_reachable_address(const std::string& text) {
  const StatusOr<HostPort> parts = split_host_port(text, 1);
  if (!parts.ok() || parts->port == 0) return false;
  return std::all_of(parts->host.begin(), parts->host.end(), [](unsigned char c) {
    return std::isalnum(c) != 0 ||
           std::string_view(".-_:%").find(static_cast<char>(c)) != std::string_view::npos;
  });
}

Status validate_member_text(const std::string& option, const std::string& value) {
  if (value.size() <= kMemberTextBytesMax && printable(value) == value) return ok_status();
  return bad_value(option, value.substr(0, kMemberTextBytesMax),
                   "want printable text of at most 128 bytes");
}

Status validate_join(const NodeConfig& config) {
  const std::vector<std::string> controllers = split_list(config.join);
  if (controllers.empty()) return bad_value("join", config.join, "names no controller");
  for (const std::string& controller : controllers) {
    if (!is_reachable_address(controller)) {
      return bad_value("join", controller, "want HOST[:PORT], separated by commas");
    }
    if (config.advertise.empty() && is_loopback_host(bare_host(config.listen_host)) &&
        !is_loopback_host(bare_host(controller))) {
      return bad_value("listen-host", config.listen_host,
                       "other hosts of the cluster cannot reach it: use 0.0.0.0 or an address of "
                       "this host. For a cluster on one host, set advertise to this address");
    }
  }
  return validate_member_text("node-id", config.node_id_given ? config.node_id : "");
}

Status validate_index(const NodeConfig& config) {
  TERRACE_RETURN_IF_ERROR(validate_member_text("index", config.index));
  const std::string host = bare_host(config.index);
  if (!is_reachable_address(config.index) || is_every_address(host)) {
    return bad_value("index", config.index,
                     "want one HOST or HOST:PORT, at which clients reach an index service");
  }
  if (!config.join.empty() && is_loopback_host(host) &&
      !is_loopback_host(advertised_parts(config, 0).host)) {
    return bad_value("index", config.index,
                     "clients on other hosts cannot reach it: use the name or an address of its "
                     "host");
  }
  return ok_status();
}
}  // namespace

Status validate_membership(const NodeConfig& config) {
  if (!config.advertise.empty() &&
      (!is_reachable_address(config.advertise) || is_every_address(bare_host(config.advertise)))) {
    return bad_value("advertise", config.advertise,
                     "want HOST or HOST:PORT, at which clients reach the control port");
  }
  TERRACE_RETURN_IF_ERROR(validate_member_text("failure-domain", config.failure_domain));
  if (!config.index.empty()) TERRACE_RETURN_IF_ERROR(validate_index(config));
  return config.join.empty() ? ok_status() : validate_join(config);
}

std::vector<std::string> joined_controllers(const NodeConfig& config) {
  std::vector<std::string> controllers = split_list(config.join);
  for (std::string& controller : controllers) {
    const HostPort parts = *split_host_port(controller, kJoinPort);
    controller = join_host_port(parts.host, parts.port);
  }
  return controllers;
}

std::string advertised_endpoint(const NodeConfig& config, uint16_t control_port) {
  const HostPort parts = advertised_parts(config, control_port);
  return join_host_port(parts.host, parts.port);
}

std::string named_index_endpoint(const NodeConfig& config) {
  if (config.index.empty()) return "";
  const HostPort parts = *split_host_port(config.index, kIndexPort);
  return join_host_port(parts.host, parts.port);
}

std::string unique_node_name(const NodeConfig& config) {
  if (config.node_id_given) return config.node_id;
  HostPort parts = advertised_parts(config, config.control_port);
  // Nodes that only learn together may each listen on the loopback address of their host.
  if (config.join.empty() && is_loopback_host(parts.host)) parts.host = host_name();
  if (parts.port != 0) return join_host_port(parts.host, parts.port);
  std::string distinction(16, '\0');
  if (config.store.data_directory.empty()) {
    secure_random(std::as_writable_bytes(std::span(distinction)));
  } else {
    std::error_code ignored;
    distinction = std::filesystem::absolute(config.store.data_directory + "/", ignored)
                      .lexically_normal()
                      .string();
  }
  return parts.host + "-" + sha256(distinction).hex().substr(0, 8);
}
}  // namespace terrace
