#include "transport/rdma/ports/port_choice.h"

#include <algorithm>
#include <charconv>
#include <filesystem>
#include <fstream>
#include <string_view>
#include <tuple>
#include <utility>

#include "base/text/ascii.h"

namespace terrace {
namespace {

namespace fs = std::filesystem;

std::string sysfs_line(const fs::path& file) {
  std::ifstream in(file);
  std::string line;
  std::getline(in, line);
  return line;
}

/// The number at the beginning of `text`, or `otherwise`.
template <class Number>
Number leading_number(std::string_view text, Number otherwise) {
  std::from_chars(text.data(), text.data() + text.size(), otherwise);
  return otherwise;
}

std::vector<std::string> sorted_names_in(const fs::path& folder) {
  std::vector<std::string> names;
  std::error_code failed;
  for (fs::directory_iterator it(folder, failed); !failed && it != fs::directory_iterator();
       it.increment(failed)) {
    names.push_back(it->path().filename());
  }
  std::ranges::sort(names);
  return names;
}

/// `link` leads to the folder of a PCI device, whose path lists the bridges above it.
PciPlace place_behind(const fs::path& link) {
  PciPlace place;
  std::error_code failed;
  for (const fs::path& part : fs::canonical(link, failed)) {
    const std::string name = part;
    const bool host_bridge = name.starts_with("pci") && name.find(':') != std::string::npos;
    if (host_bridge || !place.path.empty()) place.path.push_back(name);
  }
  place.numa_node = leading_number(sysfs_line(link / "numa_node"), -1);
  return place;
}

/// One word of rdma_devices.
struct PortPattern {
  std::string device;
  int number = 0;  // 0: not given
};
struct PortFilter {
  bool inverted = false;
  bool exact = false;
  std::vector<PortPattern> patterns;

