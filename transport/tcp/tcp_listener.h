// Accepts TCP connections, reads the hello of each and nothing else, and groups them by secret. A
// complete group becomes a peer. With kHelloOnDemand, connection 0 alone becomes a peer, and the
// others join it. Thread-confined to the loop.
#pragma once
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <unordered_map>
#include <vector>

#include "transport/tcp/tcp_connection.h"

namespace terrace {

class TcpListener final : public TcpConnection::Owner {
 public:
  /// Of connections without a session. Further ones wait in the kernel's backlog.
  static constexpr size_t kUnauthenticatedMax = 1024;
  using Connections = std::vector<std::unique_ptr<TcpConnection>>;

  class Host {
   public:
    /// Called first for each hello that would open a session.
    virtual bool secret_known(const SessionSecret& secret) = 0;
    /// Non-OK: a peer with this secret exists, or another session would exceed a limit.
    virtual Status may_open(const SessionSecret& secret) = 0;
    /// The connections that open the session of `hello` have arrived, in the order of their
    /// numbers.
    virtual void open(const Hello& hello, Connections connections) = 0;
    /// Whether a data connection may join an open session. kUnauthenticated: none has the secret.
    virtual Status may_join(const Hello& hello) = 0;
    /// Follows may_join() in the same turn.
    virtual void join(const Hello& hello, std::unique_ptr<TcpConnection> connection) = 0;
    /// Call reap() later.
    virtual void schedule_reap() = 0;

   protected:
    ~Host() = default;
  };

  TcpListener(TcpShared* shared, Host* host) : shared_(shared), host_(host) {}
  ~TcpListener();

  /// Starts to accept on a bound socket and returns its port. kUnavailable: another socket listens
  /// there.
  StatusOr<uint16_t> listen(Fd bound);
  void close();
  /// After close(): all connections are closed.
  bool drained() const { return !accept_.in_flight() && unauthenticated_.empty(); }
  /// Frees closed connections.
  void reap();
  /// Called every `interval`.
  void tick(Nanos interval);

 private:
  struct UnauthenticatedConnection {
    std::unique_ptr<TcpConnection> connection;
    uint32_t ticks = 0;
    bool closing = false;
    bool grouped = false;
    Hello hello{};
  };
  struct Group {
    std::vector<TcpConnection*> members;  // by connection number; null: not connected yet
    size_t present = 0;
  };

  Status frame_begins(TcpConnection* connection, const FrameHeader& header,
                      std::span<const std::byte> body, std::vector<iovec>* destinations) override;
  Status frame_ends(TcpConnection* connection, const FrameHeader& header,
                    std::span<const std::byte> body) override;
  void frames_ended(std::span<EndedFrame>) override {}
  void payload_released(TcpConnection*) override {}
  void connected(TcpConnection*) override {}
  void bytes_arrived(TcpConnection*) override {}
  void failed(TcpConnection* connection, CloseReason reason, Status why) override;
  void closed(TcpConnection* connection) override;

  void on_accepted(int32_t result);
  void accept_next();
  Status check_hello(const Hello& hello, bool on_demand);
  Status add_to_group(UnauthenticatedConnection* client);
  std::unique_ptr<TcpConnection> take(const TcpConnection* connection);
  UnauthenticatedConnection* find(const TcpConnection* connection);
  void reject(UnauthenticatedConnection* client, CloseReason reason);
  void break_group(const SessionSecret& secret, CloseReason reason);
  Connections take_group(const SessionSecret& secret);

  TcpShared* const shared_;
  Host* const host_;
  Fd fd_;
  bool closing_ = false;
  bool accept_paused_ = false;  // out of descriptors or memory; the next tick tries again
  std::unordered_map<const TcpConnection*, UnauthenticatedConnection> unauthenticated_;
  std::vector<const TcpConnection*> to_reap_;  // closed ones; may repeat
  std::map<SessionSecret, Group> groups_;
  MethodOp<TcpListener, &TcpListener::on_accepted> accept_{this};
};
}  // namespace terrace
