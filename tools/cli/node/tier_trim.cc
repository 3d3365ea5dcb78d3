// `terrace tier trim`: tells the NVMe devices which of their space is free.
#include <cstdio>
#include <memory>
#include <string>

#include "base/text/printable.h"
#include "proto/tiers.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/connection.h"
#include "tools/cli/node/tier_actions.h"
#include "tools/cli/node_round.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
using TrimmedDevice = proto::TrimDevicesProgress::Device;

struct TrimArguments {
  std::string tier;
  uint32_t device = 0;
  bool one = false;
};

/// Runs one pass on one node. Returns the last message of the stream.
StatusOr<proto::TrimDevicesProgress> trim_on(const Globals& globals, const std::string& node,
                                             const TrimArguments& arguments) {
  TERRACE_ASSIGN_OR_RETURN(const AdminCall call, begin_admin_call(globals, node, true));
  const auto stub = proto::TierAdmin::NewStub(call.channel);
  proto::TrimDevicesRequest request;
  if (arguments.one) request.set_place(arguments.device);
  const auto stream = stub->TrimDevices(call.context.get(), request);
  proto::TrimDevicesProgress step;
  Progress bar("trim", 0, !globals.json);
  while (stream->Read(&step)) {
    uint64_t bytes = 0;
    for (const TrimmedDevice& device : step.devices()) bytes += device.bytes();
    bar.show(bytes, human_bytes(bytes));
  }
  TERRACE_RETURN_IF_ERROR(end_of_stream(stream->Finish(), step.over(), node));
  return step;
}

/// Shows the result of one device. Returns whether all of its free space was trimmed.
bool show(const TrimmedDevice& device, const std::string& node_id, bool json, Json* devices) {
  const bool ok = device.code() == static_cast<int32_t>(StatusCode::kOk);
  devices->push_back({{"device", device.place()},
                      {"path", device.path()},
                      {"bytes", device.bytes()},
                      {"ok", ok},
                      {"error", device.message()}});
  if (!json) {
    std::printf("%s: nvme device %u (%s): %s trimmed%s%s\n", shown_name(node_id).c_str(),
                device.place(), printable(device.path()).c_str(),
                human_bytes(device.bytes()).c_str(), ok ? "" : "; ",
                printable(device.message()).c_str());
  }
  return ok;
}

int run_trim(const TrimArguments& arguments, const Globals& globals) {
  if (arguments.one) {
    const Status one = node_of_device(globals).status();
    if (!one.ok()) return report_failure(globals, "tier trim", one);
  }
  Json nodes = Json::array();
  bool ok = true;
  NodeRound round(globals, Scope::named);
  round.each([&](const std::string& node) {
    const auto done = trim_on(globals, node, arguments);
    if (!done.ok()) return done.status();
    Json devices = Json::array();
    for (const TrimmedDevice& device : done->devices()) {
      ok &= show(device, done->node_id(), globals.json, &devices);
    }
    nodes.push_back({{"node_id", done->node_id()}, {"devices", devices}});
    return ok_status();
  });
  return round.finish("tier trim", {{"tier", "nvme"}, {"nodes", nodes}}, ok ? kExitOk : kExitNo);
}
}  // namespace

void add_tier_trim(Command tier, Invocation* invocation) {
  const Command command = tier.add_command("trim", "Tell block devices which space is free");
  auto arguments = std::make_shared<TrimArguments>();
  command.add_option("TIER", &arguments->tier, "nvme").required().one_of({"nvme"});
  const Option device = command.add_option(
      "--device", &arguments->device,
      "Trim only the device with this number in tier status; name only one node");
  device.range(0, 65535);
  command.footer(
      examples("  terrace tier trim nvme\n"
               "  terrace tier trim nvme --device 1 --json\n"));
  command.when_chosen([=] {
    arguments->one = device.given();
    invocation->run = [arguments](const Globals& globals) { return run_trim(*arguments, globals); };
  });
}
}  // namespace terrace
