#include <string>

#include "base/limits.h"
#include "client/ops/operations.h"
#include "client/ops/request_op.h"
#include "proto/data.pb.h"
#include "proto/outcome.h"

namespace terrace {
namespace {

Status malformed_lookup(const std::string& what) {
  return error(StatusCode::kInternal, "node's reply to a lookup: " + what);
}

Status read_infos(const std::string& packed, size_t keys, Completion* out) {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<WireInfo> infos,
                           unpack_infos(packed, kKeysPerRequestMax));
  if (infos.size() != keys) {
    return malformed_lookup(std::to_string(infos.size()) + " infos for " + std::to_string(keys) +
                            " keys");
  }
  for (const WireInfo& info : infos) {
    out->keys.push_back(
        {info.code, info.tiers, info.sections, info.bytes, info.load_us, info.generation});
  }
  return ok_status();
}

StatusOr<proto::LookupReply> parse_lookup(const Message& message) {
  proto::LookupReply reply;
  if (!reply.ParseFromArray(message.body.data(), static_cast<int>(message.body.size()))) {
    return malformed_lookup("does not parse");
  }
  TERRACE_RETURN_IF_ERROR(status_of(reply.outcome()));
  return reply;
}

Status read_lookup(const proto::LookupReply& reply, size_t keys, Operations* operations,
                   uint32_t node, Completion* out) {
  TERRACE_RETURN_IF_ERROR(read_infos(reply.infos(), keys, out));
  out->lease = operations->grants().lease_of(node, reply.lease());
  return ok_status();
}

Status read_match(size_t chunks, Operations* operations, uint32_t node, const Message& message,
                  Completion* out) {
  proto::MatchReply reply;
  if (!reply.ParseFromArray(message.body.data(), static_cast<int>(message.body.size()))) {
    return malformed_lookup("does not parse");
  }
  TERRACE_RETURN_IF_ERROR(status_of(reply.outcome()));
  TERRACE_RETURN_IF_ERROR(read_infos(reply.infos(), chunks, out));
  const std::string& bits = reply.restorable();
  if (bits.size() != (chunks + 7) / 8 || reply.longest() > chunks) {
    return malformed_lookup("a bitmap of " + std::to_string(bits.size()) + " bytes and length " +
                            std::to_string(reply.longest()) + " for " + std::to_string(chunks) +
                            " chunks");
  }
  out->restorable.resize(chunks);
  for (size_t i = 0; i < chunks; ++i) {
    out->restorable[i] = (static_cast<unsigned char>(bits[i / 8]) >> (i % 8) & 1) != 0;
  }
  out->longest = reply.longest();
  out->lease = operations->grants().lease_of(node, reply.lease());
  return ok_status();
}

template <class Reply>
uint64_t lease_in(const Message& message) {
  Reply reply;
  const bool parsed =
      reply.ParseFromArray(message.body.data(), static_cast<int>(message.body.size()));
  return parsed ? reply.lease() : 0;
}

template <class Request>
RequestOp::Parts parts_of(std::shared_ptr<Request> request, size_t keys) {
  RequestOp::Parts parts;
  parts.request = [request](uint32_t ns) -> const google::protobuf::MessageLite& {
    request->set_namespace_id(ns);
    return *request;
  };
  parts.give_up = [keys](StatusCode code, Completion* out) {
    KeyInfo unknown;
    unknown.code = code;
    out->keys.assign(keys, unknown);
  };
  return parts;
}
}  // namespace

std::unique_ptr<ClientOp> make_lookup(std::span<const ChunkKey> keys, uint32_t lease_ms,
                                      bool uncounted) {
  auto request = std::make_shared<proto::LookupRequest>();
  request->set_keys(pack_keys(keys));
  request->set_lease_ms(lease_ms);
  request->set_uncounted(uncounted);
  return make_search(std::move(request), nullptr);
}

std::unique_ptr<ClientOp> make_search(std::shared_ptr<proto::LookupRequest> request,
                                      std::shared_ptr<proto::LookupReply> reply) {
  const size_t count = request->keys().size() / sizeof(ChunkKey);
  RequestOp::Parts parts = parts_of(std::move(request), count);
  parts.request_kind = MessageKind::lookup_request;
  parts.reply_kind = MessageKind::lookup_reply;
  parts.read = [count, reply = std::move(reply)](Operations* operations, uint32_t node,
                                                 const Message& message,
                                                 Completion* out) -> Status {
    TERRACE_ASSIGN_OR_RETURN(proto::LookupReply parsed, parse_lookup(message));
    TERRACE_RETURN_IF_ERROR(read_lookup(parsed, count, operations, node, out));
    if (reply != nullptr) reply->Swap(&parsed);
    return ok_status();
  };
  return std::make_unique<RequestOp>(std::move(parts));
}

std::unique_ptr<ClientOp> make_chunk_search(std::shared_ptr<proto::LookupRequest> request,
                                            NamespaceId runs_ns, std::vector<size_t> keys,
                                            std::shared_ptr<proto::LookupReply> reply) {
  RequestOp::Parts parts = parts_of(request, 0);
  parts.request_kind = MessageKind::lookup_request;
  parts.reply_kind = MessageKind::lookup_reply;
  parts.prepare = [request = std::move(request), runs_ns](Operations* operations,
                                                          uint32_t node) -> Status {
    TERRACE_ASSIGN_OR_RETURN(const uint32_t id, operations->remote_id(runs_ns, node));
    request->mutable_chunks()->set_runs_namespace_id(id);
    return ok_status();
  };
  parts.read = [keys = std::move(keys), reply = std::move(reply)](
                   Operations* operations, uint32_t node, const Message& message,
                   Completion* out) -> Status {
    TERRACE_ASSIGN_OR_RETURN(*reply, parse_lookup(message));
    if (!reply->has_run()) return read_lookup(*reply, 0, operations, node, out);
    if (reply->run() >= keys.size()) return malformed_lookup("a run that was not asked for");
    return read_lookup(*reply, keys[reply->run()], operations, node, out);
  };
  return std::make_unique<RequestOp>(std::move(parts));
}

std::unique_ptr<ClientOp> make_match(std::span<const GroupKeys> groups, uint32_t lease_ms,
                                     bool uncounted) {
  auto request = std::make_shared<proto::MatchRequest>();
  for (const GroupKeys& group : groups) {
    proto::MatchRequest::Group* g = request->add_groups();
    g->set_keys(pack_keys(group.keys));
    g->set_trailing(group.trailing);
  }
  request->set_lease_ms(lease_ms);
  request->set_uncounted(uncounted);
  const size_t chunks = groups[0].keys.size();
  RequestOp::Parts parts = parts_of(std::move(request), chunks);
  parts.request_kind = MessageKind::match_request;
  parts.reply_kind = MessageKind::match_reply;
  parts.read = [chunks](Operations* operations, uint32_t node, const Message& message,
                        Completion* out) {
    return read_match(chunks, operations, node, message, out);
  };
  return std::make_unique<RequestOp>(std::move(parts));
}

uint64_t lease_granted_by(const Message& message) {
  switch (static_cast<MessageKind>(message.kind)) {
    case MessageKind::lookup_reply:
      return lease_in<proto::LookupReply>(message);
    case MessageKind::match_reply:
      return lease_in<proto::MatchReply>(message);
    default:
      return 0;
  }
}
}  // namespace terrace
