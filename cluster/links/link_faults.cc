#include "cluster/links/link_faults.h"

#include <algorithm>
#include <map>
#include <tuple>
#include <utility>

namespace terrace {
namespace {

using Kind = LinkFault::Kind;

constexpr size_t kHostFaultsPerNodeFault = 3;
constexpr size_t kEndsNamedMax = 3;

/// A few bad nodes give each of a few hosts as many faults as each of those nodes has.
bool host_is_common_end(size_t host_faults, size_t node_faults, size_t node_count) {
  if (host_faults < node_faults) return false;
  const bool reaches_half = host_faults > 1 && 2 * host_faults >= node_count;
  return reaches_half || host_faults >= kHostFaultsPerNodeFault * node_faults;
}

/// "host a", or "4 hosts (a, b, c, ...)".
std::string named_ends(const std::string& noun, const std::vector<std::string>& names) {
  if (names.size() == 1) return noun + " " + names[0];
  std::string text = std::to_string(names.size()) + " " + noun + "s (";
  for (size_t i = 0; i < std::min(names.size(), kEndsNamedMax); ++i) {
    text += (i == 0 ? "" : ", ") + names[i];
  }
  return text + (names.size() > kEndsNamedMax ? ", ...)" : ")");
}

const char* fault_of_host(Kind kind) {
  constexpr const char* kTexts[LinkFault::kKinds] = {"has no session with", "has slow lookups on",
                                                     "has late loads from", "has late saves to"};
  return kTexts[static_cast<size_t>(kind)];
}

const char* fault_of_node(Kind kind) {
  constexpr const char* kTexts[LinkFault::kKinds] = {
      "has no session with clients on", "answers too slowly for", "delivers too slowly to",
      "has late saves from"};
  return kTexts[static_cast<size_t>(kind)];
}
}  // namespace

const char* name_of(LinkFault::Kind kind) {
  constexpr const char* kNames[LinkFault::kKinds] = {"no_session", "slow_lookups", "late_loads",
                                                     "late_saves"};
  return kNames[static_cast<size_t>(kind)];
}

std::vector<CommonEnd> find_common_ends(std::span<const LinkFault> faults, size_t node_count) {
  using End = std::pair<Kind, std::string>;
  std::map<std::tuple<Kind, std::string, std::string>, std::string> details;
  std::map<End, size_t> host_faults, node_faults;
  for (const LinkFault& fault : faults) {
    if (!details.try_emplace({fault.kind, fault.host, fault.node}, fault.detail).second) continue;
    ++host_faults[{fault.kind, fault.host}];
    ++node_faults[{fault.kind, fault.node}];
  }
  std::map<End, CommonEnd> of_hosts, of_nodes;
  for (const auto& [link, detail] : details) {
    const auto& [kind, host, node] = link;
    if (host_is_common_end(host_faults[{kind, host}], node_faults[{kind, node}], node_count)) {
      const auto end = of_hosts.try_emplace({kind, host}, CommonEnd{kind, {host}, {}, detail});
      end.first->second.nodes.push_back(node);
    } else {
      const auto end = of_nodes.try_emplace({kind, node}, CommonEnd{kind, {}, {node}, detail});
      end.first->second.hosts.push_back(host);
    }
  }
  std::vector<CommonEnd> ends;
  ends.reserve(of_hosts.size() + of_nodes.size());
  for (auto& [host, end] : of_hosts) ends.push_back(std::move(end));
  for (auto& [node, end] : of_nodes) ends.push_back(std::move(end));
  return ends;
}

std::string describe(const CommonEnd& end) {
  const std::string hosts = named_ends("host", end.hosts);
  const std::string nodes = named_ends("node", end.nodes);
  std::string text;
  if (end.nodes.size() > 1) {
    text = hosts + " " + fault_of_host(end.kind) + " " + nodes + ": check the link of that host";
  } else {
    text = nodes + " " + fault_of_node(end.kind) + " " + hosts + ": check the link " +
           (end.hosts.size() > 1 ? "of that node" : "between them");
  }
  return end.detail.empty() ? text : text + ". A client says: " + end.detail;
}
}  // namespace terrace
