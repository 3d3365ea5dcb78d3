#include "client/session/node_links.h"

#include <google/protobuf/message_lite.h>

#include <string>

namespace terrace {
namespace {

std::span<const std::byte> bytes_of(const std::string& text) {
  return std::as_bytes(std::span(text.data(), text.size()));
}
}  // namespace

std::optional<uint32_t> NodeLinks::node_of(PeerId peer) const {
  if (session(last_heard_).peer() == peer) return last_heard_;
  for (uint32_t node = 0; node < count(); ++node) {
    if (session(node).peer() == peer) return last_heard_ = node;
  }
  return std::nullopt;
}

std::optional<uint32_t> NodeLinks::record_message_from(PeerId peer) {
  const std::optional<uint32_t> node = node_of(peer);
  if (node) session(*node).record_message();
  return node;
}

Status NodeLinks::send(uint32_t node, MessageKind kind, uint64_t tag,
                       const google::protobuf::MessageLite& body) {
  if (!session(node).up()) return error(StatusCode::kUnavailable, "session is down");
  if (kind == MessageKind::fetch_request || kind == MessageKind::put_request) {
    TERRACE_RETURN_IF_ERROR(session(node).open_data_connections());
  }
  const std::string bytes = body.SerializeAsString();
  TERRACE_RETURN_IF_ERROR(transports_->all.send_message(
      peer(node), {static_cast<uint16_t>(kind), tag, bytes_of(bytes), is_urgent(kind)}));
  session(node).record_request();
  return ok_status();
}

void NodeLinks::send_hint(uint32_t node, MessageKind kind,
                          const google::protobuf::MessageLite& body) {
  if (!session(node).up()) return;
  const std::string bytes = body.SerializeAsString();
  const Status sent =
      transports_->all.send_message(peer(node), {static_cast<uint16_t>(kind), 0, bytes_of(bytes)});
  if (!sent.ok()) return;  // no operation waits for an answer
}
}  // namespace terrace
