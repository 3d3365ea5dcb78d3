// The part of TcpPeer that opens its connections: all at once, or the data connections on demand.
// A frame for a data connection that is not open yet waits in that connection's own queue. So
// cancel(), quiesce() and close() treat it as any other unsent frame.
#include <string>
#include <utility>

#include "base/check.h"
#include "transport/frames/peer_status.h"
#include "transport/tcp/tcp_peer.h"

namespace terrace {

Status TcpPeer::connect(const Target& target, Nanos deadline, Op* op) {
  target_ = std::make_unique<const Target>(target);
  Status dialed = dial(target.data == DataConnections::on_demand ? 1 : connections_);
  if (!dialed.ok()) {
    state_ = State::finished;
    return dialed;
  }
  connect_op_ = op;
  shared_->loop->arm(&deadline_, deadline);
  return ok_status();
}

/// Starts nothing unless it can start all.
Status TcpPeer::dial(uint32_t count) {
  Connections made;
  for (auto index = static_cast<uint32_t>(channels_.size()); index < count; ++index) {
    TERRACE_ASSIGN_OR_RETURN(Fd socket, make_tcp_socket(target_->address));
    made.push_back(std::make_unique<TcpConnection>(shared_, std::move(socket), index, this));
    if (target_->tls.credentials == nullptr) continue;
    TERRACE_RETURN_IF_ERROR(made.back()->use_tls(target_->tls.credentials, target_->tls.name));
  }
  const uint32_t flags = target_->data == DataConnections::on_demand ? kHelloOnDemand : 0;
  const FrameHeader header{.type = FrameType::hello, .body_bytes = kHelloBytes, .immediate = flags};
  for (std::unique_ptr<TcpConnection>& connection : made) {
    const Hello hello{
        .secret = secret_, .connection = connection->index(), .connections = connections_};
    if (hello.connection > 0) connection->use_io_thread();
    connection->push(make_frame(header, {}, encode(hello)));
    connection->connect(target_->address);
    channels_.emplace_back().connection = std::move(connection);
  }
  return ok_status();
}

void TcpPeer::connected(TcpConnection* connection) {
  connection->pump();
  connection->receive(ReceiveMode::hello_ok);
}

/// Delivers no frame before connect() has completed, which waits for all its hellos.
Status TcpPeer::hello_answered(TcpConnection* connection) {
  const bool joins = state_ == State::open;
  connection->set_receive_mode(joins ? ReceiveMode::data : ReceiveMode::paused);
  if (++greeted_ < channels_.size()) return ok_status();
  const uint32_t paused = joins ? 0 : greeted_;  // end_connect() may add channels
  state_ = State::open;
  was_open_ = true;
  end_connect(ok_status());
  for (uint32_t index = 0; index < paused && state_ == State::open; ++index) {
    TcpConnection* each = channels_[index].connection.get();
    const ReceiveMode mode = index == 0 ? ReceiveMode::messages : ReceiveMode::data;
    // This connection is inside its own receive and continues by itself.
    if (each == connection) {
      each->set_receive_mode(mode);
    } else {
      each->receive(mode);
    }
  }
  return still_open();
}

void TcpPeer::end_connect(Status result) {
  shared_->loop->disarm(&deadline_);
  if (Op* op = std::exchange(connect_op_, nullptr)) op->done(std::move(result));
}

Status TcpPeer::open_data_connections(Op* op) {
  if (state_ != State::open) return not_connected();
  TERRACE_CHECK(target_ != nullptr && connect_op_ == nullptr);
  TERRACE_RETURN_IF_ERROR(expect_data_connections());
  if (awaits_data_connections()) {
    connect_op_ = op;
  } else {
    shared_->loop->defer(op, ok_status());
  }
  return ok_status();
}

Status TcpPeer::expect_data_connections() {
  if (channels_.size() == connections_) return ok_status();
  host_->schedule_ticks(this);
  if (target_ == nullptr) {
    for (uint32_t index = 1; index < connections_; ++index) {
      channels_.emplace_back().connection =
          std::make_unique<TcpConnection>(shared_, Fd(), index, this);
    }
    return ok_status();
  }
  const Status dialed = dial(connections_);
  if (dialed.ok()) return ok_status();
  close(CloseReason::handshake, data_connections_failed(dialed.message()));
  return why_;
}

Status TcpPeer::data_connections_failed(const std::string& why) const {
  return error(StatusCode::kUnavailable, "only " + std::to_string(greeted_ - 1) + " of " +
                                             std::to_string(connections_ - 1) +
                                             " data connections opened: " + why);
}

/// Counts ticks, so that a pause of this process does not count against the peer.
void TcpPeer::tick_data_connections(Nanos interval) {
  const Nanos timeout = shared_->options.handshake_timeout;
  if (++awaiting_ticks_ * interval <= timeout) return;
  close(CloseReason::handshake,
        data_connections_failed("tcp_handshake_timeout_ms of " +
                                std::to_string(timeout / milliseconds(1)) +
                                " has passed; check the firewall's limits for the data port, and "
                                "the node's limit of open files"));
}

void TcpPeer::open(Connections connections) {
  state_ = State::open;
  was_open_ = true;
  for (std::unique_ptr<TcpConnection>& connection : connections) {
    greet(connection.get());
    channels_.emplace_back().connection = std::move(connection);
  }
}

Status TcpPeer::may_join(const Hello& hello) const {
  if (state_ != State::open) return not_connected();
  if (hello.connections != connections_) {
    return protocol_error("a hello with another number of connections than its session has");
  }
  if (hello.connection < channels_.size() && channels_[hello.connection].connection->has_socket()) {
    return protocol_error("a second connection with this number");
  }
  return ok_status();
}

void TcpPeer::join(std::unique_ptr<TcpConnection> connection) {
  const Status expected = expect_data_connections();
  TERRACE_CHECK(expected.ok());  // only a client's can fail
  Channel& channel = channels_[connection->index()];
  greet(connection.get());
  connection->take_frames(channel.connection.get());
  channel.connection = std::move(connection);
}

/// Takes over an accepted connection, and answers its hello.
void TcpPeer::greet(TcpConnection* connection) {
  const bool carries_data = connection->index() > 0;
  connection->set_owner(this);
  connection->set_receive_mode(carries_data ? ReceiveMode::data : ReceiveMode::messages);
  if (carries_data) connection->use_io_thread();
  connection->push(make_frame({.type = FrameType::hello_ok}, {}, {}));
  ++greeted_;
  schedule_pump();
}
}  // namespace terrace
