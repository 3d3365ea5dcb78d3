// `terrace tier`: shows and manages the tiers of a node. kActions is the only list of its
// subcommands.
#include <cstdio>
#include <map>
#include <memory>

#include "proto/tiers.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/commands.h"
#include "tools/cli/connection.h"
#include "tools/cli/node/tier_actions.h"
#include "tools/cli/node_round.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
using TierStatus = proto::TierStatusReply::Tier;

Json json_of_counts(const google::protobuf::Map<std::string, uint64_t>& counts) {
  Json out = Json::object();
  for (const auto& [name, count] : std::map<std::string, uint64_t>(counts.begin(), counts.end())) {
    out[name] = count;
  }
  return out;
}

Json to_json(const TierStatus& tier) {
  Json out = {
      {"tier", tier.tier()},
      {"capacity_bytes", tier.capacity_bytes()},
      {"used_bytes", tier.used_bytes()},
      {"free_bytes", tier.capacity_bytes() - std::min(tier.capacity_bytes(), tier.used_bytes())},
      {"objects", tier.objects()},
      {"price", tier.price()},
      {"hits", tier.hits()},
      {"reads", tier.reads()},
      {"read_bytes", tier.read_bytes()},
      {"writes", tier.writes()},
      {"write_bytes", tier.write_bytes()},
      {"evictions", tier.evictions()},
      {"evicted_bytes", tier.evicted_bytes()},
      {"departures", json_of_counts(tier.departures())},
      {"failures", tier.failures()},
      {"health", tier.health()}};
  if (tier.tier() == "shared") {
    out["fenced"] = tier.fenced();
    out["sweeper"] = tier.sweeper();
    out["hanging_calls"] = tier.hanging_calls();
    out["misses"] = json_of_counts(tier.misses());
  }
  return out;
}

void print_text(const proto::TierStatusReply& status, const std::string& node) {
  Table tiers({"tier", "used", "free", "capacity", "objects", "price", "hits", "evicted",
               "failures", "health"});
  for (const TierStatus& tier : status.tiers()) {
    char price[32];
    std::snprintf(price, sizeof price, "%.3g", tier.price());
    const uint64_t free =
        tier.capacity_bytes() - std::min(tier.capacity_bytes(), tier.used_bytes());
    tiers.add({tier.tier(), human_bytes(tier.used_bytes()), human_bytes(free),
               human_bytes(tier.capacity_bytes()), human_count(tier.objects()),
               tier.price() == 0 ? "-" : price, human_count(tier.hits()),
               human_count(tier.evictions()), human_count(tier.failures()), tier.health()});
  }
  std::printf("%s at %s\n%s", status.node_id().c_str(), node.c_str(), tiers.text().c_str());
  std::string misses;
  for (const auto& [why, count] :
       std::map<std::string, uint64_t>(status.misses().begin(), status.misses().end())) {
    if (count > 0) misses += (misses.empty() ? "" : ", ") + why + " " + human_count(count);
  }
  std::printf("objects asked for %s, found %s; missed because: %s\n",
              human_count(status.objects_found() + status.objects_missed()).c_str(),
              human_count(status.objects_found()).c_str(), misses.empty() ? "-" : misses.c_str());
  for (const TierStatus& tier : status.tiers()) {
    if (tier.tier() != "shared") continue;
    std::printf("shared: %s, %s its sweeper, %s calls hang\n",
                tier.fenced() ? "skipped, it does not answer" : "answers",
                tier.sweeper() ? "this node is" : "this node is not",
                human_count(tier.hanging_calls()).c_str());
  }
}

using DeviceOfTier = proto::TierStatusReply::Device;

Json to_json(const DeviceOfTier& device) {
  return {{"device", device.place()},
          {"path", device.path()},
          {"capacity_bytes", device.capacity_bytes()},
          {"used_bytes", device.used_bytes()},
          {"written_bytes", device.written_bytes()},
          {"drive_writes_per_day",
           device.has_drive_writes_per_day() ? Json(device.drive_writes_per_day()) : Json()},
          {"trimmed_bytes", device.trimmed_bytes()},
          {"health", device.health()}};
}

