#include "transport/tcp/tcp_listener.h"

#include <cerrno>
#include <utility>

#include "base/check.h"

namespace terrace {
namespace {

// For all clients of a node that has restarted. The kernel lowers it to net.core.somaxconn.
constexpr int kTcpBacklog = 16384;
}  // namespace

TcpListener::~TcpListener() {
  TERRACE_CHECK(drained());
}

StatusOr<uint16_t> TcpListener::listen(Fd bound) {
  if (::listen(bound.get(), kTcpBacklog) != 0) {
    return error(StatusCode::kUnavailable, errno_status(errno, "listen").message());
  }
  TERRACE_ASSIGN_OR_RETURN(const uint16_t port, port_of(bound.get()));
  fd_ = std::move(bound);
  accept_next();
  return port;
}

void TcpListener::accept_next() {
  if (closing_ || accept_paused_ || accept_.in_flight()) return;
  if (unauthenticated_.size() >= kUnauthenticatedMax) return;
  shared_->loop->accept(fd_.get(), &accept_);
}

void TcpListener::on_accepted(int32_t result) {
  if (closing_) {
    if (result >= 0) Fd(result).reset();
    host_->schedule_reap();
    return;
  }
  if (result >= 0) {
    shared_->metrics.accepted.add();
    auto made = std::make_unique<TcpConnection>(shared_, Fd(result), 0u, this);
    Status encrypted;
    if (shared_->options.tls) encrypted = made->use_tls(shared_->options.tls(), "");
    if (encrypted.ok()) {
      TcpConnection* const connection = made.get();
      unauthenticated_[connection].connection = std::move(made);
      connection->receive(ReceiveMode::hello);
    }
  }
  // Out of descriptors or memory: accepting again at once would spin.
  accept_paused_ =
      result == -EMFILE || result == -ENFILE || result == -ENOBUFS || result == -ENOMEM;
  accept_next();
}

TcpListener::UnauthenticatedConnection* TcpListener::find(const TcpConnection* connection) {
  const auto it = unauthenticated_.find(connection);
  TERRACE_CHECK(it != unauthenticated_.end());
  return &it->second;
}

Status TcpListener::frame_begins(TcpConnection* connection, const FrameHeader& header,
                                 std::span<const std::byte> body, std::vector<iovec>*) {
  UnauthenticatedConnection* client = find(connection);
  TERRACE_ASSIGN_OR_RETURN(client->hello, decode_hello(body));
  const bool on_demand = (header.immediate & kHelloOnDemand) != 0;
  const Status allowed = check_hello(client->hello, on_demand);
  if (allowed.code() == StatusCode::kUnauthenticated) reject(client, CloseReason::unknown_secret);
  TERRACE_RETURN_IF_ERROR(allowed);
  connection->set_index(client->hello.connection);
  connection->set_receive_mode(ReceiveMode::nothing);
  return on_demand ? ok_status() : add_to_group(client);
}

Status TcpListener::check_hello(const Hello& hello, bool on_demand) {
  if (hello.connections < 2) {
    return error(StatusCode::kInvalidArgument, "a session over TCP has at least 2 connections");
  }
  if (on_demand && hello.connection > 0) return host_->may_join(hello);
  if (!host_->secret_known(hello.secret)) return StatusCode::kUnauthenticated;
  return host_->may_open(hello.secret);
}

Status TcpListener::add_to_group(UnauthenticatedConnection* client) {
  const Hello& hello = client->hello;
  Group& group = groups_[hello.secret];
  if (group.members.empty()) group.members.resize(hello.connections);
  if (group.members.size() != hello.connections || group.members[hello.connection] != nullptr) {
    return error(StatusCode::kInvalidArgument, "a second connection with this number");
  }
  group.members[hello.connection] = client->connection.get();
  ++group.present;
  client->grouped = true;
  return ok_status();
}

/// Connections are passed on here and not in frame_begins(), because the receiver still used the
/// hello there.
Status TcpListener::frame_ends(TcpConnection* connection, const FrameHeader&,
                               std::span<const std::byte>) {
  const UnauthenticatedConnection* client = find(connection);
  const Hello hello = client->hello;
  if (client->grouped) {
    const Group& group = groups_.at(hello.secret);
    if (group.present == group.members.size()) host_->open(hello, take_group(hello.secret));
  } else if (hello.connection == 0) {
    Connections alone;
    alone.push_back(take(connection));
    host_->open(hello, std::move(alone));
  } else {
    host_->join(hello, take(connection));
  }
  return ok_status();
}

std::unique_ptr<TcpConnection> TcpListener::take(const TcpConnection* connection) {
  std::unique_ptr<TcpConnection> taken = std::move(find(connection)->connection);
  unauthenticated_.erase(connection);
  accept_next();
  return taken;
}

TcpListener::Connections TcpListener::take_group(const SessionSecret& secret) {
  Connections out;
  for (const TcpConnection* member : groups_.at(secret).members) out.push_back(take(member));
  groups_.erase(secret);
  return out;
}

void TcpListener::failed(TcpConnection* connection, CloseReason reason, Status) {
  UnauthenticatedConnection* client = find(connection);
  if (client->closing) return;
  if (client->grouped) return break_group(client->hello.secret, CloseReason::handshake);
  reject(client, reason);
}

void TcpListener::reject(UnauthenticatedConnection* client, CloseReason reason) {
  if (std::exchange(client->closing, true)) return;
  shared_->metrics.closes[static_cast<size_t>(reason)].add();
  client->connection->begin_close();
  if (client->connection->idle()) closed(client->connection.get());
}

void TcpListener::break_group(const SessionSecret& secret, CloseReason reason) {
  const auto it = groups_.find(secret);
  if (it == groups_.end()) return;
  const Group group = std::move(it->second);
  groups_.erase(it);
  for (const TcpConnection* member : group.members) {
    if (member != nullptr) reject(find(member), reason);
  }
}

void TcpListener::closed(TcpConnection* connection) {
  to_reap_.push_back(connection);
  host_->schedule_reap();
}

void TcpListener::reap() {
  if (to_reap_.empty()) return;
  for (const TcpConnection* connection : std::exchange(to_reap_, {})) {
    unauthenticated_.erase(connection);
  }
  accept_next();
}

void TcpListener::tick(Nanos interval) {
  if (closing_) return;
  if (std::exchange(accept_paused_, false)) accept_next();
  std::vector<SessionSecret> late;
  for (auto& [connection, client] : unauthenticated_) {
    if (++client.ticks * interval <= shared_->options.handshake_timeout) continue;
    if (client.grouped) {
      late.push_back(client.hello.secret);
    } else {
      reject(&client, CloseReason::handshake);
    }
  }
  for (const SessionSecret& secret : late) break_group(secret, CloseReason::handshake);
}

void TcpListener::close() {
  if (std::exchange(closing_, true)) return;
  shared_->loop->cancel(&accept_);
  groups_.clear();
  for (auto& [connection, client] : unauthenticated_) reject(&client, CloseReason::closed_here);
}
}  // namespace terrace
