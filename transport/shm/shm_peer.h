// One session over shared memory: a socket for frames, a bounce area for each direction, and the
// memory files that the node shares. Thread-confined to the loop.
//
// The sending side copies the bytes into its area, or names their position in a file that it
// shares. The receiving side copies them from there. So neither side ever writes into the other's
// memory. A copy has at most the payload of one frame. It is never interrupted: a cancel, a
// quiesce and the end of the session wait for the copies that I/O threads have begun.
#pragma once
#include <array>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <vector>

#include "transport/frames/region_table.h"
#include "transport/shm/shm_connection.h"
#include "transport/shm/shm_copier.h"
#include "transport/shm/shm_memory.h"
#include "transport/shm/shm_options.h"
#include "transport/transport.h"

namespace terrace {

/// Decides which memory of this side peers may map. Called on the loop's thread.
class ShmExporter {
 public:
  struct File {
    Fd descriptor;  // read-only
    ShmFileRange range;
  };
  /// The position of `memory` in a file that `peer` may map. nullopt: such files do not contain all
  /// of it, so its bytes are copied.
  virtual std::optional<ShmPiece> locate(PeerId peer, std::span<const std::byte> memory) = 0;
  /// Opens a file that locate() returned. A number always names the same memory.
  virtual StatusOr<File> open(uint64_t file) = 0;

 protected:
  ~ShmExporter() = default;
};

/// State that all parts of one transport share. Outlives them.
struct ShmShared {
  Loop* loop = nullptr;
  TransportHandler* handler = nullptr;
  ShmOptions options;
  ShmExporter* exporter = nullptr;  // null: no file is shared
  ShmMetrics metrics;
  RegionTable regions;
  SecondCopyThread second_thread;
  Nanos urgent_until{0};
  uint32_t turn_bytes() const {
    return loop->now() < urgent_until ? options.turn_bytes_urgent : options.turn_bytes_max;
  }
};

class ShmPeer final : public ShmConnection::Owner {
 public:
  static constexpr uint32_t kReadsOutstandingMax = 256;
  static constexpr uint32_t kAnnouncedMax = 256;  // announced and not confirmed by the peer
  static constexpr size_t kFilesMax = 65536;      // memory files shared with one peer

  class Host {
   public:
    /// The peer has work to do: call work() later.
    virtual void schedule_work(ShmPeer* peer) = 0;
    /// drained() may be true now: then call finish() later and delete the peer.
    virtual void schedule_finish() = 0;

   protected:
    ~Host() = default;
  };

  ShmPeer(PeerId id, ShmShared* shared, Host* host);
  ~ShmPeer();

  /// Client: connects to the node.
  Status connect(const SocketAddress& address, uid_t node_user,
                 const std::array<std::byte, 16>& secret, Nanos deadline, Op* op);
  /// Node: takes over an authenticated connection and makes the areas. kResourceExhausted: out of
  /// memory; the caller then closes the peer.
  Status open(std::unique_ptr<ShmConnection> connection);

  PeerId id() const { return id_; }
  // As in Transport, for this peer.
  Status send_message(const Message& message);
  Status write(const Transport::Write& write, Op* op);
  Status read(const Transport::Read& read, Op* op);
  bool cancel(Op* op);
  void quiesce(uint64_t tag, Op* op);
  uint64_t queued_bytes() const { return queued_bytes_ + announced_bytes_; }
  bool borrows(std::span<const std::byte> memory) const;

  /// See ShmTransport::lend().
  std::optional<std::vector<ShmPiece>> lend(std::span<const iovec> memory);
  void retract(uint64_t file);
  /// See ShmTransport::mapping().
  std::shared_ptr<const ShmMapping> mapping(uint64_t file) const;

  /// Copies about `bytes_max` bytes and returns how many. Schedules itself again if more bytes are
  /// left.
  size_t work(size_t bytes_max);
  bool work_scheduled = false;  // set by the Host

  void close(CloseReason reason, Status why);
  bool drained() const {
    return state_ == State::closing && copier_.running() == 0 &&
           (!connection_ || connection_->idle());
  }
  void finish();
  /// Closes a peer that makes no progress.
  void tick();

