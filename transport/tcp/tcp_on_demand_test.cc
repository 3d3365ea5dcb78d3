// Goal: a peer works with its message connection alone. Writes and reads wait for the data
// connections, and each fault in that time ends them. Only the session's client may join. Idle
// peers go on working. Method: two transports on one loop, with and without TLS and I/O threads.
// The client opens its data connections late or never. Raw sockets send wrong hellos.
#include <gtest/gtest.h>
#include <netinet/in.h>
#include <sys/resource.h>
#include <sys/socket.h>

#include <algorithm>
#include <functional>

#include "base/limits.h"
#include "tests/certificates.h"
#include "transport/frames/socket_address.h"
#include "transport/tcp/tcp_listener.h"
#include "transport/tcp/tcp_transport.h"

namespace terrace::on_demand_test {

constexpr uint32_t kConnections = 3;
constexpr uint64_t kTag = 7;
constexpr size_t kPartBytes = 128 * kKiB;
constexpr size_t kParts = 4;
constexpr SessionSecret kSecret{std::byte{1}};
constexpr Nanos kLong = seconds(600);
constexpr Nanos kShort = milliseconds(200);

struct EndedOp final : Op {
  void done(Status status) override {
    ++runs;
    result = std::move(status);
  }
  int runs = 0;
  Status result;
};

struct End final : TransportHandler {
  void on_peer(PeerId id, std::span<const std::byte, 16>) override { peer = id; }
  void on_message(PeerId, const Message& message) override {
    messages.emplace_back(message.body.begin(), message.body.end());
  }
  bool accept_write(PeerId, const IncomingWrite&, std::vector<uint32_t>*) override { return takes; }
  void on_write(PeerId, const IncomingWrite&) override { ++writes; }
  Status accept_read(PeerId, uint64_t, std::span<const RemoteSpan>) override {
    return takes ? StatusCode::kOk : StatusCode::kCancelled;
  }
  void on_peer_closed(PeerId, const Status& why) override { closed.push_back(why); }

  uint64_t connections() const { return transport->metrics().connections.get(); }
  uint64_t closes(CloseReason reason) const {
    return transport->metrics().closes.at(static_cast<size_t>(reason)).get();
  }
  bool part_is(size_t part, int value) const {
    return std::ranges::all_of(std::span(memory).subspan(part * kPartBytes, kPartBytes),
                               [value](std::byte each) { return each == std::byte(value); });
  }

  std::vector<std::byte> memory = std::vector<std::byte>(kParts * kPartBytes);
  std::unique_ptr<TcpTransport> transport;
  RegionId region{};
  PeerId peer{};
  bool takes = true;
  int writes = 0;
  std::vector<std::vector<std::byte>> messages;
  std::vector<Status> closed;
};

struct Variant {
  const char* name;
  bool tls;
  size_t io_threads;
};

class TcpOnDemandTest : public ::testing::TestWithParam<Variant> {
 protected:
  static TlsCredentials::Shared credentials(TlsCredentials::Side side) {
    static const TestCertificates made;
    static const auto of_node = TlsCredentials::load(made.make("node"), TlsCredentials::Side::node);
    static const auto of_client =
        TlsCredentials::load({"", "", made.file("ca")}, TlsCredentials::Side::client);
    return side == TlsCredentials::Side::node ? *of_node : *of_client;
  }
  void start(TcpOptions options = {.handshake_timeout = kLong}) {
    loop = *Loop::create({}, &clock);
    threads = *IoThreads::start(GetParam().io_threads, {}, &clock);
    options.io_threads = threads.get();
    client.transport = std::make_unique<TcpTransport>(loop.get(), &client, options);
    if (GetParam().tls) {
      options.tls = [] { return credentials(TlsCredentials::Side::node); };
      tls = {credentials(TlsCredentials::Side::client), "localhost"};
    }
    node.transport = std::make_unique<TcpTransport>(loop.get(), &node, options);
    const auto any = [](std::span<const std::byte, 16>) { return true; };
    address = "127.0.0.1:" + std::to_string(*node.transport->listen("127.0.0.1:0", any));
    std::ranges::fill(node.memory, std::byte{1});
    std::ranges::fill(client.memory, std::byte{2});
    for (End* end : {&node, &client}) end->region = *end->transport->register_region(end->memory);
    client.peer = connect(address, kSecret);
  }
  PeerId connect(
      const std::string& to, const SessionSecret& secret,
      const std::function<void()>& meanwhile = [] {}) {
    EndedOp op;
    const StatusOr<PeerId> peer = client.transport->connect(
        to, secret, kConnections, loop->now() + kLong, &op, tls, DataConnections::on_demand);
    EXPECT_TRUE(turn_until([&] { return meanwhile(), op.runs == 1; }));
    EXPECT_TRUE(op.result.ok()) << op.result.to_string();
    return *peer;
  }
  void close(End* end) {
    if (end->transport == nullptr) return;
    EndedOp op;
    end->transport->close(&op);
    ASSERT_TRUE(turn_until([&] { return op.runs == 1; }));
    EXPECT_EQ(end->connections(), 0u);
    EXPECT_EQ(end->transport->metrics().queued_bytes.get(), 0u);
    end->transport.reset();
  }
  void TearDown() override {
    close(&node);
    close(&client);
  }
  bool turn_until(const std::function<bool()>& there, Nanos limit = seconds(30)) {
    const Nanos end = clock.now() + limit;
    while (!there()) {
      if (clock.now() > end) return false;
      loop->turn(milliseconds(1));
    }
    return true;
  }
  void turn_for(Nanos time) {
    turn_until([] { return false; }, time);
  }

