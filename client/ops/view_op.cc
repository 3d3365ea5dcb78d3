// Views: one request and one reply. client/memory/view_reply.h checks every piece in the reply.
#include <string>
#include <utility>
#include <vector>

#include "client/memory/view_reply.h"
#include "client/ops/object_error.h"
#include "client/ops/operations.h"
#include "client/ops/request_op.h"
#include "proto/data.pb.h"

namespace terrace {
namespace {

Status malformed_answer(const std::string& what) {
  return error(StatusCode::kInternal, "node's reply to a view: " + what);
}

Status read_views(const std::vector<ChunkKey>& keys, Tier tier, Operations* operations,
                  uint32_t node, const Message& message, Completion* out) {
  const bool device_wanted = tier == Tier::hbm;
  proto::ViewReply reply;
  if (!reply.ParseFromArray(message.body.data(), static_cast<int>(message.body.size()))) {
    return malformed_answer("does not parse");
  }
  const StatusCode outcome = status_code_of(reply.outcome().code());
  if (outcome != StatusCode::kOk) return error(outcome, "node: " + reply.outcome().message());
  if (reply.codes().size() != keys.size()) {
    return malformed_answer(std::to_string(reply.codes().size()) + " codes for " +
                            std::to_string(keys.size()) + " keys");
  }
  // A CPU must not read device addresses.
  if (reply.has_device() != device_wanted && reply.views_size() > 0) {
    return malformed_answer(device_wanted ? "no device memory (an older node?)" : "device memory");
  }
  std::shared_ptr<const OpenDevice> device;
  if (device_wanted && reply.has_device()) {
    TERRACE_ASSIGN_OR_RETURN(device, operations->grants().lent_device(node, reply.device()));
  }
  std::vector<std::pair<size_t, Views::Held>> shown;  // by index of the key
  for (size_t i = 0; i < keys.size(); ++i) {
    const StatusCode code = status_code_of(static_cast<unsigned char>(reply.codes()[i]));
    out->key_codes.push_back(code);
    out->views.emplace_back();
    if (code == StatusCode::kOk) {
      const auto next = static_cast<int>(shown.size());
      if (next == reply.views_size()) return malformed_answer("fewer views than successful keys");
      Views::Held held;
      held.key = keys[i];
      held.peer = operations->links().peer(node);
      held.device = device;
      const auto lent = [operations, node](uint64_t file) {
        return operations->links().lent_file(node, file);
      };
      TERRACE_RETURN_IF_ERROR(read_view(reply.views(next), lent, &held));
      out->views.back().on_device = device != nullptr;
      out->views.back().sections = held.sections();
      out->views.back().offset = reply.views(next).offset();
      out->views.back().object_bytes = reply.views(next).object_bytes();
      const Tier source = reply.views(next).from_shared() ? Tier::shared : tier;
      for (const SectionSpec& section : held.specs) {
        out->bytes += section.bytes;
        out->tier_bytes[static_cast<size_t>(source)] += section.bytes;
      }
      shown.emplace_back(i, std::move(held));
    } else {
      const std::string said = reply.outcome().message();
      out->status.update(object_error(
          code, keys[i], std::string(name_of(code)) + (said.empty() ? "" : ": " + said)));
    }
  }
  // A partly valid reply is refused, so views are added only after all of it was read.
  for (auto& [i, held] : shown) out->views[i].id = operations->views()->add(std::move(held));
  return ok_status();
}
}  // namespace

std::unique_ptr<ClientOp> make_view(std::span<const ChunkKey> keys, Tier tier, ByteRange range,
                                    bool announced) {
  auto request = std::make_shared<proto::ViewRequest>();
  request->set_device(tier == Tier::hbm);
  request->set_range_offset(range.offset);
  request->set_range_bytes(range.bytes);
  // An older node would read the whole object for each range.
  request->set_from_nvme(tier == Tier::nvme && range.bytes == 0);
  request->set_range_from_nvme(tier == Tier::nvme && range.bytes > 0);
  request->set_joined(true);
  request->set_announced(announced);
  request->set_keys(pack_keys(keys));
  RequestOp::Parts parts;
  parts.request_kind = MessageKind::view_request;
  parts.reply_kind = MessageKind::view_reply;
  parts.request = [request](uint32_t ns) -> const google::protobuf::MessageLite& {
    request->set_namespace_id(ns);
    return *request;
  };
  const std::vector<ChunkKey> copies(keys.begin(), keys.end());
  parts.read = [copies, tier](Operations* operations, uint32_t node, const Message& message,
                              Completion* out) {
    return read_views(copies, tier, operations, node, message, out);
  };
  parts.give_up = [count = keys.size()](StatusCode code, Completion* out) {
    out->key_codes.assign(count, code);
    out->views.resize(count);
  };
  return std::make_unique<RequestOp>(std::move(parts));
}

std::vector<uint64_t> view_ids_of(const Message& message) {
  proto::ViewReply reply;
  std::vector<uint64_t> ids;
  if (!reply.ParseFromArray(message.body.data(), static_cast<int>(message.body.size()))) return ids;
  for (const proto::ViewReply::View& view : reply.views()) ids.push_back(view.id());
  return ids;
}
}  // namespace terrace
