#include "tools/cli/cluster/hosts.h"

#include <arpa/inet.h>

#include <algorithm>
#include <array>
#include <sstream>
#include <string_view>

#include "base/system/text_file.h"
#include "base/text/ascii.h"

namespace terrace {
namespace {
constexpr size_t kHostsFileBytesMax = size_t{4} << 20;
constexpr size_t kDnsNameBytesMax = 253;
constexpr size_t kDnsLabelBytesMax = 63;
constexpr uint16_t kControlPortMax = 65532;  // data, metrics and a controller follow it
constexpr auto kColumnTitles = std::to_array<std::string_view>(
    {"host", "hosts", "hostname", "name", "node", "nodes", "address", "ip", "server", "servers",
     "machine", "machines", "hostnames", "host_name", "names", "addresses", "fqdn"});

/// The shortest form of an IP address. Empty: `host` is none.
std::string shortest_address(const std::string& host) {
  for (const int family : {AF_INET, AF_INET6}) {
    in6_addr address{};
    std::array<char, INET6_ADDRSTRLEN> text{};
    if (::inet_pton(family, host.c_str(), &address) != 1) continue;
    if (::inet_ntop(family, &address, text.data(), text.size()) != nullptr) return text.data();
  }
  return {};
}

/// `name` is in lower case. A last label of digits is a mistyped IPv4 address.
bool is_dns_name(const std::string& name) {
  if (name.size() > kDnsNameBytesMax || name.ends_with('.')) return false;
  std::istringstream labels(name);
  bool numeric = true;
  for (std::string label; std::getline(labels, label, '.');) {
    if (label.empty() || label.size() > kDnsLabelBytesMax || label.starts_with('-') ||
        label.find_first_not_of("abcdefghijklmnopqrstuvwxyz0123456789-_") != std::string::npos) {
      return false;
    }
    numeric = label.find_first_not_of("0123456789") == std::string::npos;
  }
  return !numeric;
}

/// The words of a line of a hosts file, without its comment and without quotes.
std::vector<std::string> words_of_host_line(std::string line) {
  line.resize(std::min(line.size(), line.find('#')));
  std::replace(line.begin(), line.end(), '"', ' ');
  std::replace(line.begin(), line.end(), '\'', ' ');
  return words_of_lists({line});
}
}  // namespace

bool is_ip_address(const std::string& host) {
  return !shortest_address(host).empty();
}

std::string with_line_feeds(std::string text) {
  std::replace(text.begin(), text.end(), '\r', '\n');
  return text;
}

std::vector<std::string> words_of_lists(const std::vector<std::string>& lists) {
  std::vector<std::string> words;
  for (std::string list : lists) {
    std::replace_if(
        list.begin(), list.end(), [](char c) { return c == ',' || c == ';'; }, ' ');
    std::istringstream stream(list);
    for (std::string word; stream >> word;) words.push_back(word);
  }
  return words;
}

StatusOr<HostPort> parse_host(const std::string& text, uint16_t default_port) {
  const auto refuse = [&text](const std::string& why) {
    return error(StatusCode::kInvalidArgument, "\"" + text.substr(0, 300) + "\" " + why);
  };
  std::string plain = lower_case(text);
  const size_t scheme = plain.find("://");
  if (scheme != std::string::npos) plain.erase(0, scheme + 3);
  if (plain.ends_with('/')) plain.pop_back();
  if (plain.find('@') != std::string::npos) return refuse("has a user: name only the host");
  TERRACE_ASSIGN_OR_RETURN(HostPort parts, split_host_port(plain, default_port));
  if (parts.port == 0 || parts.port > kControlPortMax) {
    return refuse("needs a port from 1 to " + std::to_string(kControlPortMax));
  }
  if (parts.host.ends_with('.')) parts.host.pop_back();
  const std::string address = shortest_address(parts.host);
  if (address == "0.0.0.0" || address == "::") {
    return refuse("is no address under which others reach a host");
  }
  if (!address.empty()) {
    parts.host = address;
  } else if (!is_dns_name(parts.host)) {
    return refuse("is neither a DNS name in ASCII nor an IP address without a zone");
  }
  return parts;
}

StatusOr<std::vector<HostPort>> parse_hosts(const std::vector<std::string>& lists,
                                            uint16_t default_port) {
  std::vector<HostPort> hosts;
  for (const std::string& word : words_of_lists(lists)) {
    TERRACE_ASSIGN_OR_RETURN(HostPort host, parse_host(word, default_port));
    hosts.push_back(std::move(host));
  }
  return hosts;
}

StatusOr<std::vector<HostPort>> read_hosts_file(const std::string& path) {
  const StatusOr<std::string> text = read_text_file(path, kHostsFileBytesMax);
  if (!text.ok()) return error(StatusCode::kInvalidArgument, text.status().message());
  std::vector<HostPort> hosts;
  std::istringstream lines(with_line_feeds(*text));
  size_t number = 0;
  for (std::string line; std::getline(lines, line);) {
    const std::string place = path + ":" + std::to_string(++number) + ": ";
    const std::vector<std::string> words = words_of_host_line(line);
    if (words.empty()) continue;
    // A second word may be an alias, a rack or an option, which must not become a node.
    if (words.size() > 1) {
      return error(StatusCode::kInvalidArgument,
                   place + "write one host on each line, and # before other text");
    }
    if (hosts.empty() && std::ranges::count(kColumnTitles, lower_case(words[0])) > 0) {
      return error(StatusCode::kInvalidArgument,
                   place + "\"" + words[0] + "\" looks like a title: put # before it, or :" +
                       std::to_string(kDefaultControlPort) + " after it if it is a host");
    }
    const StatusOr<HostPort> host = parse_host(words[0], kDefaultControlPort);
    if (!host.ok()) return error(StatusCode::kInvalidArgument, place + host.status().message());
    hosts.push_back(*host);
  }
  if (hosts.empty()) return error(StatusCode::kInvalidArgument, path + ": names no host");
  return hosts;
}
}  // namespace terrace