  /// The node writes this part of its memory to the client's, or reads it from there.
  void transfer(size_t part, bool reads) {
    const RemoteSpan there{client.region, part * kPartBytes, kPartBytes};
    const iovec here{&node.memory[part * kPartBytes], kPartBytes};
    Op* const op = &ops.at(part);
    const Status begun =
        reads ? node.transport->read(node.peer, {kTag, {&there, 1}, {&here, 1}}, op)
              : node.transport->write(node.peer, {kTag, 0, {}, {&there, 1}, {&here, 1}}, op);
    ASSERT_TRUE(begun.ok()) << begun.to_string();
  }
  /// Writes the parts 0 and 1, and reads 2 and 3.
  void begin_transfers() {
    for (size_t part = 0; part < kParts; ++part) transfer(part, part >= 2);
  }
  int ended() const {
    int runs = 0;
    for (const EndedOp& op : ops) runs += op.runs;
    return runs;
  }
  void open_data() {
    ASSERT_TRUE(client.transport->open_data_connections(client.peer, &opened).ok());
  }
  void expect_transfers_to_succeed() {
    ASSERT_TRUE(turn_until([&] { return ended() == 4 && client.writes == 2 && opened.runs == 1; }));
    EXPECT_TRUE(opened.result.ok()) << opened.result.to_string();
    for (const EndedOp& op : ops) EXPECT_TRUE(op.result.ok()) << op.result.to_string();
    EXPECT_TRUE(client.part_is(0, 1) && client.part_is(1, 1));
    EXPECT_TRUE(node.part_is(2, 2) && node.part_is(3, 2));
    EXPECT_TRUE(node.closed.empty() && client.closed.empty());
  }
  void expect_transfers_to_fail() {
    ASSERT_TRUE(turn_until([&] { return node.closed.size() == 1; }));
    for (const EndedOp& op : ops) {
      EXPECT_EQ(op.runs, 1);
      EXPECT_EQ(op.result.code(), StatusCode::kUnavailable);
    }
  }
  void expect_message(End* from, End* to, size_t bytes) {
    const std::vector<std::byte> body(bytes, static_cast<std::byte>(to->messages.size()));
    const size_t before = to->messages.size();
    ASSERT_TRUE(from->transport->send_message(from->peer, {.body = body}).ok());
    ASSERT_TRUE(turn_until([&] { return to->messages.size() > before; }));
    EXPECT_EQ(to->messages.back(), body);
  }

