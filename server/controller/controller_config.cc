#include "server/controller/controller_config.h"

#include <algorithm>
#include <array>
#include <charconv>

#include "base/host_port.h"
#include "base/system/text_file.h"
#include "base/text/ascii.h"
#include "server/service/command_line.h"
#include "server/service/option_file.h"
#include "server/service/server_certificate.h"

namespace terrace {
namespace {
constexpr size_t kFileBytesMax = size_t{1} << 20;
constexpr char kTokenOption[] = "token-sha256";
constexpr std::chrono::seconds kLeaseMin{2};
constexpr std::chrono::seconds kLeaseMax{600};

/// Takes 0.05 and 5%.
Option copy_share_option(double* target) {
  const auto set = [target](const std::string& text) -> Status {
    double share = -1;
    const char* const end = text.data() + text.size();
    const std::string_view unit(std::from_chars(text.data(), end, share).ptr, end);
    const bool percent = unit == "%" || unit == " %";
    if (percent) share /= 100;
    if ((!percent && !unit.empty()) || !(share >= 0 && share <= 0.5)) {
      return bad_value("copy-share", text, "want 0 to 0.5, or 0% to 50%");
    }
    *target = share;
    return ok_status();
  };
  const auto show = [target] {
    std::array<char, 32> digits{};
    return std::string(digits.data(), std::to_chars(digits.begin(), digits.end(), *target).ptr);
  };
  return {.name = "copy-share",
          .help =
              "Share of the cluster's capacity for replicas of popular prefixes, up to 0.5. 0: no "
              "replicas",
          .set = set,
          .show = show,
          .fraction = true};
}

std::vector<Option> etcd_options(EtcdConfig* e) {
  return {
      text(
          "etcd",
          "Keep parameters and members in etcd: HOST:PORT or URLs, comma-separated. Empty: no etcd",
          &e->endpoints),
      text("etcd-prefix",
           "Prefix of the keys in etcd. All controllers of a cluster need the same prefix",
           &e->prefix),
      text("etcd-user", "User name for etcd. Empty: no login", &e->user),
      text("etcd-password-file", "File with the password of etcd_user", &e->password_file),
      text("etcd-ca", "Use TLS: PEM file with the CAs of etcd's certificate. Empty: off", &e->ca),
      text("etcd-certificate", "PEM file with a client certificate for etcd. Empty: none",
           &e->certificate),
      text("etcd-key", "PEM file with the key of etcd_certificate", &e->key),
      duration("etcd-lease-s",
               "Time until another controller replaces one that dies or hangs, 2 to 600",
               &e->lease),
  };
}

std::vector<Option> options_of(ControllerConfig* c) {
  std::vector<Option> all = {
      text("listen-host", "Address on which both ports listen", &c->listen_host),
      number("control-port", "Port of gRPC, for nodes and administrators. 0 picks a free port",
             &c->control_port),
      number("metrics-port", "Port of /metrics and /health. 0 picks a free port", &c->metrics_port),
      text("advertise",
           "HOST or HOST:PORT under which nodes reach this controller when it leads. Empty: "
           "listen-host, or the name of the machine if that is no single address",
           &c->advertise),
      text("data-directory",
           "Keep learned parameters and members in this directory. For a single controller",
           &c->data_directory),
      duration("merge-period-ms",
               "Shortest time between two merges of the nodes' learned parameters, up to 20000",
               &c->merge_period),
      duration("node-gone-after-s", "Silence after which a suspect node is gone, at least 3",
               &c->node_gone_after),
      duration(
          "node-remove-after-s",
          "Silence after which a node counts as removed, so that purges no longer wait for it. "
          "For hosts whose disks end with them. At least 3; 0: never",
          &c->node_remove_after),
      copy_share_option(&c->copy_share),
      text(kTokenOption, "SHA-256 of the tokens of nodes and administrators, comma-separated",
           &c->token_sha256),
      boolean("dev", "Accept every node without a token. For tests", &c->dev),
      text("tls-certificate",
           "Use TLS: PEM file with the certificate, then its intermediate ones. Empty: off",
           &c->tls_certificate),
      text("tls-key", "PEM file with the key of tls_certificate", &c->tls_key),
      text("tls-client-ca",
           "Accept only nodes with a certificate that these CAs signed. Empty: all nodes",
           &c->tls_client_ca),
      text("log-level", "debug, info, warn, error or off", &c->log_level),
  };
  for (Option& each : etcd_options(&c->etcd)) all.push_back(std::move(each));
  return all;
}

ProgramHelp help_of_controller() {
  return {"terrace-controller",
          "keeps the members of a Terrace cluster, and merges what they learn",
          "  terrace-controller --dev\n"
          "  terrace-controller --config /etc/terrace/controller.toml\n"
          "  terrace-controller --etcd etcd-1:2379,etcd-2:2379 --token-sha256 DIGEST "
          "--listen-host 0.0.0.0\n"};
}

Status validate_etcd(const EtcdConfig& etcd) {
  if (!etcd.endpoints.empty()) TERRACE_RETURN_IF_ERROR(etcd.servers().status());
  if (etcd.user.empty() != etcd.password_file.empty()) {
    return bad_value("etcd-password-file", etcd.password_file,
                     "etcd-user and etcd-password-file belong together");
  }
  if (etcd.certificate.empty() != etcd.key.empty()) {
    return bad_value("etcd-key", etcd.key, "etcd-certificate and etcd-key belong together");
  }
  if (!etcd.certificate.empty() && etcd.ca.empty()) {
    return bad_value("etcd-certificate", etcd.certificate, "needs etcd-ca");
  }
  if (etcd.prefix.empty()) return bad_value("etcd-prefix", "", "want the begin of the keys");
  if (etcd.lease < kLeaseMin || etcd.lease > kLeaseMax) {
    return bad_value("etcd-lease-s", std::to_string(etcd.lease.count()), "2 to 600");
  }
  return ok_status();
}
}  // namespace

StatusOr<std::vector<std::string>> ControllerConfig::tokens() const {
  std::vector<std::string> digests = split_list(token_sha256);
  for (std::string& digest : digests) {
    digest = lower_case(digest);
    if (is_sha256(digest)) continue;
    // The value may be the token itself, so the message does not contain it.
    return error(StatusCode::kInvalidArgument,
                 std::string(kTokenOption) +
                     ": want the 64 hex digits that `printf %s TOKEN | sha256sum` prints");
  }
  if (digests.empty() && !dev) {
    return error(StatusCode::kInvalidArgument,
                 std::string(kTokenOption) + " is empty: nodes need a token, or add --dev");
  }
  return digests;
}

Status ControllerConfig::validate() const {
  TERRACE_RETURN_IF_ERROR(tokens().status());
  if (!data_directory.empty() && !etcd.endpoints.empty()) {
    return bad_value("data-directory", data_directory, "etcd is set too: choose one of them");
  }
  if (data_directory.empty() && etcd.endpoints.empty() && !dev) {
    return bad_value("data-directory", "", "choose where the parameters are: this, or etcd");
  }
  TERRACE_RETURN_IF_ERROR(check_tls_options({tls_certificate, tls_key, tls_client_ca}));
  if (merge_period > std::chrono::seconds(20)) {
    return bad_value("merge-period-ms", std::to_string(merge_period.count()), "at most 20000");
  }
  if (node_gone_after < std::chrono::seconds(3)) {
    return bad_value("node-gone-after-s", std::to_string(node_gone_after.count()),
                     "at least 3, the silence after which a node is suspect");
  }
  if (node_remove_after.count() != 0 && node_remove_after < std::chrono::seconds(3)) {
    return bad_value("node-remove-after-s", std::to_string(node_remove_after.count()),
                     "0, or at least 3, the silence after which a node is suspect");
  }
  if (!advertise.empty() && !split_host_port(advertise, 0).ok()) {
    return bad_value("advertise", advertise, "want HOST or HOST:PORT");
  }
  return validate_etcd(etcd);
}

Status apply_controller_file(const std::string& path, ControllerConfig* config) {
  const FileErrors errors{path};
  TERRACE_ASSIGN_OR_RETURN(const std::string content, read_text_file(path, kFileBytesMax));
  TERRACE_ASSIGN_OR_RETURN(const toml::table parsed, parse_toml(content, errors));
  const std::vector<Option> options = options_of(config);
  std::vector<std::string> names;
  names.reserve(options.size());
  for (const Option& option : options) names.push_back(name_in_file(option.name));
  for (const auto& [key, value] : parsed) {
    TERRACE_RETURN_IF_ERROR(apply_option(key, value, options, names, errors));
  }
  return ok_status();
}

std::string to_toml(const ControllerConfig& config) {
  ControllerConfig copy = config;
  std::string out;
  for (const Option& option : options_of(&copy)) {
    if (option.name == kTokenOption) continue;
    out += name_in_file(option.name) + " = " + option.show() + "\n";
  }
  return out;
}

StatusOr<ControllerConfig> parse_controller_options(int argc, const char* const* argv,
                                                    std::string* help) {
  return parse_options(argc, argv, help_of_controller(), options_of, apply_controller_file, help);
}
}  // namespace terrace