  bool matches(const PortPattern& pattern, const RdmaPort& port) const {
    return (exact ? port.device == pattern.device : port.device.starts_with(pattern.device)) &&
           (pattern.number == 0 || pattern.number == port.number);
  }
  bool passes(const RdmaPort& port) const {
    const auto match = [&](const PortPattern& pattern) { return matches(pattern, port); };
    return patterns.empty() || std::ranges::any_of(patterns, match) != inverted;
  }
};

StatusOr<PortFilter> parse_port_filter(std::span<const std::string> names) {
  PortFilter filter;
  for (const std::string& name : names) {
    std::string_view rest = name;
    const auto take = [&rest](char sign) {
      const bool there = rest.starts_with(sign);
      if (there) rest.remove_prefix(1);
      return there;
    };
    if (filter.patterns.empty()) {
      filter.inverted = take('^');
      filter.exact = take('=');
    }
    const size_t colon = rest.find(':');
    PortPattern pattern{.device = std::string(rest.substr(0, colon))};
    if (colon != std::string_view::npos) {
      pattern.number = leading_number(rest.substr(colon + 1), 0);
      if (pattern.number < 1 || pattern.number > 255) {
        return error(StatusCode::kInvalidArgument, "want a port from 1 to 255 in " + name);
      }
    }
    if (pattern.device.empty() || pattern.device.find_first_of("^=") != std::string::npos) {
      return error(StatusCode::kInvalidArgument,
                   "want NAME[:PORT],... with ^ or = only before the first name, not " + name);
    }
    filter.patterns.push_back(std::move(pattern));
  }
  return filter;
}

Status no_such_port(const std::string& what, std::span<const RdmaPort> ports) {
  std::string text = what + "; this host has";
  for (const RdmaPort& port : ports) text += " " + port.name() + (port.active ? "" : " (down)");
  return error(StatusCode::kUnavailable, text + ": correct rdma_devices, or use tcp");
}

StatusOr<std::vector<RdmaPortChoice>> choose_named(std::span<const RdmaPort> ports,
                                                   const PortFilter& filter, size_t ports_max) {
  if (filter.patterns.size() > ports_max) {
    return error(StatusCode::kUnavailable, "rdma_devices names " +
                                               std::to_string(filter.patterns.size()) +
                                               " ports; at most " + std::to_string(ports_max) +
                                               ". Put = before them to use the nearest of them");
  }
  std::vector<RdmaPortChoice> out;
  for (const PortPattern& pattern : filter.patterns) {
    const int number = std::max(pattern.number, 1);
    const auto found = std::ranges::find_if(ports, [&](const RdmaPort& port) {
      return port.device == pattern.device && port.number == number;
    });
    if (found == ports.end()) {
      return no_such_port("no RDMA port " + pattern.device + ":" + std::to_string(number), ports);
    }
    out.push_back({*found, RdmaPortUse::regular, true, "named in rdma_devices"});
  }
  if (std::ranges::none_of(out, [](const RdmaPortChoice& each) { return each.port.active; })) {
    return no_such_port("RDMA port " + out.front().port.name() + " is not active", ports);
  }
  for (const RdmaPort& port : ports) {
    const auto same = [&](const RdmaPortChoice& each) { return each.port.name() == port.name(); };
    if (std::ranges::none_of(out, same))
      out.push_back({.port = port, .why = "not in rdma_devices"});
  }
  return out;
}

/// Higher is nearer: another NUMA node, the same one, the same host bridge, then each further
/// bridge that both are behind.
size_t nearness(const PciPlace& port, const RdmaPortWishes& wishes) {
  if (wishes.gpu.path.empty()) {
    return std::ranges::count(wishes.numa_nodes, static_cast<uint32_t>(port.numa_node)) > 0 ? 1 : 0;
  }
  const auto shared = std::ranges::mismatch(port.path, wishes.gpu.path).in1 - port.path.begin();
  if (shared > 0) return 1 + static_cast<size_t>(shared);
  return port.numa_node >= 0 && port.numa_node == wishes.gpu.numa_node ? 1 : 0;
}

void rank_ports(std::vector<RdmaPortChoice*> left, const RdmaPortWishes& wishes) {
  const bool has_gpu = !wishes.gpu.path.empty();
  const std::string target = has_gpu ? "GPU " + wishes.gpu.path.back() : "the CPUs";
  std::vector<RdmaPortChoice*> spares;
  const auto demote = [&](const std::string& why, const auto& is_worse) {
    std::erase_if(left, [&](RdmaPortChoice* each) {
      if (!is_worse(each->port)) return false;
      each->why = why;
      if (!has_gpu) spares.push_back(each);
      return true;
    });
  };
  double fastest = 0;
  for (const RdmaPortChoice* each : left) fastest = std::max(fastest, each->port.gbit_per_s);
  demote("below half of the best rate", [&](const RdmaPort& port) {
    return port.gbit_per_s > 0 && 2 * port.gbit_per_s < fastest;
  });
  const std::vector<RdmaPortChoice*> fast = left;
  size_t nearest = 0;
  for (const auto* each : left) nearest = std::max(nearest, nearness(each->port.place, wishes));
  demote("others are nearer to " + target,
         [&](const RdmaPort& port) { return nearness(port.place, wishes) < nearest; });
  for (RdmaPortChoice* each : left) each->why = "none is nearer to " + target;
  if (has_gpu && left.size() == 1 && fast.size() > 1) {
    spares.push_back(std::ranges::max(fast, {}, [&](const RdmaPortChoice* each) {
      return std::tuple(each != left[0], nearness(each->port.place, wishes), each->port.gbit_per_s);
    }));
  }
  size_t used = 0;
  for (auto* group : {&left, &spares}) {
    std::ranges::stable_sort(*group, std::greater(),
                             [](const RdmaPortChoice* each) { return each->port.gbit_per_s; });
    for (RdmaPortChoice* each : *group) {
      if (++used > wishes.ports_max) {
        each->why = "over rdma_paths_max";
      } else {
        each->use = group == &left ? RdmaPortUse::regular : RdmaPortUse::spare;
      }
    }
  }
}

StatusOr<std::vector<RdmaPortChoice>> choose_uses(std::span<const RdmaPort> ports,
                                                  const RdmaPortWishes& wishes) {
  TERRACE_ASSIGN_OR_RETURN(const PortFilter filter, parse_port_filter(wishes.names));
  if (!filter.inverted && !filter.exact && !filter.patterns.empty()) {
    bool all_named = true;
    for (const PortPattern& pattern : filter.patterns) {
      // A typing error must not leave a port out without a word.
      const auto match = [&](const RdmaPort& port) { return filter.matches(pattern, port); };
      if (std::ranges::none_of(ports, match)) {
        const std::string number = pattern.number == 0 ? "" : ":" + std::to_string(pattern.number);
        return no_such_port("no RDMA device " + pattern.device + number, ports);
      }
      all_named &= std::ranges::count(ports, pattern.device, &RdmaPort::device) > 0;
    }
    if (all_named) return choose_named(ports, filter, wishes.ports_max);
  }
  std::vector<RdmaPortChoice> out;
  std::vector<RdmaPortChoice*> left;
  out.reserve(ports.size());  // `left` points into it
  for (const RdmaPort& port : ports) {
    const bool passes = filter.passes(port);
    out.push_back({.port = port, .why = passes ? "not active" : "left out by rdma_devices"});
    if (passes && port.active) left.push_back(&out.back());
  }
  if (left.empty()) return no_such_port("no active RDMA port to use", ports);
  rank_ports(std::move(left), wishes);
  return out;
}

RdmaRail rail_of(const RdmaPort& port, std::span<const RdmaPort> ports) {
  std::vector<RdmaPort> rails(ports.begin(), ports.end());
  std::erase_if(rails, [&](const RdmaPort& each) { return each.ethernet != port.ethernet; });
  double fastest = 0;
  for (const RdmaPort& each : rails) fastest = std::max(fastest, each.active ? each.gbit_per_s : 0);
  const double rate = port.active ? port.gbit_per_s : fastest;  // without a link it reports none
  std::erase_if(rails,
                [&](const RdmaPort& each) { return each.active && each.gbit_per_s != rate; });
  // A few ports that are down have failed, and must not shift the others. Many have no cable.
  const auto is_down = [](const RdmaPort& each) { return !each.active; };
  if (3 * std::ranges::count_if(rails, is_down) > std::ssize(rails)) std::erase_if(rails, is_down);
  std::ranges::sort(rails, {}, [](const RdmaPort& each) {
    return std::tuple(each.place.path, each.device.size(), each.device, each.number);
  });
  const auto found = std::ranges::find(rails, port.name(), &RdmaPort::name);
  if (found == rails.end() || rails.size() > RdmaRail::kCountMax) return {};
  return {static_cast<uint8_t>(found - rails.begin()), static_cast<uint8_t>(rails.size())};
}
}  // namespace

std::string RdmaPort::name() const {
  return number == 1 ? device : device + ":" + std::to_string(number);
}

std::vector<RdmaPort> read_rdma_ports(const std::string& sysfs,
                                      std::span<const std::string> devices) {
  std::vector<RdmaPort> ports;
  for (const std::string& device : devices) {
    const fs::path folder = fs::path(sysfs) / "class/infiniband" / device;
    const std::vector<std::string> numbers = sorted_names_in(folder / "ports");
    if (numbers.empty()) ports.push_back({.device = device, .active = true});
    for (const std::string& number : numbers) {
      const fs::path port = folder / "ports" / number;
      ports.push_back({.device = device,
                       .number = leading_number(number, uint8_t{1}),
                       .active = sysfs_line(port / "state").starts_with("4:"),
                       .ethernet = sysfs_line(port / "link_layer") == "Ethernet",
                       .gbit_per_s = leading_number(sysfs_line(port / "rate"), 0.0),
                       .place = place_behind(folder / "device")});
    }
  }
  return ports;
}

PciPlace read_pci_place(const std::string& sysfs, const std::string& address) {
  if (address.empty()) return {};
  return place_behind(fs::path(sysfs) / "bus/pci/devices" / lower_case(address));
}

std::vector<std::string> read_gpu_addresses(const std::string& sysfs) {
  const fs::path folder = fs::path(sysfs) / "bus/pci/devices";
  std::vector<std::string> addresses = sorted_names_in(folder);
  std::erase_if(addresses, [&folder](const std::string& address) {
    return sysfs_line(folder / address / "vendor") != "0x10de" ||
           !sysfs_line(folder / address / "class").starts_with("0x03");  // display controllers
  });
  return addresses;
}

Status check_rdma_port_names(std::span<const std::string> names) {
  return parse_port_filter(names).status();
}

StatusOr<std::vector<RdmaPortChoice>> choose_rdma_ports(std::span<const RdmaPort> ports,
                                                        const RdmaPortWishes& wishes) {
  TERRACE_ASSIGN_OR_RETURN(std::vector<RdmaPortChoice> choices, choose_uses(ports, wishes));
  for (RdmaPortChoice& each : choices) {
    each.rail = rail_of(each.port, ports);
    if (wishes.gpu.path.empty() || each.port.place.path.empty()) continue;
    constexpr size_t kOneSwitch = 3;  // only a switch puts two devices below one root port
    each.gpu_distance =
        static_cast<uint32_t>(kOneSwitch - std::min(kOneSwitch, nearness(each.port.place, wishes)));
  }
  return choices;
}
}  // namespace terrace
