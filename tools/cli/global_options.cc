#include "tools/cli/global_options.h"

#include <string_view>
#include <utility>

#include "base/text/ascii.h"
#include "client/session/access.h"

namespace terrace {
namespace {

std::vector<std::pair<std::string, DataPath>> transport_choices() {
  return {{"auto", DataPath::automatic},
          {"tcp", DataPath::tcp},
          {"shm", DataPath::shm},
          {"rdma", DataPath::rdma}};
}
}  // namespace

std::string variable_of(const Environment& environment, const std::string& name) {
  const std::string prefix = name + "=";
  for (char** entry = environment.variables; entry != nullptr && *entry != nullptr; ++entry) {
    const std::string_view text = *entry;
    if (text.starts_with(prefix)) return std::string(text.substr(prefix.size()));
  }
  return {};
}

GlobalOptions::GlobalOptions(const Command& program, Globals* globals)
    : globals_(globals),
      node_(add_text(program, "--node", "TERRACE_ENDPOINTS", &globals->node,
                     "The control ports of the nodes, HOST:PORT,HOST:PORT,...")),
      token_file_(add_text(program, "--token-file", "TERRACE_TOKEN_FILE", &token_path_,
                           "File that holds the tenant's token; or set TERRACE_TOKEN")),
      transport_(program.add_choice("--transport", &globals->data_path, transport_choices(),
                                    "The transport; default auto [TERRACE_DATA_PATH]")) {
  program.add_choice("--scope", &globals->scope,
                     {{"named", Scope::named}, {"cluster", Scope::cluster}},
                     "The nodes of --node, or all members of their cluster. Default: named for "
                     "clear, node health and changes of tiers, else cluster");
  add_text(program, "--tenant", "TERRACE_TENANT", &globals->tenant,
           "The tenant on whose objects the command acts");
  add_text(program, "--client-name", "TERRACE_NAME", &globals->client_name,
           "Name in the node's metrics instead of this host's address");
  add_text(program, "--tls-ca", "TERRACE_TLS_CA_FILE", &globals->tls_ca,
           "Use TLS; file with the CA that signed the nodes' certificates");
  add_text(program, "--tls-certificate", "TERRACE_TLS_CERTIFICATE_FILE", &globals->tls_certificate,
           "File with a client certificate, for nodes that ask for one");
  add_text(program, "--tls-key", "TERRACE_TLS_KEY_FILE", &globals->tls_key,
           "File with the key of --tls-certificate");
  add_text(program, "--tls-name", "TERRACE_TLS_NAME", &globals->tls_name,
           "Name in the nodes' certificates, if it is not that of --node");
  add_text(program, "--rdma-devices", "TERRACE_RDMA_DEVICES", &globals->rdma_devices,
           "RDMA ports such as mlx5_0,mlx5_1:2, or a filter as in NCCL_IB_HCA");
  add_text(program, "--transport-options", "TERRACE_TRANSPORT_OPTIONS", &globals->transport_options,
           "NAME=VALUE,... with the node's options of RDMA, TCP and shared memory");
  program.add_flag("--json", &globals->json, "Print one JSON object instead of text");
  program
      .add_duration("--timeout-ms", &globals->timeout_ms, "How long an operation may take",
                    milliseconds(1))
      .range(int64_t{1}, int64_t{3'600'000})
      .show_default();
}

Option GlobalOptions::add_text(const Command& program, const char* name, const char* variable,
                               std::string* value, const std::string& help) {
  const Option option = program.add_option(name, value, help + " [" + variable + "]");
  texts_.push_back({option, variable, value});
  return option.show_default();
}

Status GlobalOptions::complete(const Environment& environment) {
  const bool ignored = environment.only_with_node_option && !node_.given();
  const auto instead_of = [&](const Option& option, const char* variable) {
    return ignored || option.given() ? std::string() : variable_of(environment, variable);
  };
  for (const Text& text : texts_) {
    std::string value = instead_of(text.option, text.variable);
    if (!value.empty()) *text.value = std::move(value);
  }
  globals_->node_given = node_.given() || !instead_of(node_, "TERRACE_ENDPOINTS").empty();
  const std::string token = instead_of(token_file_, "TERRACE_TOKEN");
  if (token_path_.empty()) {
    globals_->token = token;
  } else if (token.empty()) {
    globals_->token = read_token(token_path_);  // once, because the file may be a pipe
  } else {
    return error(StatusCode::kInvalidArgument,
                 "TERRACE_TOKEN and TERRACE_TOKEN_FILE are both set: unset one");
  }
  return take_data_path(lower_case(instead_of(transport_, "TERRACE_DATA_PATH")));
}

Status GlobalOptions::take_data_path(const std::string& word) {
  if (word.empty() || word == "automatic") return ok_status();  // the Python package's word
  for (const auto& [name, path] : transport_choices()) {
    if (name != word) continue;
    globals_->data_path = path;
    return ok_status();
  }
  return error(StatusCode::kInvalidArgument,
               "TERRACE_DATA_PATH \"" + word + "\": one of auto, tcp, shm, rdma");
}
}  // namespace terrace
