// Goal: tcp and shm fulfil the contract in transport/transport.h, and tcp also as a member of a
// TransportSet. Method: the tests in tests/contract/transport_*_contract.cc.
#include "tests/certificates.h"
#include "tests/contract/transport_pair.h"
#include "transport/shm/shm_transport.h"
#include "transport/tcp/tcp_transport.h"
#include "transport/transport_set.h"

namespace terrace {
namespace {

enum class Tls : uint8_t { off, on };

TlsCredentials::Shared credentials_of(TlsCredentials::Side side) {
  static const TestCertificates made;
  static const auto node = TlsCredentials::load(made.make("node"), TlsCredentials::Side::node);
  static const auto client =
      TlsCredentials::load({"", "", made.file("ca")}, TlsCredentials::Side::client);
  return side == TlsCredentials::Side::node ? *node : *client;
}

TransportFactory tcp(uint32_t connections, bool zero_copy, Tls tls = Tls::off,
                     bool with_io_threads = false,
                     DataConnections data = DataConnections::at_once) {
  const auto connect = [=](TestPeer* a, TestPeer* b, uint32_t queue_max) {
    TcpOptions options;
    options.zero_copy = zero_copy;
    options.send_queue_bytes_max = queue_max;
    // Small, so that a frozen peer soon blocks the sender.
    options.socket_buffer_bytes = 256 * 1024;
    if (with_io_threads) options.io_threads = a->start_io_threads();
    auto client = std::make_unique<TcpTransport>(a->loop.get(), a, options);
    TlsPeer node;
    if (tls == Tls::on) {
      options.tls = [] { return credentials_of(TlsCredentials::Side::node); };
      node = {credentials_of(TlsCredentials::Side::client), "localhost"};
    }
    if (with_io_threads) options.io_threads = b->start_io_threads();
    auto server = std::make_unique<TcpTransport>(b->loop.get(), b, options);
    const StatusOr<uint16_t> port =
        server->listen("127.0.0.1:0", [](std::span<const std::byte, 16>) { return true; });
    ASSERT_TRUE(port.ok()) << port.status().to_string();
    CountingOp connected;
    const StatusOr<PeerId> peer =
        client->connect("127.0.0.1:" + std::to_string(*port), {}, connections,
                        a->loop->now() + seconds(5), &connected, node, data);
    ASSERT_TRUE(peer.ok()) << peer.status().to_string();
    const auto await = [a, b](const CountingOp& op) {
      while (op.runs == 0) {
        a->loop->turn(microseconds(50));
        b->loop->turn(microseconds(50));
      }
      ASSERT_TRUE(op.result.ok()) << op.result.to_string();
    };
    ASSERT_NO_FATAL_FAILURE(await(connected));
    CountingOp opened;
    ASSERT_TRUE(client->open_data_connections(*peer, &opened).ok());
    ASSERT_NO_FATAL_FAILURE(await(opened));
    a->peer = *peer;
    a->transport = std::move(client);
    b->transport = std::move(server);
  };
  return {.name = "tcp" + std::to_string(connections) + (zero_copy ? "zc" : "") +
                  (tls == Tls::on ? "_tls" : "") + (with_io_threads ? "_io_threads" : "") +
                  (data == DataConnections::on_demand ? "_on_demand" : ""),
          .connect = connect};
}

/// With `node_is_a`, the writing side is the node, which listens. Otherwise it is the client.
TransportFactory shm(bool node_is_a, bool with_io_threads = false) {
  const auto connect = [=](TestPeer* a, TestPeer* b, uint32_t queue_max) {
    static int sockets = 0;
    ShmOptions options;
    options.send_queue_bytes_max = queue_max;
    options.same_user_allowed = true;
    TestPeer* const node = node_is_a ? a : b;
    TestPeer* const caller = node_is_a ? b : a;
    if (with_io_threads) options.io_threads = node->start_io_threads();
    auto server = std::make_unique<ShmTransport>(node->loop.get(), node, options, nullptr);
    if (with_io_threads) options.io_threads = caller->start_io_threads();
    auto client = std::make_unique<ShmTransport>(caller->loop.get(), caller, options, nullptr);
    const std::string name =
        "@terrace-contract-" + std::to_string(::getpid()) + "-" + std::to_string(++sockets);
    const Status listens =
        server->listen(name, [](std::span<const std::byte, 16>) { return true; });
    ASSERT_TRUE(listens.ok()) << listens.to_string();
    CountingOp connected;
    const StatusOr<PeerId> peer =
        client->connect(name, ::geteuid(), {}, caller->loop->now() + seconds(5), &connected);
    ASSERT_TRUE(peer.ok()) << peer.status().to_string();
    while (connected.runs == 0) {
      a->loop->turn(microseconds(50));
      b->loop->turn(microseconds(50));
    }
    ASSERT_TRUE(connected.result.ok()) << connected.result.to_string();
    caller->peer = *peer;
    node->transport = std::move(server);
    caller->transport = std::move(client);
  };
  return {.name = std::string(node_is_a ? "shm_node" : "shm_caller") +
                  (with_io_threads ? "_io_threads" : ""),
          .connect = connect};
}

/// `alone` as a member of a TransportSet.
TransportFactory in_a_set(TransportKind kind, const TransportFactory& alone) {
  const auto connect = [kind, alone](TestPeer* a, TestPeer* b, uint32_t queue_max) {
    alone.connect(a, b, queue_max);
    for (TestPeer* side : {a, b}) {
      if (side->transport == nullptr) return;  // connect() has reported the failure
      side->inner = std::move(side->transport);
      auto set = std::make_unique<TransportSet>(side->loop.get());
      set->add(kind, side->inner.get());
      side->transport = std::move(set);
    }
  };
  return {.name = "set_of_" + alone.name, .connect = connect};
}

INSTANTIATE_TEST_SUITE_P(All, TransportContract,
                         ::testing::Values(tcp(2, false), tcp(3, true), tcp(5, false),
                                           tcp(3, false, Tls::on), tcp(3, false, Tls::on, true),
                                           tcp(3, false, Tls::off, true),
                                           tcp(3, true, Tls::off, true),
                                           tcp(3, false, Tls::on, true, DataConnections::on_demand),
                                           shm(true), shm(false), shm(true, true),
                                           in_a_set(TransportKind::tcp, tcp(3, false))),
                         [](const auto& param_info) { return param_info.param.name; });
}  // namespace
}  // namespace terrace
