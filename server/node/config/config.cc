#include "server/node/config/config.h"

#include <algorithm>

#include "server/node/config/config_option.h"
#include "server/node/config/node_identity.h"
#include "server/service/command_line.h"

namespace terrace {
namespace {
constexpr char kRateName[] = "bytes_per_s_max";

ProgramHelp help_of_node() {
  return {
      "terraced", "a Terrace storage node",
      "  terraced --dev\n"
      "  terraced --dev --data-directory /var/lib/terrace --dram-bytes 4GiB --nvme-bytes 64GiB\n"
      "  terraced --config /etc/terrace/node.toml\n"};
}
}  // namespace

void NodeConfig::size_for(uint32_t threads) {
  if (fetch_window_bytes == 0) fetch_window_bytes = threads == 0 ? 16 * kMiB : 64 * kMiB;
  if (wire_window_bytes == 0) wire_window_bytes = std::clamp(64 * kMiB * threads, 16 * kMiB, kGiB);
  store.populate_threads = std::max(threads, 1u);
}

Status apply_toml(const std::string& toml_text, const std::string& source, NodeConfig* config) {
  return apply_tenant_toml(toml_text, source, options_of(config),
                           {"node", kRateName, &config->tokens, &config->tenants});
}

Status apply_file(const std::string& path, NodeConfig* config) {
  TERRACE_ASSIGN_OR_RETURN(const std::string content, read_tenant_file(path));
  return apply_toml(content, path, config);
}

std::string to_toml(const NodeConfig& config) {
  NodeConfig copy = config;
  return tenant_toml_of(options_of(&copy), config.tenants, kRateName);
}

StatusOr<NodeConfig> parse_command_line(int argc, const char* const* argv, std::string* help) {
  TERRACE_ASSIGN_OR_RETURN(NodeConfig config,
                           parse_options(argc, argv, help_of_node(), options_of, apply_file, help));
  if (help->empty() && !config.join.empty()) config.node_id = unique_node_name(config);
  return config;
}
}  // namespace terrace
