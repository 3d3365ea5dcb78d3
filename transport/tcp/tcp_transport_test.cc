// Goal: invalid input of a TCP peer closes only that peer, for a clear reason. Incomplete
// handshakes and stalled peers time out. Method: raw sockets that send invalid bytes to a listening
// transport, beside a correct peer that must still be served afterwards; short timeouts.
#include "transport/tcp/tcp_transport.h"

#include <gtest/gtest.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>

#include <atomic>
#include <functional>
#include <future>
#include <thread>

#include "base/limits.h"
#include "base/system/handle.h"
#include "base/system/prng.h"
#include "transport/frames/socket_address.h"
#include "transport/frames/wire_format.h"

namespace terrace {
namespace {

using Secret = std::array<std::byte, 16>;

Secret secret(int n) {
  Secret out{};
  out[0] = static_cast<std::byte>(n);
  return out;
}

struct TestOp final : Op {
  void done(Status status) override {
    ++runs;
    result = std::move(status);
  }
  int runs = 0;
  Status result;
};

struct Recorder final : TransportHandler {
  void on_peer(PeerId id, std::span<const std::byte, 16>) override { peers.push_back(id); }
  void on_message(PeerId, const Message&) override { ++messages; }
  bool accept_write(PeerId, const IncomingWrite&, std::vector<uint32_t>*) override { return true; }
  void on_write(PeerId, const IncomingWrite&) override { ++writes; }
  Status accept_read(PeerId, uint64_t, std::span<const RemoteSpan>) override { return {}; }
  void on_peer_closed(PeerId, const Status& why) override { closed.push_back(why); }
  std::vector<PeerId> peers;
  std::vector<Status> closed;
  int messages = 0;
  int writes = 0;
};

class TcpTransportTest : public ::testing::Test {
 protected:
  void SetUp() override {
    loop = *Loop::create({}, &clock);
    start({.handshake_timeout = milliseconds(200),
           .send_stall_timeout = milliseconds(200),
           .receive_stall_timeout = milliseconds(200)});
  }
  void start(const TcpOptions& options) {
    server = std::make_unique<TcpTransport>(loop.get(), &handler, options);
    client = std::make_unique<TcpTransport>(loop.get(), &client_handler, options);
    const StatusOr<uint16_t> bound = server->listen(
        "127.0.0.1:0", [](std::span<const std::byte, 16> s) { return s[0] != std::byte{99}; });
    ASSERT_TRUE(bound.ok());
    port = *bound;
    ASSERT_TRUE(server->register_region(memory).ok());  // region 1
  }
  void TearDown() override {
    TestOp a;
    TestOp b;
    server->close(&a);
    client->close(&b);
    ASSERT_TRUE(turn_until([&] { return a.runs == 1 && b.runs == 1; }));
    EXPECT_EQ(server->metrics().connections.get(), 0u);
    EXPECT_EQ(server->metrics().queued_bytes.get(), 0u);
  }
  bool turn_until(const std::function<bool()>& there, Nanos limit = seconds(10)) {
    for (const Nanos end = clock.now() + limit; clock.now() < end && !there();) {
      loop->turn(milliseconds(1));
    }
    return there();
  }
  std::string address() const { return "127.0.0.1:" + std::to_string(port); }
  Fd raw_socket() {
    const StatusOr<SocketAddress> to = parse_address(address());
    Fd fd(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
    EXPECT_EQ(::connect(fd.get(), to->get(), to->length), 0);
    return fd;
  }
  static void put(const Fd& fd, std::span<const std::byte> bytes) {
    (void)::send(fd.get(), bytes.data(), bytes.size(), MSG_NOSIGNAL);
  }
  static void put(const Fd& fd, const FrameHeader& header) { put(fd, encode(header)); }
  static void put_hello(const Fd& fd, int who, uint32_t connection, uint32_t connections) {
    put(fd, FrameHeader{.type = FrameType::hello, .body_bytes = kHelloBytes});
    put(fd,
        encode(Hello{.secret = secret(who), .connection = connection, .connections = connections}));
  }
  static bool is_closed(const Fd& fd) {
    std::byte drop[256];
    ssize_t n = 0;
    while ((n = ::recv(fd.get(), drop, sizeof(drop), MSG_DONTWAIT)) > 0) {
    }
    return n == 0 || (errno != EAGAIN && errno != EWOULDBLOCK);
  }
  /// A session of raw sockets: [0] for messages, [1] for data.
  std::vector<Fd> raw_session(int who) {
    std::vector<Fd> out;
    const size_t before = handler.peers.size();
    for (uint32_t i = 0; i < 2; ++i) {
      out.push_back(raw_socket());
      put_hello(out[i], who, i, 2);
    }
    EXPECT_TRUE(turn_until([&] { return handler.peers.size() == before + 1; }));
    return out;
  }
  PeerId correct_peer() {
    TestOp connected;
    const StatusOr<PeerId> peer =
        client->connect(address(), secret(1), 3, loop->now() + seconds(5), &connected);
    EXPECT_TRUE(peer.ok());
    EXPECT_TRUE(turn_until([&] { return connected.runs == 1; }));
    EXPECT_TRUE(connected.result.ok()) << connected.result.to_string();
    return *peer;
  }
  void expect_served(PeerId peer) {
    std::vector<std::byte> bytes(kMiB, std::byte{3});
    const RemoteSpan target{RegionId{1}, 0, kMiB};
    const iovec from{bytes.data(), bytes.size()};
    TestOp op;
    const int before = handler.writes;
    ASSERT_TRUE(
        client
            ->write(peer, {.tag = 1, .body = {}, .targets = {&target, 1}, .from = {&from, 1}}, &op)
            .ok());
    EXPECT_TRUE(turn_until([&] { return op.runs == 1 && handler.writes == before + 1; }));
    EXPECT_EQ(memory[kMiB - 1], std::byte{3});
  }

  SystemClock clock;
  std::unique_ptr<Loop> loop;
  Recorder handler;
  Recorder client_handler;
  std::unique_ptr<TcpTransport> server;
  std::unique_ptr<TcpTransport> client;
  uint16_t port = 0;
  std::vector<std::byte> memory = std::vector<std::byte>(kMiB);
};

TEST_F(TcpTransportTest, nothing_is_parsed_before_a_valid_secret) {
  const Fd wrong = raw_socket();
  put_hello(wrong, 99, 0, 2);
  const Fd early = raw_socket();
  put(early, FrameHeader{.type = FrameType::message});
  const Fd noise = raw_socket();
  put(noise, std::vector<std::byte>(4096, std::byte{'G'}));
  EXPECT_TRUE(turn_until([&] { return is_closed(wrong) && is_closed(early) && is_closed(noise); }));
  EXPECT_TRUE(handler.peers.empty());
  EXPECT_EQ(handler.messages, 0);
  const auto& closes = server->metrics().closes;
  EXPECT_EQ(closes[static_cast<size_t>(CloseReason::unknown_secret)].get(), 1u);
  EXPECT_EQ(closes[static_cast<size_t>(CloseReason::bad_frame)].get(), 2u);
}

TEST_F(TcpTransportTest, incomplete_handshakes_time_out) {
  const Fd silent = raw_socket();
  const Fd half = raw_socket();
  put_hello(half, 2, 0, 2);
  const Fd slow = raw_socket();
  put(slow, std::vector<std::byte>(10));
  EXPECT_TRUE(turn_until([&] { return is_closed(silent) && is_closed(half) && is_closed(slow); }));
  EXPECT_TRUE(handler.peers.empty());
  raw_session(2);  // the secret may still be used
}

TEST_F(TcpTransportTest, frames_before_the_session_is_complete_close_it) {
  const Fd first = raw_socket();
  put_hello(first, 2, 0, 2);
  put(first, FrameHeader{.type = FrameType::message});
  const Fd twice = raw_socket();
  EXPECT_TRUE(turn_until([&] { return is_closed(first); }));
  put_hello(twice, 3, 1, 2);
  const Fd again = raw_socket();
  put_hello(again, 3, 1, 2);
  EXPECT_TRUE(turn_until([&] { return is_closed(again); }, milliseconds(150)));
  EXPECT_TRUE(handler.peers.empty());
}

struct InvalidFrame {
  const char* name;
  size_t connection;
  FrameHeader header;
  std::vector<RemoteSpan> spans;
};

TEST_F(TcpTransportTest, invalid_frames_close_only_their_sender) {
  using enum FrameType;
  const auto spans = [](uint16_t n) { return static_cast<uint32_t>(n * kRemoteSpanBytes); };
  const PeerId correct = correct_peer();
  const std::vector<InvalidFrame> cases{
      {"4 GiB body", 0, {.type = message, .body_bytes = 0xFFFFFFFF}, {}},
      {"4 GiB payload", 1, {.type = write, .payload_bytes = 0xFFFFFFFF}, {}},
      {"data on the message connection", 0, {.type = write}, {}},
      {"message on a data connection", 1, {.type = message}, {}},
      {"second hello", 1, {.type = hello, .body_bytes = kHelloBytes}, {}},
      {"past the region",
       1,
       {.type = write, .kind = 1, .body_bytes = spans(1), .payload_bytes = 8},
       {{RegionId{1}, kMiB - 4, 8}}},
      {"no such region",
       1,
       {.type = write, .kind = 1, .body_bytes = spans(1), .payload_bytes = 8},
       {{RegionId{9}, 0, 8}}},
      {"offset overflow",
       1,
       {.type = write, .kind = 1, .body_bytes = spans(1), .payload_bytes = 8},
       {{RegionId{1}, UINT64_MAX - 2, 8}}},
      {"spans over payload",
       1,
       {.type = write, .kind = 2, .body_bytes = spans(2), .payload_bytes = 8},
       {{RegionId{1}, 0, 8}, {RegionId{1}, 8, 8}}},
      {"read past the region",
       1,
       {.type = read, .kind = 1, .body_bytes = spans(1), .immediate = 8},
       {{RegionId{1}, kMiB, 8}}},
      {"answer to no read", 1, {.type = read_data, .payload_bytes = 8}, {}},
      {"refusal of no read", 1, {.type = read_error, .immediate = 5}, {}},
  };
  int who = 10;
  for (const InvalidFrame& invalid : cases) {
    SCOPED_TRACE(invalid.name);
    const size_t closed = handler.closed.size();
    const std::vector<Fd> session = raw_session(who++);
    put(session[invalid.connection], invalid.header);
    std::vector<std::byte> body(invalid.spans.size() * kRemoteSpanBytes);
    encode(invalid.spans, body);
    put(session[invalid.connection], body);
    put(session[invalid.connection], std::vector<std::byte>(64));
    EXPECT_TRUE(turn_until([&] { return is_closed(session[0]) && is_closed(session[1]); }));
    ASSERT_TRUE(turn_until([&] { return handler.closed.size() == closed + 1; }));
    EXPECT_FALSE(handler.closed.back().message().empty());
    expect_served(correct);
  }
  EXPECT_EQ(handler.messages, 0);
}

TEST_F(TcpTransportTest, an_unsupported_version_is_named) {
  const std::vector<Fd> session = raw_session(2);
  FrameHeaderBytes bytes = encode(FrameHeader{.type = FrameType::message});
  bytes[4] = std::byte{7};
  put(session[0], bytes);
  ASSERT_TRUE(turn_until([&] { return handler.closed.size() == 1; }));
  EXPECT_EQ(handler.closed[0].code(), StatusCode::kFailedPrecondition);
  EXPECT_NE(handler.closed[0].message().find('7'), std::string::npos);
}

TEST_F(TcpTransportTest, a_truncated_frame_times_out_and_an_idle_peer_does_not) {
  const PeerId correct = correct_peer();
  const std::vector<Fd> session = raw_session(2);
  const RemoteSpan span{RegionId{1}, 0, 1000};
  std::vector<std::byte> body(kRemoteSpanBytes);
  encode({&span, 1}, body);
  put(session[1],
      FrameHeader{.type = FrameType::write, .kind = 1, .body_bytes = 24, .payload_bytes = 1000});
  put(session[1], body);
  put(session[1], std::vector<std::byte>(500));
  ASSERT_TRUE(turn_until([&] { return handler.closed.size() == 1; }));
  EXPECT_TRUE(is_closed(session[0]));
  EXPECT_EQ(server->metrics().closes[static_cast<size_t>(CloseReason::stalled)].get(), 1u);
  EXPECT_TRUE(server->metrics().peers.get() == 1);
  expect_served(correct);
}

TEST_F(TcpTransportTest, bytes_below_the_low_water_mark_count_as_progress) {
  const std::vector<Fd> session = raw_session(2);
  const int on = 1;
  ASSERT_EQ(::setsockopt(session[1].get(), IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on)), 0);
  constexpr uint32_t kPayloadBytes = 32 * kKiB;
  const RemoteSpan span{RegionId{1}, 0, kPayloadBytes};
  std::vector<std::byte> body(kRemoteSpanBytes);
  encode({&span, 1}, body);
  put(session[1], FrameHeader{.type = FrameType::write,
                              .kind = 1,
                              .body_bytes = kRemoteSpanBytes,
                              .payload_bytes = kPayloadBytes});
  put(session[1], body);
  size_t sent = 0;
  const Nanos end = clock.now() + milliseconds(800);  // four timeouts
  for (; clock.now() < end && sent < kPayloadBytes; ++sent) {
    put(session[1], std::vector<std::byte>(1));
    loop->turn(milliseconds(1));
  }
  put(session[1], std::vector<std::byte>(kPayloadBytes - sent));
  EXPECT_TRUE(turn_until([&] { return handler.writes == 1; }));
  EXPECT_TRUE(handler.closed.empty());
}

TEST_F(TcpTransportTest, writes_that_follow_each_other_use_all_connections) {
  std::vector<Fd> session;
  constexpr uint32_t kConnections = 4;
  for (uint32_t i = 0; i < kConnections; ++i) {
    session.push_back(raw_socket());
    put_hello(session[i], 2, i, kConnections);
  }
  const uint64_t greetings = kConnections * kFrameHeaderBytes;
  ASSERT_TRUE(turn_until([&] { return server->metrics().bytes_out.get() == greetings; }));
  const RemoteSpan target{RegionId{1}, 0, kKiB};
  const iovec from{memory.data(), kKiB};
  const Transport::Write write{.tag = 1, .body = {}, .targets = {&target, 1}, .from = {&from, 1}};
  for (uint32_t i = 1; i < kConnections; ++i) {
    TestOp op;
    ASSERT_TRUE(server->write(handler.peers.back(), write, &op).ok());
    ASSERT_TRUE(turn_until([&] { return op.runs == 1; }));
  }
  for (const Fd& data : std::span(session).subspan(1)) {
    std::byte start[kKiB];
    const auto has_payload = [&] {
      return ::recv(data.get(), start, kKiB, MSG_PEEK | MSG_DONTWAIT) == ssize_t{kKiB};
    };
    EXPECT_TRUE(turn_until(has_payload));
  }
}

TEST_F(TcpTransportTest, a_peer_that_stops_reading_is_closed) {
  const std::vector<Fd> session = raw_session(2);
  const PeerId peer = handler.peers.back();
  std::vector<std::byte> bytes(kMiB);
  const RemoteSpan target{RegionId{1}, 0, kMiB};
  const iovec from{bytes.data(), bytes.size()};
  std::vector<std::unique_ptr<TestOp>> ops;
  for (int i = 0; i < 60; ++i) {
    ops.push_back(std::make_unique<TestOp>());
    ASSERT_TRUE(server
                    ->write(peer,
                            {.tag = 1, .body = {}, .targets = {&target, 1}, .from = {&from, 1}},
                            ops.back().get())
                    .ok());
  }
  ASSERT_TRUE(turn_until([&] { return handler.closed.size() == 1; }));
  int unavailable = 0;
  for (const auto& op : ops) {
    EXPECT_EQ(op->runs, 1);
    unavailable += op->result.code() == StatusCode::kUnavailable;
  }
  EXPECT_GT(unavailable, 0);
  EXPECT_EQ(server->metrics().closes[static_cast<size_t>(CloseReason::stalled)].get(), 1u);
}

/// A raw peer that does not read, and so holds the memory of a zero-copy send.
class TcpHeldSendTest : public TcpTransportTest {
 protected:
  static constexpr uint64_t kTag = 7;
  void SetUp() override {
    loop = *Loop::create({}, &clock);
    if (!loop->has_zero_copy_send()) GTEST_SKIP() << "no io_uring, or the kernel is too old";
  }
  void TearDown() override {
    if (server != nullptr) TcpTransportTest::TearDown();
  }
  void open(size_t io_threads) {
    threads = *IoThreads::start(io_threads, {}, &clock);
    start({.io_threads = threads.get()});
    session = raw_session(2);
    const int bytes = 64 * kKiB;
    ASSERT_EQ(::setsockopt(session[1].get(), SOL_SOCKET, SO_RCVBUF, &bytes, sizeof(bytes)), 0);
    ASSERT_TRUE(
        turn_until([&] { return server->metrics().bytes_out.get() == 2 * kFrameHeaderBytes; }));
  }
  /// True once payload has arrived, unless the kernel refused to send it without a copy.
  bool send_is_held() {
    const auto has_payload = [&] {
      std::byte start[kKiB];
      return ::recv(session[1].get(), start, kKiB, MSG_PEEK | MSG_DONTWAIT) == ssize_t{kKiB};
    };
    EXPECT_TRUE(turn_until(has_payload));
    return server->metrics().zero_copy_fallbacks.get() == 0;
  }
  void request_read() {
    std::vector<std::byte> body(kRemoteSpanBytes);
    encode({&whole, 1}, body);
    put(session[1], FrameHeader{.type = FrameType::read,
                                .kind = 1,
                                .tag = kTag,
                                .body_bytes = kRemoteSpanBytes,
                                .immediate = kMiB});
    put(session[1], body);
  }
  void turn_for(Nanos time) {
    turn_until([] { return false; }, time);
  }
  uint64_t stalled() const {
    return server->metrics().closes[static_cast<size_t>(CloseReason::stalled)].get();
  }
  void expect_cancel_to_wait(size_t io_threads) {
    open(io_threads);
    const iovec from{memory.data(), kMiB};
    const Transport::Write write{
        .tag = kTag, .body = {}, .targets = {&whole, 1}, .from = {&from, 1}};
    ASSERT_TRUE(server->write(handler.peers.back(), write, &op).ok());
    if (!send_is_held()) GTEST_SKIP() << kRefused;
    server->cancel(&op);
    turn_for(milliseconds(250));  // longer than the first retransmission takes
    EXPECT_EQ(op.runs, 0);
    // is_closed() reads what has arrived.
    EXPECT_TRUE(turn_until([&] { return is_closed(session[1]) || op.runs == 1; }));
    EXPECT_TRUE(op.result.ok()) << op.result.to_string();
    EXPECT_EQ(stalled(), 0u);
  }

