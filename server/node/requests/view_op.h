// One view request: pins objects in DRAM or device memory, and returns their offsets in the memory
// that the client may map. It moves no bytes.
#pragma once
#include <memory>
#include <vector>

#include "proto/data.pb.h"
#include "server/node/requests/object_opener.h"
#include "server/node/requests/session.h"

namespace terrace {

class ViewOp final : public Operation {
 public:
  /// kPermissionDenied (namespace), kInvalidArgument (keys), kFailedPrecondition (the session is
  /// not over shared memory).
  static StatusOr<std::unique_ptr<ViewOp>> create(NodeContext* context, Session* session,
                                                  uint64_t tag, const proto::ViewRequest& request);
  void start() override;
  void cancel(StatusCode why) override;

 private:
  struct Item {
    ChunkKey key;
    std::shared_ptr<ChunkReader> reader;
    StatusCode code = StatusCode::kOk;
    Tier tier = Tier::dram;  // from which its view comes
  };
  using Hold = std::shared_ptr<const void>;  // keeps the object's bytes in memory
  ViewOp(NodeContext* context, Session* session, uint64_t tag);
  void record_accesses() const;
  void answer();
  /// Counts what the client asked for and got. `reader` is that of the item.
  void account(const Item& item, const ChunkReader& reader);
  /// Adds the item's view to the reply.
  Status show(Item* item, proto::ViewReply* reply);
  /// Each appends the location of the bytes to `pieces`.
  StatusOr<Hold> show_dram(Item* item, std::string* pieces);
  StatusOr<Hold> show_device(Item* item, std::string* pieces, proto::ViewReply* reply);

  NamespaceId ns_{};
  uint32_t deadline_ms_ = 0;
  std::vector<Item> items_;
  ObjectOpener opener_;
  StatusCode cancelled_ = StatusCode::kOk;
  bool answered_ = false;
  bool announced_ = false;  // a PromptUsed has counted the keys as requested
  uint64_t reply_bytes_ = 0;
  uint64_t served_ = 0;       // objects
  ChunkReader::Range range_;  // as in ViewRequest
  bool device_ = false;
  bool joined_ = false;
  std::string refusal_;  // why the first present key without a view has none
};
}  // namespace terrace
