// Operations of one request and one reply: lookup, match_prefix, erase, list, view,
// generate_or_wait. The engine's thread creates them from copies. Loop thread after submission.
#pragma once
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>

#include "client/ops/client_op.h"
#include "proto/fragment_map.h"

namespace google::protobuf {
class MessageLite;
}

namespace terrace {
namespace proto {
class LookupReply;
class LookupRequest;
}  // namespace proto

class RequestOp final : public ClientOp {
 public:
  struct Parts {
    MessageKind request_kind{};
    MessageKind reply_kind{};
    /// Optional. It runs before `request`, when the session is up. An error ends the operation.
    std::function<Status(Operations*, uint32_t node)> prepare;
    /// Fills in the node's id of the namespace, and returns the request.
    std::function<const google::protobuf::MessageLite&(uint32_t ns)> request;
    /// kInternal: the reply does not match the request.
    std::function<Status(Operations*, uint32_t node, const Message&, Completion*)> read;
    /// Sets the result of every key if there was no valid reply.
    std::function<void(StatusCode, Completion*)> give_up;
  };
  explicit RequestOp(Parts parts) : parts_(std::move(parts)) {}
  void on_message(uint32_t sub, const Message& message) override;
  bool prefetches() const override { return parts_.request_kind == MessageKind::prefetch_request; }

 private:
  Status on_start(uint32_t ns) override;
  void fill(const Status& why, Completion* completion) override;

  Parts parts_;
  uint64_t tag_ = 0;
  bool replied_ = false;
  Completion result_;
};

// All operations of this kind. The caller has checked the arguments.
std::unique_ptr<ClientOp> make_lookup(std::span<const ChunkKey> keys, uint32_t lease_ms,
                                      bool uncounted);
/// A lookup of a search. `reply` gets the node's whole reply; it may be null.
std::unique_ptr<ClientOp> make_search(std::shared_ptr<proto::LookupRequest> request,
                                      std::shared_ptr<proto::LookupReply> reply);
/// The same with LookupRequest.chunks, whose runs are in `runs_ns`. If the reply names a run, the
/// completion has keys[run] infos.
std::unique_ptr<ClientOp> make_chunk_search(std::shared_ptr<proto::LookupRequest> request,
                                            NamespaceId runs_ns, std::vector<size_t> keys,
                                            std::shared_ptr<proto::LookupReply> reply);
std::unique_ptr<ClientOp> make_describe(std::span<const ChunkKey> keys, uint32_t deadline_ms);
std::unique_ptr<ClientOp> make_match(std::span<const GroupKeys> groups, uint32_t lease_ms,
                                     bool uncounted);
std::unique_ptr<ClientOp> make_erase(std::span<const ChunkKey> keys);
std::unique_ptr<ClientOp> make_prefetch(std::span<const ChunkKey> keys, uint32_t deadline_ms);
/// Where a list continues: the node's index, the number of nodes, and the last key listed on that
/// node as 32 bytes, or empty.
struct ListPosition {
  uint32_t node = 0;
  uint32_t nodes = 1;
  std::string after;
};
std::unique_ptr<ClientOp> make_list(const ListPosition& position, uint32_t limit);
std::unique_ptr<ClientOp> make_view(std::span<const ChunkKey> keys, Tier tier, ByteRange range,
                                    bool announced);
std::unique_ptr<ClientOp> make_generate(const ChunkKey& key, uint32_t deadline_ms,
                                        uint32_t hold_ms);
/// The node's id of the lease that an unexpected reply granted; 0: none.
uint64_t lease_granted_by(const Message& message);
/// Whether an unexpected reply granted a right to compute.
bool grants_right(const Message& message);
/// The node's ids of the views that an unexpected reply granted.
std::vector<uint64_t> view_ids_of(const Message& message);

/// Encodes a position as the last key in hex. With several nodes, the node's index and a colon come
/// first. So a cursor is printable, and parse_cursor() can check it. Empty if `position` is past
/// the last node.
std::string encode_cursor(const ListPosition& position);
/// An empty cursor is the beginning. kInvalidArgument: not a cursor of a client with this number of
/// nodes.
StatusOr<ListPosition> parse_cursor(const std::string& cursor, uint32_t nodes);
}  // namespace terrace
