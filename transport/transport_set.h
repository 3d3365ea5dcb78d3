// Several transports behind one interface. Calls for a peer go to the transport of that peer, calls
// for memory go to all of them. A region has the same id in all.
#pragma once
#include <array>
#include <functional>

#include "base/loop/loop.h"
#include "transport/transport.h"

namespace terrace {

class TransportSet final : public Transport {
 public:
  explicit TransportSet(Loop* loop) : loop_(loop) {}
  /// `transport` outlives the set; one of each kind, before the first region.
  void add(TransportKind kind, Transport* transport);

  StatusOr<RegionId> register_region(std::span<std::byte> memory) override;
  /// As register_region(), where `add` makes the one call that registers the region in a transport.
  StatusOr<RegionId> register_with(const std::function<StatusOr<RegionId>(Transport*)>& add);
  void when_prepared(RegionId region, Op* op) override;
  Status unregister_region(RegionId region) override;
  bool region_in_use(RegionId region) const override;
  void expect_memory(std::span<std::byte> memory) override;
  void forget_memory(std::span<std::byte> memory) override;
  Status send_message(PeerId to, const Message& message) override;
  Status write(PeerId to, const Write& write, Op* op) override;
  Status read(PeerId from, const Read& read, Op* op) override;
  void cancel(Op* op) override;
  void quiesce(PeerId peer, uint64_t tag, Op* op) override;
  uint64_t queued_bytes(PeerId peer) const override;
  void close_peer(PeerId peer, Status why) override;
  void close(Op* op) override;

 private:
  struct Joined;
  void for_each(Op* op, const std::function<void(Transport*, Op*)>& start);
  /// The transport of `peer`, or null.
  Transport* of(PeerId peer) const;
  Loop* const loop_;
  std::array<Transport*, kTransportKinds> by_kind_{};
  std::vector<Transport*> all_;
};
}  // namespace terrace
