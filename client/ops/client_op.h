// One operation on one node, from submission to its one completion. It is the whole of an engine's
// operation, or the part for the keys that go to this node. The engine's thread creates it; after
// that only the loop thread uses it.
#pragma once
#include <functional>
#include <memory>
#include <span>
#include <vector>

#include "base/loop/io_threads.h"
#include "base/loop/loop.h"
#include "client/memory/checksum_job.h"
#include "client/terrace.h"
#include "proto/message_kind.h"
#include "transport/transport.h"

namespace terrace {

class Operations;

class ClientOp {
 public:
  struct Head {
    OpId id{};
    uint64_t user_tag = 0;
    Nanos submitted{0};
    Nanos deadline{0};  // on the loop's clock
    NamespaceId ns{};
    Priority priority = Priority::load;
    uint32_t node = 0;        // its slot (client/session/node_set.h)
    uint64_t node_bytes = 0;  // that the node had delivered when the request was sent
  };
  ClientOp();
  ClientOp(const ClientOp&) = delete;
  ClientOp& operator=(const ClientOp&) = delete;
  virtual ~ClientOp();

  Head head;
  // Of a part of an operation over several nodes; otherwise empty.
  std::function<void(Completion)> on_done;
  std::function<void(uint32_t)> on_layers;

  // Called by Operations.

  /// Stores the table that now owns the operation, and starts the deadline timer.
  void adopt(Operations* operations);
  /// Sends the request. The session is up, and `ns` is the node's id of the namespace.
  void start(uint32_t ns);
  bool started() const { return started_; }
  /// Ends the operation early because it was cancelled, it expired, or the node is lost. It
  /// completes once no transport can access the engine's memory any more.
  void end(const Status& why, bool peer_is_gone = false);

  /// `sub` is the number that the operation gave to open_tag().
  virtual void on_message(uint32_t sub, const Message& message) = 0;
  virtual bool accept_write(const IncomingWrite&, std::vector<uint32_t>*) { return false; }
  virtual void on_write(const IncomingWrite&) {}
  virtual Status accept_read(uint32_t sub, std::span<const RemoteSpan> spans);
  /// Does a bounded piece of computing. Returns true if there is more.
  virtual bool slice() { return false; }
  virtual void source_ready(uint32_t, uint32_t, uint32_t) {}
  /// It loads bytes into the engine's memory.
  virtual bool fetches() const { return false; }
  /// It makes a node bring objects to its DRAM.
  virtual bool prefetches() const { return false; }
  /// Then it ends with kFailedPrecondition unless NodeSession::reaches_device(). Before start().
  virtual bool uses_device_memory() const { return false; }
  /// A credit is free, after take_put_credit() returned false.
  virtual void on_credit() {}

 protected:
  virtual Status on_start(uint32_t ns) = 0;
  /// Fills in the result. `why` is OK unless the operation ended early.
  virtual void fill(const Status& why, Completion* completion) = 0;
  /// Releases the engine's memory. Called before the completion is published.
  virtual void release_memory() {}
  /// A quiesce() or a job on an I/O thread has finished, and the operation goes on.
  virtual void on_quiesced() {}

  Operations* operations() { return operations_; }
  bool ending() const { return ending_; }
  bool quiescing() const { return quiescing_ > 0; }
  /// Returns a new tag for messages about part `sub`. `touches_memory`: an early end must quiesce
  /// it.
  uint64_t open_tag(uint32_t sub, bool touches_memory);
  /// The client expects no more messages with this tag.
  void close_tag(uint64_t tag);
  /// Ends the node's access to memory under this tag, then calls on_quiesced().
  void quiesce(uint64_t tag);
  /// Computes the checksums and passes them to `take`, which must not call finish(). A job runs
  /// on its device, or on one of `threads` if it is large and one has room, or else inside this
  /// call. The first two count as a quiesce(), because they read the engine's memory. An early end
  /// drops their result.
  void compute(ChecksumJob job, IoThreads* threads,
               std::function<void(std::span<const uint32_t>)> take);
  /// Completes the operation now. No transport may access its memory any more.
  void finish(const Status& why);
  /// Ends the operation in the next turn of the loop. For use inside the transport's callbacks.
  void end_later(Status why);
  /// Milliseconds left, at least 1.
  uint32_t deadline_ms() const;

 private:
  struct Quiesced final : Op {
    explicit Quiesced(ClientOp* o) : owner(o) {}
    void done(Status) override { owner->quiesce_done(); }
    ClientOp* const owner;
  };
  struct Tag {
    uint64_t tag = 0;
    bool touches_memory = false;
  };
  void quiesce_done();

  Operations* operations_ = nullptr;
  Timer deadline_timer_;
  std::vector<Tag> tags_;
  std::vector<std::unique_ptr<Quiesced>> quiesces_;
  uint32_t quiescing_ = 0;
  Nanos begun_{0};
  bool started_ = false;
  bool ending_ = false;
  bool finished_ = false;
  Status why_;
};
}  // namespace terrace
