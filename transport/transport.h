// Moves bytes between registered memory of two peers, and small messages. Does not know chunks.
// Implementations: tcp, shm, rdma, and transport_set.h for several of them. All pass
// tests/contract/transport_contract_test.cc.
//
// There is one instance per loop. All methods and callbacks run on the loop's thread and never
// block. A call that returns an error was refused, and its Op is untouched. After OK the Op
// completes exactly once, later. Memory given to an operation is borrowed until its Op completes.
#pragma once
#include <sys/uio.h>

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "base/loop/op.h"
#include "base/region.h"
#include "base/status.h"

namespace terrace {

enum class TransportKind : uint8_t { tcp = 1, shm = 2, rdma = 3 };
inline constexpr size_t kTransportKinds = 4;  // value 0 is unused
const char* name_of(TransportKind kind);

enum class PeerId : uint64_t {};  // never reused within a process, by any transport
PeerId make_peer_id(TransportKind kind);
TransportKind kind_of(PeerId peer);

/// A received message, or one to send. `body` is valid during the callback only.
struct Message {
  uint16_t kind = 0;
  uint64_t tag = 0;
  std::span<const std::byte> body;
  /// Of a message to send: the peer waits for it, or this side waits for the reply. For a short
  /// time after it, data moves in smaller steps.
  bool urgent = false;
};

/// A write of the peer into regions of this side, before or after its bytes have arrived. Valid
/// during the callback only.
struct IncomingWrite {
  uint64_t tag = 0;
  uint32_t immediate = 0;
  std::span<const RemoteSpan> targets;  // checked already: all are inside regions
  std::span<const std::byte> body;      // from the layer above the peer's transport
  uint64_t bytes = 0;
  /// In on_write(): the CRC32C of each run that accept_write() requested. Empty if the bytes did
  /// not pass through this CPU (a NIC). To verify them, the handler has to read them again.
  std::span<const uint32_t> run_crcs;
  /// In accept_write(): the memory of `targets`. The handler may replace it with as many bytes of
  /// other memory, which it keeps until on_write() or a quiesce. Null if a NIC stores the bytes.
  std::vector<iovec>* destinations = nullptr;
};

/// The callbacks of a transport. The handler outlives the transport.
class TransportHandler {
 public:
  /// Node: a client finished its handshake. `secret` identifies its session.
  virtual void on_peer(PeerId peer, std::span<const std::byte, 16> secret) = 0;
  virtual void on_message(PeerId peer, const Message& message) = 0;
  /// Called before the first payload byte of a write is stored. False: the payload is read and
  /// dropped, and on_write() is not called. An upper layer can thus guarantee that no further write
  /// reaches its memory. `crc_runs` is empty. The handler may fill it with the lengths, in payload
  /// order, of runs whose CRC32C on_write() needs. A transport whose payload passes through this
  /// CPU computes them on the way.
  virtual bool accept_write(PeerId peer, const IncomingWrite& write,
                            std::vector<uint32_t>* crc_runs) = 0;
  /// All bytes of a write have arrived. The transport does not access them any more.
  virtual void on_write(PeerId peer, const IncomingWrite& write) = 0;
  /// Whether `peer` may read these spans of this side's regions for `tag` now. A non-OK result
  /// refuses the read with its code.
  virtual Status accept_read(PeerId peer, uint64_t tag, std::span<const RemoteSpan> spans) = 0;
  /// The last callback about this peer. All its operations have completed with kUnavailable before.
  virtual void on_peer_closed(PeerId peer, const Status& why) = 0;
  /// An accepted write or read will not end, because none of the peer's remaining paths may access
  /// its memory. Only for the memory of a device. The handler must not call the transport.
  virtual void on_out_of_reach(PeerId /*peer*/, uint64_t /*tag*/) {}

 protected:
  ~TransportHandler() = default;
};

class Transport {
 public:
  virtual ~Transport() = default;

  /// Allows peers to access `memory` through the returned region. `memory` must outlive the region,
  /// which can be used at once. A transport for a NIC prepares the memory in the background, and
  /// the operations of peers on the region wait for that. kResourceExhausted: too many regions.
  virtual StatusOr<RegionId> register_region(std::span<std::byte> memory) = 0;
  /// Completes `op` when the region is prepared, or with the reason why it cannot be. In that case
  /// it refuses all operations of peers, and the caller must unregister it. kNotFound: no such
  /// region. kUnavailable: closed meanwhile.
  virtual void when_prepared(RegionId region, Op* op) = 0;
  /// Ends the peers' access. kFailedPrecondition while an operation of either side uses the region,
  /// or while it is being prepared; kNotFound.
  virtual Status unregister_region(RegionId region) = 0;
  /// Whether unregister_region() would return kFailedPrecondition now.
  virtual bool region_in_use(RegionId region) const = 0;
  /// Announces memory that many operations of this side will use (a slab, staging buffers), until
  /// forget_memory() with the same span. Peers cannot access it. It is a hint: a transport for a
  /// NIC prepares the memory once, and copies through bounce buffers until then. Each call needs
  /// its own forget_memory().
  virtual void expect_memory(std::span<std::byte> memory) = 0;
  /// Ends expect_memory(). No operation may use the memory any more. The caller may unmap it
  /// afterwards.
  virtual void forget_memory(std::span<std::byte> memory) = 0;

  /// Sends one message; messages to one peer arrive in order. `body` is copied. kUnavailable: the
  /// peer is closed. kInvalidArgument: over kBodyBytesMax. kResourceExhausted: the peer's send
  /// queue is full, because it does not read.
  virtual Status send_message(PeerId to, const Message& message) = 0;
  /// Writes `from`, in order, into `targets` at the peer, in order (equal totals, at most
  /// kFramePayloadBytesMax or TcpOptions::payload_bytes_max). After that the peer receives tag,
  /// immediate and body. `op` completes when `from` is free again. Writes may arrive in any order
  /// relative to each other and to messages.
  struct Write {
    uint64_t tag = 0;
    uint32_t immediate = 0;
    std::span<const std::byte> body;      // copied
    std::span<const RemoteSpan> targets;  // copied
    std::span<const iovec> from;          // the array is copied, the memory borrowed
  };
  virtual Status write(PeerId to, const Write& write, Op* op) = 0;
  /// Reads `sources` of the peer, in order, into `into`, in order (equal totals, at most
  /// kFramePayloadBytesMax). `op` completes when the bytes have arrived. Errors are those that the
  /// peer returned.
  struct Read {
    uint64_t tag = 0;
    std::span<const RemoteSpan> sources;  // copied
    std::span<const iovec> into;          // the array is copied, the memory borrowed
  };
  virtual Status read(PeerId from, const Read& read, Op* op) = 0;
  /// Requests to end an operation of write() or read() early. It still completes once, with OK if
  /// it was too late to stop, else with kCancelled. In both cases its memory is free then.
  virtual void cancel(Op* op) = 0;
  /// Completes `op` when no byte of this side's memory can be written for `tag` of `peer` any more.
  /// accept_write() must refuse the tag from now on.
  virtual void quiesce(PeerId peer, uint64_t tag, Op* op) = 0;
  /// Bytes accepted by write() and not yet taken by the kernel, for back-pressure.
  virtual uint64_t queued_bytes(PeerId peer) const = 0;
  /// Closes the peer in a later turn: all its operations complete with kUnavailable, then
  /// on_peer_closed() is called.
  virtual void close_peer(PeerId peer, Status why) = 0;
  /// Stops listening and closes every peer. `op` completes when nothing is in flight. May be called
  /// once only.
  virtual void close(Op* op) = 0;
};
}  // namespace terrace