  static constexpr const char* kRefused = "the kernel refused a zero-copy send: raise memlock";
  const RemoteSpan whole{RegionId{1}, 0, kMiB};
  std::unique_ptr<IoThreads> threads;
  std::vector<Fd> session;
  TestOp op;
};

TEST_F(TcpHeldSendTest, a_cancel_waits_for_a_peer_that_reads_late) {
  expect_cancel_to_wait(0);
}

TEST_F(TcpHeldSendTest, a_cancel_on_an_io_thread_waits_for_a_peer_that_reads_late) {
  expect_cancel_to_wait(1);
}

TEST_F(TcpHeldSendTest, a_quiesce_soon_closes_the_peer_but_not_for_one_pause_of_the_loop) {
  open(0);
  request_read();
  if (!send_is_held()) GTEST_SKIP() << kRefused;
  server->quiesce(handler.peers.back(), kTag, &op);
  const Nanos limit = TcpOptions().zero_copy_release_timeout;
  std::this_thread::sleep_for(2 * limit);
  loop->turn(Nanos(0));
  EXPECT_EQ(stalled(), 0u);
  for (int i = 0; i < 4; ++i) {
    std::this_thread::sleep_for(limit / 4);
    loop->turn(Nanos(0));
  }
  EXPECT_EQ(stalled(), 1u);
  EXPECT_TRUE(turn_until([&] { return op.runs == 1; }));
}

TEST_F(TcpHeldSendTest, a_late_io_thread_does_not_count_against_the_peer) {
  open(1);
  request_read();
  if (!send_is_held()) GTEST_SKIP() << kRefused;
  std::promise<void> resume;
  std::atomic<bool> blocked{false};
  const auto block = [&blocked, resumed = resume.get_future().share()] {
    blocked = true;
    resumed.wait();
  };
  ASSERT_TRUE(threads->next()->post(block).ok());
  while (!blocked) std::this_thread::yield();
  server->quiesce(handler.peers.back(), kTag, &op);
  turn_for(5 * TcpOptions().zero_copy_release_timeout);
  EXPECT_EQ(stalled(), 0u);
  resume.set_value();
  EXPECT_TRUE(turn_until([&] { return op.runs == 1; }));
  EXPECT_EQ(stalled(), 1u);
}

TEST_F(TcpTransportTest, too_many_reads_close_their_sender) {
  const std::vector<Fd> session = raw_session(2);
  const RemoteSpan span{RegionId{1}, 0, kMiB};
  std::vector<std::byte> body(kRemoteSpanBytes);
  encode({&span, 1}, body);
  for (int i = 0; i < 600; ++i) {
    put(session[1],
        FrameHeader{.type = FrameType::read, .kind = 1, .body_bytes = 24, .immediate = kMiB});
    put(session[1], body);
  }
  ASSERT_TRUE(turn_until([&] { return handler.closed.size() == 1; }));
  EXPECT_EQ(handler.closed[0].code(), StatusCode::kResourceExhausted);
}

TEST_F(TcpTransportTest, connect_reports_its_failures) {
  TestOp op;
  EXPECT_EQ(client->connect("nowhere", secret(1), 2, loop->now(), &op).status().code(),
            StatusCode::kInvalidArgument);
  EXPECT_EQ(client->connect(address(), secret(1), 1, loop->now(), &op).status().code(),
            StatusCode::kInvalidArgument);
  EXPECT_EQ(op.runs, 0);
  // A listening socket without an accept() never answers.
  Fd silent(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  const StatusOr<SocketAddress> any = parse_address("127.0.0.1:0");
  ASSERT_EQ(::bind(silent.get(), any->get(), any->length), 0);
  ASSERT_EQ(::listen(silent.get(), 8), 0);
  const std::string there = "127.0.0.1:" + std::to_string(*port_of(silent.get()));
  ASSERT_TRUE(client->connect(there, secret(1), 2, loop->now() + milliseconds(50), &op).ok());
  ASSERT_TRUE(turn_until([&] { return op.runs == 1; }));
  EXPECT_EQ(op.result.code(), StatusCode::kDeadlineExceeded);
  silent.reset();
  TestOp refused;
  ASSERT_TRUE(client->connect(there, secret(1), 2, loop->now() + seconds(5), &refused).ok());
  ASSERT_TRUE(turn_until([&] { return refused.runs == 1; }));
  EXPECT_EQ(refused.result.code(), StatusCode::kUnavailable);
  TestOp wrong;
  ASSERT_TRUE(client->connect(address(), secret(99), 2, loop->now() + seconds(5), &wrong).ok());
  ASSERT_TRUE(turn_until([&] { return wrong.runs == 1; }));
  EXPECT_EQ(wrong.result.code(), StatusCode::kUnavailable);
  EXPECT_TRUE(client_handler.closed.empty());
}
}  // namespace
}  // namespace terrace