  Fd raw_socket() const {
    const StatusOr<SocketAddress> to = parse_address(address);
    Fd fd(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    EXPECT_EQ(::connect(fd.get(), to->get(), to->length), 0);
    return fd;
  }
  static void put(const Fd& fd, std::span<const std::byte> bytes) {
    (void)::send(fd.get(), bytes.data(), bytes.size(), MSG_NOSIGNAL);
  }
  static void flush(const Fd& fd, TlsStream* stream) {
    const std::span<const std::byte> bytes = stream->next_to_send();
    put(fd, bytes);
    stream->sent(bytes.size());
  }
  std::unique_ptr<TlsStream> shake_hands(const Fd& fd) {
    std::unique_ptr<TlsStream> stream = *TlsStream::open(fd.get(), tls.credentials, tls.name);
    EXPECT_TRUE(turn_until([&] {
      stream->allow(kMiB);
      EXPECT_TRUE(stream->shake_hands().ok());
      flush(fd, stream.get());
      return stream->established();
    }));
    return stream;
  }
  /// Sends the hello on a new connection, which stays open. False: the node closed it instead of
  /// answering.
  bool is_answered(const Hello& hello, uint32_t flags = kHelloOnDemand) {
    const Fd& fd = raw.emplace_back(raw_socket());
    auto header = encode({.type = FrameType::hello, .body_bytes = kHelloBytes, .immediate = flags});
    auto body = encode(hello);
    if (GetParam().tls) {
      const std::unique_ptr<TlsStream> stream = shake_hands(fd);
      const std::array<iovec, 2> frame{{{&header, header.size()}, {&body, body.size()}}};
      EXPECT_TRUE(stream->write(frame).ok());
      flush(fd, stream.get());
    } else {
      put(fd, header);
      put(fd, body);
    }
    ssize_t got = 0;
    EXPECT_TRUE(turn_until([&] {
      got = ::recv(fd.get(), header.data(), header.size(), MSG_DONTWAIT);
      return got >= 0 || errno != EAGAIN;
    }));
    return got > 0;
  }

  SystemClock clock;
  std::unique_ptr<Loop> loop;
  std::unique_ptr<IoThreads> threads;
  End node;
  End client;
  TlsPeer tls;
  std::string address;
  std::array<EndedOp, kParts> ops;
  EndedOp opened;
  std::vector<Fd> raw;
};

TEST_P(TcpOnDemandTest, messages_need_one_connection_and_transfers_wait_for_the_others) {
  start();
  begin_transfers();
  expect_message(&client, &node, 100);
  expect_message(&node, &client, 100);
  EXPECT_EQ(node.transport->metrics().accepted.get(), 1u);
  EXPECT_EQ(node.connections(), 1u);
  EXPECT_EQ(ended(), 0);
  EXPECT_GE(node.transport->queued_bytes(node.peer), 2 * kPartBytes);
  EXPECT_TRUE(node.transport->region_in_use(node.region));
  open_data();
  expect_transfers_to_succeed();
  EXPECT_EQ(node.connections(), kConnections);
  EXPECT_EQ(client.connections(), kConnections);
}

TEST_P(TcpOnDemandTest, connections_may_join_before_the_first_transfer) {
  start();
  open_data();
  ASSERT_TRUE(turn_until([&] { return opened.runs == 1; }));
  begin_transfers();
  expect_transfers_to_succeed();
}

TEST_P(TcpOnDemandTest, a_write_of_the_client_opens_the_connections) {
  start();
  const RemoteSpan there{node.region, 0, kPartBytes};
  const iovec here{client.memory.data(), kPartBytes};
  const Transport::Write write{kTag, 0, {}, {&there, 1}, {&here, 1}};
  ASSERT_TRUE(client.transport->write(client.peer, write, &opened).ok());
  ASSERT_TRUE(turn_until([&] { return node.writes == 1 && opened.runs == 1; }));
  EXPECT_TRUE(node.part_is(0, 2));
}

TEST_P(TcpOnDemandTest, cancelled_transfers_end_at_once_and_move_no_byte_later) {
  start();
  begin_transfers();
  node.transport->cancel(&ops[1]);
  node.transport->cancel(&ops[2]);
  EXPECT_EQ(ended(), 0) << "not inside the call";
  ASSERT_TRUE(turn_until([&] { return ended() == 2; }));
  EXPECT_EQ(ops[1].result.code(), StatusCode::kCancelled);
  EXPECT_EQ(ops[2].result.code(), StatusCode::kCancelled);
  open_data();
  ASSERT_TRUE(turn_until([&] {
    const TcpMetrics& metrics = node.transport->metrics();
    return ended() == 4 && client.writes == 1 && metrics.bytes_in.get() > 2 * kPartBytes;
  }));
  EXPECT_TRUE(client.part_is(0, 1) && node.part_is(3, 2));
  EXPECT_TRUE(client.part_is(1, 2) && node.part_is(2, 1));
}

TEST_P(TcpOnDemandTest, a_quiesce_does_not_wait_for_the_connections_and_holds_afterwards) {
  start();
  begin_transfers();
  open_data();
  client.takes = false;
  std::array<EndedOp, 2> quiet;
  client.transport->quiesce(client.peer, kTag, &quiet.front());
  node.transport->quiesce(node.peer, kTag, &quiet.back());
  loop->turn(Nanos(0));
  EXPECT_EQ(quiet[0].runs + quiet[1].runs, 2);
  const Counter& dropped = client.transport->metrics().writes_dropped;
  ASSERT_TRUE(turn_until([&] { return ended() == 4 && dropped.get() == 2; }));
  EXPECT_EQ(ops[2].result.code(), StatusCode::kCancelled);
  EXPECT_TRUE(client.part_is(0, 2) && client.part_is(1, 2) && node.part_is(2, 1));
}

TEST_P(TcpOnDemandTest, closing_the_peer_ends_the_waiting_transfers_and_refuses_its_connections) {
  start();
  begin_transfers();
  open_data();
  node.transport->close_peer(node.peer, StatusCode::kAborted);
  expect_transfers_to_fail();
  ASSERT_TRUE(turn_until([&] { return client.closed.size() == 1; }));
  EXPECT_EQ(opened.runs, 1);
  EXPECT_EQ(opened.result.code(), StatusCode::kUnavailable);
  EXPECT_FALSE(is_answered({kSecret, 1, kConnections}));
}

TEST_P(TcpOnDemandTest, a_client_that_ends_while_it_connects_ends_the_transfers) {
  start();
  begin_transfers();
  open_data();
  close(&client);
  EXPECT_EQ(opened.runs, 1);
  EXPECT_FALSE(opened.result.ok());
  expect_transfers_to_fail();
}

TEST_P(TcpOnDemandTest, closing_the_transport_ends_the_waiting_transfers) {
  start();
  begin_transfers();
  close(&node);
  expect_transfers_to_fail();
}

TEST_P(TcpOnDemandTest, the_node_waits_only_until_its_timeout_and_only_after_a_transfer) {
  start({.handshake_timeout = 5 * kShort});
  turn_for(8 * kShort);
  EXPECT_TRUE(node.closed.empty());
  begin_transfers();
  expect_transfers_to_fail();
  EXPECT_NE(ops[0].result.message().find("0 of 2 data connections"), std::string::npos);
  EXPECT_NE(ops[0].result.message().find("tcp_handshake_timeout_ms"), std::string::npos);
  EXPECT_EQ(node.closes(CloseReason::handshake), 1u);
}

TEST_P(TcpOnDemandTest, a_connection_that_never_joins_closes_the_peer) {
  start({.handshake_timeout = 5 * kShort});
  EXPECT_TRUE(is_answered({kSecret, 2, kConnections}));
  ASSERT_TRUE(turn_until([&] { return node.closed.size() == 1; }));
  EXPECT_NE(node.closed[0].message().find("1 of 2 data connections"), std::string::npos);
}

TEST_P(TcpOnDemandTest, wrong_and_replayed_hellos_close_only_their_own_connection) {
  start();
  begin_transfers();
  EXPECT_FALSE(is_answered({SessionSecret{std::byte{2}}, 1, kConnections}));
  EXPECT_EQ(node.closes(CloseReason::unknown_secret), 1u);
  EXPECT_FALSE(is_answered({kSecret, 0, kConnections}));
  EXPECT_FALSE(is_answered({kSecret, kConnections, kConnections}));
  EXPECT_FALSE(is_answered({kSecret, kConnections, kConnections + 1}));
  EXPECT_FALSE(is_answered({kSecret, 1, kConnections - 1}));
  EXPECT_FALSE(is_answered({kSecret, 1, kConnections}, 0));
  open_data();
  expect_transfers_to_succeed();
  for (uint32_t i = 0; i < kConnections; ++i) EXPECT_FALSE(is_answered({kSecret, i, kConnections}));
  expect_message(&client, &node, 100);
}

TEST_P(TcpOnDemandTest, a_client_without_descriptors_closes_its_peer_and_says_why) {
  start();
  // The sanitizer opens a pipe when it checks a type for the first time.
  (void)errno_status(EMFILE, "any");
  rlimit before{};
  ASSERT_EQ(::getrlimit(RLIMIT_NOFILE, &before), 0);
  const rlimit none{.rlim_cur = 0, .rlim_max = before.rlim_max};
  ASSERT_EQ(::setrlimit(RLIMIT_NOFILE, &none), 0);
  const Status begun = client.transport->open_data_connections(client.peer, &opened);
  ASSERT_EQ(::setrlimit(RLIMIT_NOFILE, &before), 0);
  EXPECT_EQ(begun.code(), StatusCode::kUnavailable);
  EXPECT_NE(begun.message().find("open files"), std::string::npos) << begun.message();
  ASSERT_TRUE(turn_until([&] { return client.closed.size() == 1 && node.closed.size() == 1; }));
  EXPECT_EQ(opened.runs, 0);
}

TEST_P(TcpOnDemandTest, an_idle_peer_does_no_work_and_then_takes_messages_of_any_size) {
  start({.handshake_timeout = kLong, .receive_stall_timeout = 2 * kShort});
  const Counter& receives = node.transport->metrics().receives;
  for (const size_t bytes : {size_t{10}, size_t{5'000}, size_t{100'000}}) {
    expect_message(&client, &node, bytes);
    expect_message(&node, &client, bytes);
    const uint64_t busy = receives.get();
    ASSERT_TRUE(turn_until([&] { return receives.get() > busy; })) << "into a small buffer";
    turn_for(2 * kShort);
    EXPECT_EQ(receives.get(), busy + 1);
  }
  begin_transfers();
  open_data();
  expect_transfers_to_succeed();
}

INSTANTIATE_TEST_SUITE_P(All, TcpOnDemandTest,
                         ::testing::Values(Variant{"plain", false, 0}, Variant{"tls", true, 0},
                                           Variant{"io_threads", false, 2},
                                           Variant{"tls_io_threads", true, 2}),
                         [](const auto& each) { return each.param.name; });

/// With sockets in place of the node or of clients, which speak no TLS.
class TcpOnDemandPlainTest : public TcpOnDemandTest {
 protected:
  /// Connects the client to a listener that answers one hello and accepts no further connection.
  Fd connect_to_half_node() {
    Fd listener(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0));
    const StatusOr<SocketAddress> any = parse_address("127.0.0.1:0");
    EXPECT_EQ(::bind(listener.get(), any->get(), any->length), 0);
    EXPECT_EQ(::listen(listener.get(), kConnections), 0);
    client.peer = connect("127.0.0.1:" + std::to_string(*port_of(listener.get())), kSecret, [&] {
      const int accepted = ::accept4(listener.get(), nullptr, nullptr, SOCK_CLOEXEC);
      if (accepted >= 0) put(raw.emplace_back(accepted), encode({.type = FrameType::hello_ok}));
    });
    return listener;
  }
  void expect_opening_to_fail(const char* why) {
    open_data();
    ASSERT_TRUE(turn_until([&] { return client.closed.size() == 1; }));
    EXPECT_EQ(opened.runs, 1);
    for (const Status& status : {opened.result, client.closed[0]}) {
      EXPECT_EQ(status.code(), StatusCode::kUnavailable);
      EXPECT_NE(status.message().find("0 of 2 data connections"), std::string::npos);
      EXPECT_NE(status.message().find(why), std::string::npos) << status.message();
    }
  }
};

TEST_P(TcpOnDemandPlainTest, the_client_names_refused_connections) {
  start();
  connect_to_half_node().reset();
  expect_opening_to_fail("refused");
}

TEST_P(TcpOnDemandPlainTest, the_client_waits_only_until_its_timeout) {
  start({.handshake_timeout = 5 * kShort});
  const Fd listener = connect_to_half_node();
  expect_opening_to_fail("tcp_handshake_timeout_ms");
}

TEST_P(TcpOnDemandPlainTest, connections_beyond_the_listeners_limit_wait_and_are_not_refused) {
  rlimit files{};
  ASSERT_EQ(::getrlimit(RLIMIT_NOFILE, &files), 0);
  files.rlim_cur = files.rlim_max;
  ASSERT_EQ(::setrlimit(RLIMIT_NOFILE, &files), 0);
  start();
  const Counter& accepted = node.transport->metrics().accepted;
  while (raw.size() < TcpListener::kUnauthenticatedMax) {
    raw.push_back(raw_socket());
    ASSERT_TRUE(turn_until([&] { return accepted.get() == 1 + raw.size(); }));
  }
  begin_transfers();
  open_data();
  turn_for(kShort);
  EXPECT_EQ(accepted.get(), 1 + raw.size());
  EXPECT_EQ(opened.runs, 0);
  raw.pop_back();
  expect_transfers_to_succeed();
}

INSTANTIATE_TEST_SUITE_P(All, TcpOnDemandPlainTest, ::testing::Values(Variant{"plain", false, 0}),
                         [](const auto& each) { return each.param.name; });
}  // namespace terrace::on_demand_test
