// One fetch: opens the objects, streams their layers, and reports a result per key.
#pragma once
#include <memory>
#include <vector>

#include "proto/data.pb.h"
#include "server/node/requests/layer_sender.h"
#include "server/node/requests/object_opener.h"
#include "server/node/requests/session.h"

namespace terrace {

class FetchOp final : public Operation {
 public:
  /// kInvalidArgument (counts, key lengths, fragments, priority), kPermissionDenied (namespace not
  /// opened by this session).
  static StatusOr<std::unique_ptr<FetchOp>> create(NodeContext* context, Session* session,
                                                   uint64_t tag,
                                                   const proto::FetchRequest& request);
  void start() override;
  void cancel(StatusCode why) override;

 private:
  struct Sent final : Op {
    explicit Sent(FetchOp* o) : owner(o) {}
    void done(Status) override { owner->sent(); }
    FetchOp* const owner;
  };
  FetchOp(NodeContext* context, Session* session, OpPriority priority, uint64_t tag, size_t items);
  void opened(uint32_t item);
  void item_sent(uint32_t item);
  void all_opened();
  void queued();
  void sent();
  void answer();
  void conclude();
  bool counts(const LayerSender::Item& item) const;
  /// Counts what the client asked for and did not get.
  void account();

  NamespaceId ns_{};
  bool lease_lost_ = false;
  bool uncounted_ = false;
  bool announced_ = false;  // a PromptUsed has counted the keys as requested
  DeliveryOrder order_ = DeliveryOrder::by_layer;
  uint32_t frame_bytes_ = 0;
  uint32_t deadline_ms_ = 0;
  std::vector<LayerSender::Item> items_;
  ObjectOpener opener_;
  std::unique_ptr<LayerSender> send_;
  Sent sent_;
  uint64_t served_ = 0;  // objects
  bool all_opened_ = false;
  bool all_sent_ = false;
  bool answered_ = false;
  StatusCode cancelled_ = StatusCode::kOk;
};

/// The operation that brings objects to DRAM for a later fetch (prefetch_op.cc). kInvalidArgument
/// (keys), kPermissionDenied (namespace).
StatusOr<std::unique_ptr<Operation>> create_prefetch_op(NodeContext* context, Session* session,
                                                        uint64_t tag,
                                                        const proto::PrefetchRequest& request);
}  // namespace terrace
