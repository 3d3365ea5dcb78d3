// Grants the right to compute a missing chunk to one client of all nodes. The others wait until the
// chunk is stored, or until the right is free.
#pragma once
#include <memory>

#include "proto/data.pb.h"
#include "server/node/requests/session.h"

namespace terrace {

class SingleFlightOp final : public Operation {
 public:
  /// kInvalidArgument (key, hold), kPermissionDenied (namespace not opened by this session),
  /// kResourceExhausted (kRightsPerSessionMax).
  static StatusOr<std::unique_ptr<SingleFlightOp>> create(NodeContext* context, Session* session,
                                                          uint64_t tag,
                                                          const proto::GenerateRequest& request);
  void start() override;
  void cancel(StatusCode why) override;

 private:
  struct Answered final : Op {
    explicit Answered(SingleFlightOp* o) : owner(o) {}
    void done(Status result) override { owner->answered(result); }
    SingleFlightOp* const owner;
  };
  SingleFlightOp(NodeContext* context, Session* session, uint64_t tag)
      // Priority `store`: waiting clients must not keep the node from answering fetches.
      : Operation(context, session, OpKind::generate, OpPriority::store, tag), answered_(this) {}
  void answered(const Status& result);

  NamespaceId ns_{};
  ChunkKey key_;
  uint32_t deadline_ms_ = 0;
  Nanos hold_max_{0};
  HeldRight right_;
  Answered answered_;
};
}  // namespace terrace