 private:
  enum class State : uint8_t { connecting, open, closing, finished };
  /// A write of this side, or the answer to a read of the peer, that is not announced yet.
  struct QueuedTransfer {
    uint64_t tag = 0;
    uint32_t immediate = 0;
    uint64_t answers = 0;  // not 0: the ref of the peer's read
    /// Of a write: the targets. Of an answer: the pinned regions of this side.
    std::vector<RemoteSpan> spans{};
    std::vector<std::byte> body{};
    std::vector<iovec> from{};
    uint64_t bytes = 0;
    Op* op = nullptr;
  };
  /// A transfer that was announced and that the peer has not confirmed.
  struct AnnouncedTransfer {
    /// Of a write from a shared file; other writes complete when their bytes are in the area.
    Op* op = nullptr;
    uint64_t slots = 0;
    uint64_t bytes = 0;
    bool counted = false;  // its bytes are part of announced_bytes_
    Nanos since{0};
    Nanos release_by{0};  // not 0: cancelled
  };
  struct PendingRead {
    Op* op = nullptr;  // null: cancelled
    std::vector<iovec> into{};
    uint64_t bytes = 0;
  };
  /// A write of the peer, or its answer to a read of this side, that is not copied yet.
  struct IncomingTransfer {
    uint64_t tag = 0;
    uint32_t immediate = 0;
    ShmTransfer transfer{};
    std::vector<std::byte> body{};
    IncomingWrite as_write(std::span<const uint32_t> run_crcs) const {
      return {tag, immediate, transfer.spans, body, transfer.bytes, run_crcs};
    }
  };

  // ShmConnection::Owner
  Status frame_arrived(ShmConnection* connection, const FrameHeader& header,
                       std::span<const std::byte> body) override;
  void connected(ShmConnection* connection) override;
  void failed(ShmConnection* connection, CloseReason reason, Status why) override;
  void closed(ShmConnection* connection) override;

  // shm_peer_receive.cc: handles the frames of the peer and copies its bytes
  Status areas_arrived();
  Status message_arrived(const FrameHeader& header, std::span<const std::byte> body);
  Status transfer_arrived(const FrameHeader& header, std::span<const std::byte> body);
  Status read_requested(const FrameHeader& header, const ShmTransfer& transfer);
  Status read_refused(const FrameHeader& header);
  Status transfer_done(const FrameHeader& header);
  Status cancel_requested(uint64_t ref);
  Status file_arrived(const FrameHeader& header, std::span<const std::byte> body);
  Status copy_write(IncomingTransfer incoming);
  void write_copied(const IncomingTransfer& incoming, const ShmCopy& copy);
  Status copy_read_data(const IncomingTransfer& incoming);
  /// Sets the source of `copy`. kOutOfRange: a piece of an unknown file, or outside of its file.
  Status find_pieces(std::span<const ShmPiece> pieces, ShmCopy* copy) const;
  void send_done(uint64_t ref, StatusCode code);
  void flush();

  /// Announces the first queued transfer and returns how many bytes it copied for that. nullopt:
  /// nothing is queued, or the first transfer has to wait.
  std::optional<size_t> announce_next();
  void announce(QueuedTransfer* next, std::vector<ShmPiece> pieces, uint64_t slots);
  void finish_queued(QueuedTransfer* queued, Status result);
  Status map_file(Fd file, const ShmFileRange& range, bool writable, ShmMapping* into);
  Status still_open() const;
  void schedule_work() { host_->schedule_work(this); }
  void count_area(uint64_t bytes) {
    area_bytes_ += bytes;
    shared_->metrics.area_bytes.add(bytes);
  }
  void end_connect(Status result);
  void expire();
  void copy_ended();
  /// What the operations of a closed peer complete with.
  Status gone() const;

  const PeerId id_;
  ShmShared* const shared_;
  Host* const host_;
  State state_ = State::connecting;
  bool was_open_ = false;
  bool of_client_ = false;  // this side is the node
  std::unique_ptr<ShmConnection> connection_;
  uid_t node_user_ = 0;
  std::array<std::byte, 16> secret_{};
  Op* connect_op_ = nullptr;
  uint64_t next_ref_ = 1;
  ShmArea area_;  // of this side; the peer copies from it
  uint64_t area_bytes_ = 0;
  ShmMapping peer_area_;  // of the peer; this side copies from it
  std::deque<QueuedTransfer> queued_;
  uint64_t queued_bytes_ = 0;
  uint32_t served_reads_ = 0;  // answers in queued_
  std::map<uint64_t, AnnouncedTransfer> announced_;
  uint64_t announced_bytes_ = 0;
  std::map<uint64_t, PendingRead> reads_;
  std::deque<IncomingTransfer> incoming_;
  size_t incoming_body_bytes_ = 0;
  size_t unsent_confirmations_ = 0;
  std::set<uint64_t> files_lent_;
  std::map<uint64_t, std::shared_ptr<const ShmMapping>> files_;  // shared by the peer
  ShmCopier copier_{shared_->loop, shared_->options.io_threads, [this] { copy_ended(); }};
  Status why_;
  Timer deadline_{[this] { expire(); }};
};
}  // namespace terrace
