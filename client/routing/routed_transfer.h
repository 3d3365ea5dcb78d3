// What fetches, views and puts over several nodes have in common: parts on single nodes, whose
// failed items may go on at another node, and a watch for nodes that fall silent. Loop thread.
#pragma once
#include <functional>
#include <memory>
#include <span>
#include <vector>

#include "client/routing/join.h"
#include "client/routing/routed_op.h"

namespace terrace {

struct TransferWork {
  std::vector<ChunkKey> keys;
  uint32_t block_tokens = 0;  // 0: the objects belong to no prompt
  PromptPlace place{};
  /// Makes the operation for some of the items. `looked_up`: a lookup has counted them already. It
  /// holds the engine's memory until it is destroyed.
  std::function<std::unique_ptr<ClientOp>(std::span<const uint32_t> items, bool looked_up)> make;
};

class RoutedTransfer : public RoutedOp {
 public:
  explicit RoutedTransfer(TransferWork work) : work_(std::move(work)), join_(work_.keys.size()) {}
  void cancel(const Status& why) override;

 protected:
  /// An item goes to at most so many nodes.
  static constexpr uint32_t kAttemptsMax = 3;
  struct Part {
    uint32_t slot = kNoSlot;  // kNoSlot: its items wait for a search
    OpId op{};                // while it runs on its node
    uint32_t attempt = 1;
    Nanos begun{0};
    bool stalled = false;
  };
  /// Starts a part for each node. Leaves out the items whose slot is kNoSlot.
  void start_parts(std::span<const uint32_t> items, std::span<const uint32_t> slots,
                   uint32_t attempt);
  /// Adds a part that runs on no node. It holds back the ready layers until settle().
  uint32_t add_waiting_part(std::vector<uint32_t> items);
  /// Takes the result of a part for those of its items that have not gone on elsewhere.
  void settle(uint32_t part, Completion result);
  /// Whether the operation may start parts for the failed items of this one.
  bool may_go_on(uint32_t part) const;
  std::vector<ChunkKey> keys_of(std::span<const uint32_t> items) const;
  std::vector<uint32_t> all_items() const;

  virtual void part_started(uint32_t /*part*/) {}
  /// Must call settle(), now or later.
  virtual void part_ended(uint32_t part, Completion result) = 0;
  /// The part's node has sent nothing for a while. Called once for a part.
  virtual void part_stalled(uint32_t /*part*/) {}
  /// The items have failed for good.
  virtual void items_lost(std::span<const uint32_t> /*items*/) {}
  virtual void conclude(Completion* /*whole*/) {}

  TransferWork work_;
  Join join_;
  std::vector<Part> parts_;
  std::vector<uint32_t> failed_slots_;
  bool looked_up_ = false;

 private:
  void publish_layers();
  void watch();

  Timer watch_{[this] { watch(); }};
  bool cancelled_ = false;
};

enum class ReadKind : uint8_t { fetch, views, prefetch };
/// `streams`: the engine may read layers before the completion, so no other node
/// may write them again.
std::shared_ptr<RoutedOp> make_routed_read(TransferWork work, ReadKind kind, bool streams);
/// `parents`: one for each key.
std::shared_ptr<RoutedOp> make_routed_put(TransferWork work,
                                          std::vector<std::optional<ChunkKey>> parents);
/// Erases on all nodes, because any of them may have a copy.
std::shared_ptr<RoutedOp> make_routed_erase(std::vector<ChunkKey> keys);

using MakeRoutedOp = std::function<std::shared_ptr<RoutedOp>(std::vector<ChunkKey> objects)>;
/// Runs an operation for the objects of any number of chunks. The completion has one code for each
/// chunk. A missing cold part is no error, because a whole chunk has none.
std::shared_ptr<RoutedOp> make_routed_chunks(std::span<const ChunkKey> chunks, bool with_cold,
                                             MakeRoutedOp make);
}  // namespace terrace
