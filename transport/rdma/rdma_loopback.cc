#include "transport/rdma/rdma_loopback.h"

#include <algorithm>
#include <functional>
#include <optional>

#include "base/limits.h"

namespace terrace {
namespace {

constexpr uint64_t kLoopbackPieceBytes = 256 * kKiB;  // many pieces, so that each port gets some
constexpr Nanos kLoopbackTime = seconds(10);

/// Two transports on one loop. The owner has the memory, and the other one acts as a node does.
class Loopback final : TransportHandler {
 public:
  /// Ends the transfers that are left, so the counted operations have completed afterwards.
  ~Loopback() {
    for (RdmaTransport* const transport : {owner_.get(), node_.get()}) {
      if (transport != nullptr) transport->close(begin());
    }
    while (pending_ > 0) loop_->turn(milliseconds(10));
  }

  Status connect(const RdmaOptions& options) {
    TERRACE_ASSIGN_OR_RETURN(loop_, Loop::create({}, &clock_));
    TERRACE_ASSIGN_OR_RETURN(owner_, RdmaTransport::create(loop_.get(), this, options));
    TERRACE_ASSIGN_OR_RETURN(node_, RdmaTransport::create(loop_.get(), this, options));
    TERRACE_ASSIGN_OR_RETURN(const RdmaTransport::Offer offer, owner_->open({}));
    TERRACE_ASSIGN_OR_RETURN(const RdmaTransport::Offer answer, node_->accept({}, offer.endpoint));
    peer_ = answer.peer;
    TERRACE_RETURN_IF_ERROR(start([&](Op* op) {
      return owner_->establish(offer.peer, answer.endpoint, clock_.now() + kLoopbackTime, op);
    }));
    return wait();
  }

  Status lend(const RdmaTransport::DeviceMemory& memory) {
    TERRACE_ASSIGN_OR_RETURN(region_, owner_->register_device_memory(memory));
    owner_->when_prepared(region_, begin());
    return wait();
  }

  Status transfer(std::span<const std::byte> host, bool reads) {
    for (uint64_t at = 0; at < host.size(); at += kLoopbackPieceBytes) {
      const RemoteSpan there{region_, at, std::min(kLoopbackPieceBytes, host.size() - at)};
      const iovec here{const_cast<std::byte*>(&host[at]), there.length};
      TERRACE_RETURN_IF_ERROR(start([&](Op* op) {
        return reads ? node_->read(peer_, {1, {&there, 1}, {&here, 1}}, op)
                     : node_->write(peer_, {1, 0, {}, {&there, 1}, {&here, 1}}, op);
      }));
      if (!reads) ++pending_writes_;
    }
    return wait();
  }

 private:
  struct Counted final : Op {
    explicit Counted(Loopback* of) : loopback(of) {}
    void done(Status result) override {
      --loopback->pending_;
      loopback->failure_.update(result);
    }
    Loopback* const loopback;
  };
  Op* begin() {
    ++pending_;
    return ops_.emplace_back(std::make_unique<Counted>(this)).get();
  }
  Status start(const std::function<Status(Op*)>& call) {
    Status started = call(begin());
    if (!started.ok()) --pending_;
    return started;
  }
  Status wait() {
    const Nanos end = clock_.now() + kLoopbackTime;
    while (failure_.ok() && (pending_ > 0 || pending_writes_ > 0)) {
      if (clock_.now() > end)
        return error(StatusCode::kDeadlineExceeded, "an RDMA transfer within this host hangs");
      loop_->turn(milliseconds(10));
    }
    return failure_;
  }

  void on_peer(PeerId, std::span<const std::byte, 16>) override {}
  void on_message(PeerId, const Message&) override {}
  bool accept_write(PeerId, const IncomingWrite&, std::vector<uint32_t>*) override { return true; }
  void on_write(PeerId, const IncomingWrite&) override { --pending_writes_; }
  Status accept_read(PeerId, uint64_t, std::span<const RemoteSpan>) override { return ok_status(); }
  void on_peer_closed(PeerId, const Status& why) override { failure_.update(why); }

  const SystemClock clock_{};
  std::unique_ptr<Loop> loop_;
  std::unique_ptr<RdmaTransport> owner_, node_;
  std::vector<std::unique_ptr<Counted>> ops_;
  size_t pending_ = 0, pending_writes_ = 0;
  Status failure_;
  PeerId peer_{};  // the owner, as the node knows it
  RegionId region_{};
};
}  // namespace

Status rdma_loopback(const RdmaOptions& options, const RdmaTransport::DeviceMemory& memory,
                     std::span<std::byte> read, std::span<const std::byte> written) {
  Loopback loopback;
  TERRACE_RETURN_IF_ERROR(loopback.connect(options));
  TERRACE_RETURN_IF_ERROR(loopback.lend(memory));
  TERRACE_RETURN_IF_ERROR(loopback.transfer(read, true));
  return loopback.transfer(written, false);
}
}  // namespace terrace
