#include <string>
#include <vector>

#include "base/limits.h"
#include "client/ops/object_error.h"
#include "client/ops/operations.h"
#include "client/ops/request_op.h"
#include "proto/data.pb.h"
#include "proto/outcome.h"

namespace terrace {
namespace {

template <class Reply>
Status parse(const Message& message, Reply* reply) {
  if (reply->ParseFromArray(message.body.data(), static_cast<int>(message.body.size()))) {
    return ok_status();
  }
  return error(StatusCode::kInternal,
               "node's reply of " + std::to_string(message.body.size()) + " bytes does not parse");
}

template <class Reply>
Status read_codes(const std::vector<ChunkKey>& keys, const Message& message, Completion* out) {
  Reply reply;
  TERRACE_RETURN_IF_ERROR(parse(message, &reply));
  if constexpr (std::is_same_v<Reply, proto::PrefetchReply>) {
    out->tier_bytes[static_cast<size_t>(Tier::shared)] = reply.shared_bytes();
  }
  TERRACE_RETURN_IF_ERROR(status_of(reply.outcome()));
  if (reply.codes().size() != keys.size()) {
    return error(StatusCode::kInternal, "node answered with " +
                                            std::to_string(reply.codes().size()) + " codes for " +
                                            std::to_string(keys.size()) + " keys");
  }
  Status first;
  for (size_t i = 0; i < keys.size(); ++i) {
    const StatusCode code = status_code_of(static_cast<unsigned char>(reply.codes()[i]));
    out->key_codes.push_back(code);
    if (code == StatusCode::kOk) continue;
    first.update(object_error(code, keys[i], name_of(code)));
  }
  out->status = first;
  return ok_status();
}

/// An operation whose request has keys, and whose reply has a code for each.
template <class Reply, class Request>
std::unique_ptr<ClientOp> make_keys_op(MessageKind request_kind, MessageKind reply_kind,
                                       std::shared_ptr<Request> request,
                                       std::span<const ChunkKey> keys) {
  request->set_keys(pack_keys(keys));
  RequestOp::Parts parts;
  parts.request_kind = request_kind;
  parts.reply_kind = reply_kind;
  parts.request = [request](uint32_t ns) -> const google::protobuf::MessageLite& {
    request->set_namespace_id(ns);
    return *request;
  };
  parts.read = [copy = std::vector<ChunkKey>(keys.begin(), keys.end())](
                   Operations*, uint32_t, const Message& message, Completion* out) {
    return read_codes<Reply>(copy, message, out);
  };
  parts.give_up = [count = keys.size()](StatusCode code, Completion* out) {
    out->key_codes.assign(count, code);
  };
  return std::make_unique<RequestOp>(std::move(parts));
}

ListPosition next_node(const ListPosition& position) {
  return {position.node + 1, position.nodes, ""};
}

Status read_list(const ListPosition& position, uint32_t limit, const Message& message,
                 Completion* out) {
  proto::ListReply reply;
  TERRACE_RETURN_IF_ERROR(parse(message, &reply));
  TERRACE_RETURN_IF_ERROR(status_of(reply.outcome()));
  if (reply.entries_size() > static_cast<int>(limit)) {
    return error(StatusCode::kInternal, "node listed " + std::to_string(reply.entries_size()) +
                                            " objects; asked for " + std::to_string(limit));
  }
  for (const proto::ListReply::Entry& from : reply.entries()) {
    const auto key = view_keys(from.key(), 1);
    const auto info = unpack_infos(from.info(), 1);
    if (!key.ok() || key->size() != 1 || !info.ok() || info->size() != 1 ||
        from.raw_key().size() > kRawKeyBytesMax) {
      return error(StatusCode::kInternal, "node listed an object that does not parse");
    }
    const WireInfo& i = (*info)[0];
    out->entries.push_back({(*key)[0],
                            from.raw_key(),
                            {i.code, i.tiers, i.sections, i.bytes, i.load_us, i.generation}});
  }
  out->cursor = encode_cursor(next_node(position));
  if (reply.more() && !out->entries.empty()) {
    const ChunkKey& last = out->entries.back().key;
    const std::string bytes(reinterpret_cast<const char*>(last.digest.data()), sizeof(last));
    out->cursor = encode_cursor({position.node, position.nodes, bytes});
  }
  return ok_status();
}

uint64_t misses_of(const Completion& completion) {
  uint64_t misses = 0;
  for (const KeyInfo& info : completion.keys) misses += info.code == StatusCode::kNotFound ? 1 : 0;
  for (size_t i = 0; i < completion.views.size(); ++i) {
    misses += completion.key_codes[i] == StatusCode::kNotFound ? 1 : 0;
  }
  return misses;
}

int value_of(char digit) {
  if (digit >= '0' && digit <= '9') return digit - '0';
  if (digit >= 'a' && digit <= 'f') return digit - 'a' + 10;
  return -1;
}
}  // namespace

Status RequestOp::on_start(uint32_t ns) {
  // An older node would take the request for a breach of the protocol.
  if (parts_.request_kind == MessageKind::describe_request &&
      !operations()->links().session(head.node).takes_prompts()) {
    return error(StatusCode::kFailedPrecondition, "copies need a node of version 0.2 or later");
  }
  if (parts_.request_kind == MessageKind::prefetch_request &&
      !operations()->links().session(head.node).takes_prefetch()) {
    return error(StatusCode::kFailedPrecondition,
                 "the node is too old for prefetch: upgrade it, or fetch without a prefetch");
  }
  if (parts_.prepare) TERRACE_RETURN_IF_ERROR(parts_.prepare(operations(), head.node));
  tag_ = open_tag(0, false);
  return operations()->links().send(head.node, parts_.request_kind, tag_, parts_.request(ns));
}

void RequestOp::on_message(uint32_t, const Message& message) {
  if (ending()) return operations()->grants().handle_unmatched(head.node, message);
  Status read = message.kind == static_cast<uint16_t>(parts_.reply_kind)
                    ? parts_.read(operations(), head.node, message, &result_)
                    : error(StatusCode::kInternal,
                            "node answered with message kind " + std::to_string(message.kind));
  replied_ = read.ok();
  // A partly valid reply may have granted something, which the client must release.
  if (!replied_) operations()->grants().handle_unmatched(head.node, message);
  finish(read);
}

void RequestOp::fill(const Status& why, Completion* completion) {
  if (replied_) {
    const OpId id = completion->op;
    const uint64_t user_tag = completion->user_tag;
    *completion = std::move(result_);
    completion->op = id;
    completion->user_tag = user_tag;
    if (!on_done) operations()->counters()->misses.add(misses_of(*completion));
    return;
  }
  completion->status = why;
  if (parts_.give_up) parts_.give_up(why.code(), completion);
}

std::unique_ptr<ClientOp> make_erase(std::span<const ChunkKey> keys) {
  return make_keys_op<proto::EraseReply>(MessageKind::erase_request, MessageKind::erase_reply,
                                         std::make_shared<proto::EraseRequest>(), keys);
}

std::unique_ptr<ClientOp> make_prefetch(std::span<const ChunkKey> keys, uint32_t deadline_ms) {
  auto request = std::make_shared<proto::PrefetchRequest>();
  request->set_deadline_ms(deadline_ms);
  return make_keys_op<proto::PrefetchReply>(MessageKind::prefetch_request,
                                            MessageKind::prefetch_reply, std::move(request), keys);
}

std::unique_ptr<ClientOp> make_list(const ListPosition& position, uint32_t limit) {
  auto request = std::make_shared<proto::ListRequest>();
  request->set_after(position.after);
  request->set_limit(limit);
  RequestOp::Parts parts;
  parts.request_kind = MessageKind::list_request;
  parts.reply_kind = MessageKind::list_reply;
  parts.request = [request](uint32_t ns) -> const google::protobuf::MessageLite& {
    request->set_namespace_id(ns);
    return *request;
  };
  parts.read = [position, limit](Operations*, uint32_t, const Message& message, Completion* out) {
    return read_list(position, limit, message, out);
  };
  // After a node fails, the list continues at the next one.
  parts.give_up = [position](StatusCode, Completion* out) {
    out->cursor = encode_cursor(next_node(position));
  };
  return std::make_unique<RequestOp>(std::move(parts));
}

std::string encode_cursor(const ListPosition& position) {
  if (position.node == position.nodes) return "";
  std::string cursor = position.nodes == 1 ? "" : std::to_string(position.node) + ":";
  for (const char byte : position.after) {
    constexpr const char* kDigits = "0123456789abcdef";
    cursor += kDigits[static_cast<unsigned char>(byte) >> 4];
    cursor += kDigits[static_cast<unsigned char>(byte) & 15];
  }
  return cursor;
}

StatusOr<ListPosition> parse_cursor(const std::string& cursor, uint32_t nodes) {
  ListPosition position{0, nodes, ""};
  size_t at = 0;
  if (nodes > 1 && !cursor.empty()) {
    for (; at < cursor.size() && at < 4 && cursor[at] != ':'; ++at) {
      position.node = position.node * 10 + static_cast<uint32_t>(value_of(cursor[at]));
    }
    ++at;
  }
  for (; at + 1 < cursor.size() && position.after.size() < sizeof(ChunkKey); at += 2) {
    const int value = value_of(cursor[at]) * 16 + value_of(cursor[at + 1]);
    position.after += static_cast<char>(value);
  }
  const bool at_a_key = position.after.empty() || position.after.size() == sizeof(ChunkKey);
  // A position is valid if it encodes to the same cursor.
  const bool same = cursor.empty() || encode_cursor(position) == cursor;
  if (position.node < nodes && at_a_key && same) return position;
  return error(StatusCode::kInvalidArgument,
               "list: a cursor is empty or comes from a completion of a client of as many nodes");
}
}  // namespace terrace
