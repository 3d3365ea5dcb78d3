// Asks a node for all that a put of a copy needs beside the bytes.
#include <string>
#include <utility>

#include "client/ops/request_op.h"
#include "proto/data.pb.h"
#include "proto/outcome.h"
#include "proto/retention_hints.h"
#include "proto/stored_position.h"

namespace terrace {
namespace {

StatusOr<ObjectDescription> description_of(const proto::DescribeReply::Object& object) {
  ObjectDescription out;
  TERRACE_ASSIGN_OR_RETURN(out.sections, unpack_sections(object.sections()));
  TERRACE_ASSIGN_OR_RETURN(out.retention, unpack_retention(object.retention()));
  TERRACE_ASSIGN_OR_RETURN(const auto parent, view_keys(object.parent(), 1));
  if (!parent.empty()) out.parent = parent[0];
  out.raw_key = object.raw_key();
  out.recompute_us = object.recompute_us();
  out.importance = object.importance();
  out.durability = static_cast<Durability>(
      std::min(object.durability(), static_cast<uint32_t>(Durability::shared)));
  out.value = object.value();
  if (object.has_purge_stamp()) out.purge_stamp = object.purge_stamp();
  out.position = unpack_position(object.position());
  return out;
}

Status read_descriptions(size_t keys, const Message& message, Completion* out) {
  proto::DescribeReply reply;
  if (!reply.ParseFromArray(message.body.data(), static_cast<int>(message.body.size()))) {
    return error(StatusCode::kInternal, "node's reply to describe does not parse");
  }
  TERRACE_RETURN_IF_ERROR(status_of(reply.outcome()));
  if (static_cast<size_t>(reply.objects_size()) != keys) {
    return error(StatusCode::kInternal, "node described " + std::to_string(reply.objects_size()) +
                                            " objects for " + std::to_string(keys) + " keys");
  }
  for (const proto::DescribeReply::Object& object : reply.objects()) {
    out->key_codes.push_back(status_code_of(object.code()));
    ObjectDescription& description = out->descriptions.emplace_back();
    if (out->key_codes.back() != StatusCode::kOk) continue;
    TERRACE_ASSIGN_OR_RETURN(description, description_of(object));
  }
  return ok_status();
}
}  // namespace

std::unique_ptr<ClientOp> make_describe(std::span<const ChunkKey> keys, uint32_t deadline_ms) {
  auto request = std::make_shared<proto::DescribeRequest>();
  request->set_keys(pack_keys(keys));
  request->set_deadline_ms(deadline_ms);
  RequestOp::Parts parts;
  parts.request_kind = MessageKind::describe_request;
  parts.reply_kind = MessageKind::describe_reply;
  parts.request = [request](uint32_t ns) -> const google::protobuf::MessageLite& {
    request->set_namespace_id(ns);
    return *request;
  };
  parts.read = [count = keys.size()](Operations*, uint32_t, const Message& message,
                                     Completion* out) {
    return read_descriptions(count, message, out);
  };
  parts.give_up = [count = keys.size()](StatusCode code, Completion* out) {
    out->key_codes.assign(count, code);
    out->descriptions.resize(count);
  };
  return std::make_unique<RequestOp>(std::move(parts));
}
}  // namespace terrace
