// Opens the objects of one request, a limited number at once. It waits for objects from the shared
// tier at most half of the request's deadline, so that a slow shared tier does not delay the other
// objects beyond it. Loop thread only.
#pragma once
#include <deque>
#include <functional>
#include <optional>
#include <vector>

#include "server/node/requests/session.h"

namespace terrace {

class ObjectOpener {
 public:
  /// `reader` and `code` stay valid until all items are done. If `code` is kOk, the reader is open.
  struct Item {
    ChunkKey key;
    ChunkReader* reader = nullptr;
    StatusCode* code = nullptr;
  };
  /// headers: opening counts no use, and the readers get ChunkReader::want_header_only().
  enum class Purpose : uint8_t { bytes, headers };
  /// `owner` as in ChunkStore::open_reader.
  ObjectOpener(NodeContext* context, uint64_t owner, Purpose purpose = Purpose::bytes);
  /// All items are done, or start() was never called.
  ~ObjectOpener();
  /// Calls `each` for every item that has its code, if it is not null, and `over` once, when all
  /// items have theirs. Both may happen inside this call or inside cancel(). `deadline_ms` is that
  /// of the request; 0: it has none. Call start() once.
  void start(NamespaceId ns, std::vector<Item> items, uint32_t deadline_ms,
             std::function<void()> over, std::function<void(uint32_t item)> each = nullptr);
  /// Opens no more objects. Items that have not started, or still wait, get the code `why`.
  void cancel(StatusCode why);
  /// Counts a use of all objects, unless the opener has done so. It does before it opens an object
  /// outside DRAM, because promotion depends on the uses, and if there are few objects. Otherwise
  /// the caller chooses a moment when this delays no bytes.
  void touch();
  /// The tier of an object that was late, or that is being opened now. Nullopt: there is none.
  std::optional<DelayCause> delay() const;

 private:
  static constexpr uint32_t kLocalRunningMax = 32;
  static constexpr uint32_t kSharedPerTurn = 1024;  // all wait in the tier's queue at once
  static constexpr uint32_t kResidentPerTurn = 64;  // opened at once, each in 1 to 2 µs
  static constexpr size_t kPrefetched = 32;
  struct OpenOp final : Op {
    OpenOp(ObjectOpener* o, size_t i) : owner(o), index(i) {}
    void done(Status result) override {
      running = false;
      if (is_local) --owner->local_running_;
      owner->opened(index, result.code());
    }
    ObjectOpener* const owner;
    const size_t index;
    bool running = false;
    bool is_local = false;
  };
  std::vector<ChunkKey> keys(size_t first, size_t count_max) const;
  DelayCause tier_of(size_t index) const;
  void open_more();
  void opened(size_t index, StatusCode code);
  void cancel_running(StatusCode why);
  void set_code(size_t index, StatusCode code);
  void finish_when_done();

  NodeContext* const context_;
  const uint64_t owner_;
  const Purpose purpose_;
  NamespaceId ns_{};
  std::vector<Item> items_;
  std::deque<OpenOp> open_ops_;  // of items that were not resident; they do not move
  std::function<void()> over_;
  std::function<void(uint32_t item)> each_;
  size_t next_ = 0;
  uint32_t running_ = 0;
  uint32_t local_running_ = 0;  // of those, from this node's own tiers
  bool touched_ = false;
  bool first_turn_ = true;
  bool past_half_deadline_ = false;
  StatusCode cancelled_ = StatusCode::kOk;
  std::optional<DelayCause> late_tier_;
  Timer half_deadline_;
  Timer next_turn_;
};
}  // namespace terrace
