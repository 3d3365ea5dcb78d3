// Streams sections from the tiers to a client's memory, in the order that it asks for. Loop thread
// only.
//
// It reads from the ChunkStore and writes to the transport. A window of bytes limits how far the
// reads are ahead of the writes. It consists of slots, each of at most one frame. Frames leave in
// that order unless the link would be idle, and slots may share a frame. The window grows as
// reads from a device and writes complete, so that at first the device reads only the first layer.
#pragma once
#include <array>
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "proto/fragment_map.h"
#include "server/node/requests/delivery_iterator.h"
#include "server/node/requests/session.h"

namespace terrace {

class LayerSender {
 public:
  /// One object of the fetch. `reader` is open if and only if `code` is kOk.
  struct Item {
    ChunkKey key;
    FragmentMap map;
    ChunkReader reader;
    StatusCode code = StatusCode::kOk;
    std::optional<Tier> tier;  // that the object's first byte came from; nullopt: it was not sent
    uint32_t slots = 0;        // pieces of it that are read or sent now
    bool whole = false;        // all of it was sent
    /// The last unit of which only a part was sent, and whether it differs from its stored CRC.
    std::optional<uint64_t> checked_unit;
    bool damaged = false;
  };
  /// `items` outlive this object. Their readers may be opened later. The first error of an item
  /// replaces its code kOk. `frame_bytes`: as in FetchRequest.
  LayerSender(NodeContext* context, const Session& session, OpPriority priority, uint64_t tag,
              std::span<Item> items, DeliveryOrder order, uint32_t frame_bytes);
  ~LayerSender();
  /// Calls `whole` for every item that was sent completely; it may close the item's reader.
  /// Completes `op` once, when no read or write is in flight any more. Before that, it calls
  /// `queued` once if the transport has got all frames and still works on some.
  void start(std::function<void(uint32_t item)> whole, std::function<void()> queued, Op* op);
  /// The item's reader is open, or its code says why not. Once for each item, in any order. The
  /// first items leave while later ones are being opened.
  void opened(uint32_t item);
  /// Sends now what is open, and not on the next turn.
  void resume() { pump(); }
  /// Starts no more reads or writes, and cancels queued writes.
  void cancel();
  /// What it waits for at this moment. Nullopt: for objects to be opened.
  std::optional<DelayCause> waits_for() const;
  uint64_t frames() const { return frames_; }
  const std::array<uint64_t, kTierCount>& tier_bytes() const { return tier_bytes_; }

 private:
  /// One piece: it is read, and then sent in order.
  struct Slot final : Op {
    enum class State : uint8_t { free, reading, ready, writing };
    explicit Slot(LayerSender* o) : owner(o) {}
    void done(Status result) override { owner->slot_done(this, std::move(result)); }
    LayerSender* const owner;
    State state = State::free;
    Piece piece;
    ReadBuffer buffer;
    /// While writing, in the first slot of a frame: all slots of that frame.
    std::vector<Slot*> frame;
  };
  static constexpr size_t kSlotsMax = 256;  // limits the reads in flight if sections are small
  void pump();
  bool window_open();
  bool next_piece(Piece* piece);
  bool read_next(Slot* slot);
  void slot_done(Slot* slot, Status result);
  void send_ready();
  uint64_t shared_frame_bytes(const Piece& first, const Piece& last) const;
  std::span<Slot* const> next_frame();
  bool has_queue_room(uint64_t bytes) const;
  Status send(std::span<Slot* const> frame);
  void grow_window(uint64_t bytes);
  void free_slot(Slot* slot);
  void item_sent(uint32_t item);
  void fail_item(uint32_t item, StatusCode code);
  void finish_when_idle();

  NodeContext* const context_;
  const PeerId peer_;
  const uint64_t tag_;
  const std::span<Item> items_;
  const uint64_t frame_bytes_max_;
  std::unique_ptr<DeliveryIterator> pieces_;
  std::vector<std::unique_ptr<Slot>> slots_;
  std::vector<Slot*> free_;
  uint64_t window_ = 0;         // bytes; grows up to fetch_window_bytes
  uint64_t window_used_ = 0;    // may exceed window_ by a part of the last slot
  std::deque<Slot*> in_order_;  // reading or ready, in the order of delivery
  PacedFlow flow_;
  Timer retry_;
  std::function<void(uint32_t item)> whole_;
  std::function<void()> queued_;
  Op* op_ = nullptr;
  bool exhausted_ = false;
  bool cancelled_ = false;
  uint32_t busy_ = 0;  // reads and writes in flight
  uint64_t frames_ = 0;
  std::array<uint64_t, kTierCount> tier_bytes_{};
  // Scratch of send(), so that a frame needs few allocations.
  std::vector<RemoteSpan> targets_;
  std::vector<iovec> from_;
  std::vector<Slot*> frame_;
};
}  // namespace terrace