void print_devices(const proto::TierStatusReply& status) {
  if (status.devices().empty()) return;
  Table devices(
      {"nvme device", "used", "capacity", "written", "drive writes/day", "health", "path"});
  for (const DeviceOfTier& device : status.devices()) {
    const std::string wear =
        device.has_drive_writes_per_day() ? fixed(device.drive_writes_per_day(), 1) : "-";
    devices.add({std::to_string(device.place()), human_bytes(device.used_bytes()),
                 human_bytes(device.capacity_bytes()), human_bytes(device.written_bytes()), wear,
                 device.health(), device.path()});
  }
  std::printf("%s", devices.text().c_str());
}

using TenantOfNode = proto::TierStatusReply::Tenant;

Json to_json(const TenantOfNode& tenant) {
  return {{"tenant", tenant.name()},
          {"namespaces", tenant.namespaces()},
          {"bytes", tenant.bytes()},
          {"bytes_max", tenant.bytes_max()},
          {"pinned_bytes", tenant.pinned_bytes()},
          {"pinned_bytes_max", tenant.pinned_bytes_max()}};
}

void print_limits(const proto::TierStatusReply& status) {
  if (status.pinned_bytes_max() == 0) return;  // a node of an earlier release
  std::printf(
      "unreachable %s, pinned %s of at most %s\n", human_bytes(status.unreachable_bytes()).c_str(),
      human_bytes(status.pinned_bytes()).c_str(), human_bytes(status.pinned_bytes_max()).c_str());
  Table tenants({"tenant", "namespaces", "stored", "quota", "pinned", "quota of pins"});
  for (const TenantOfNode& tenant : status.tenants()) {
    tenants.add({tenant.name(), human_count(tenant.namespaces()), human_bytes(tenant.bytes()),
                 tenant.bytes_max() == 0 ? "none" : human_bytes(tenant.bytes_max()),
                 human_bytes(tenant.pinned_bytes()), human_bytes(tenant.pinned_bytes_max())});
  }
  if (!status.tenants().empty()) std::printf("%s", tenants.text().c_str());
}

int run_tier_status(const Globals& globals) {
  Json nodes = Json::array();
  NodeRound round(globals, Scope::cluster);
  const auto answers = round.ask<proto::TierStatusReply>([&](const std::string& node) {
    return admin_call<proto::TierAdmin>(globals, node, proto::TierStatusRequest(),
                                        &proto::TierAdmin::Stub::TierStatus);
  });
  for (const auto& [node, status] : answers) {
    if (!globals.json) {
      print_text(status, node);
      print_devices(status);
      print_limits(status);
    }
    Json tenants = Json::array();
    for (const TenantOfNode& tenant : status.tenants()) tenants.push_back(to_json(tenant));
    Json devices = Json::array();
    for (const DeviceOfTier& device : status.devices()) devices.push_back(to_json(device));
    Json tiers = Json::array();
    for (const TierStatus& tier : status.tiers()) tiers.push_back(to_json(tier));
    nodes.push_back({{"node", node},
                     {"node_id", status.node_id()},
                     {"tiers", tiers},
                     {"devices", devices},
                     {"tenants", tenants},
                     {"unreachable_bytes", status.unreachable_bytes()},
                     {"pinned_bytes", status.pinned_bytes()},
                     {"pinned_bytes_max", status.pinned_bytes_max()},
                     {"keys_looked_up", status.keys_looked_up()},
                     {"keys_found", status.keys_found()},
                     {"objects_found", status.objects_found()},
                     {"objects_missed", status.objects_missed()},
                     {"misses", json_of_counts(status.misses())}});
  }
  return round.finish("tier status", {{"nodes", nodes}});
}

void add_status(Command tier, Invocation* invocation) {
  const Command status =
      tier.add_command("status", "Show the fill, price, hits and health of each tier");
  status.footer(
      examples("  terrace tier status\n"
               "  terrace --node a:7410,b:7410 tier status --json\n"));
  status.when_chosen([invocation] { invocation->run = run_tier_status; });
}

constexpr AddCommand kActions[] = {add_status, add_tier_verify, add_tier_drain, add_tier_trim,
                                   add_tier_resize};
}  // namespace

void add_tier(Command app, Invocation* invocation) {
  const Command command =
      app.add_command("tier", "Show, verify, drain, trim and resize the tiers of a node");
  command.require_command();
  command.footer(examples("  terrace tier status\n"));
  for (const AddCommand action : kActions) action(command, invocation);
}
}  // namespace terrace
