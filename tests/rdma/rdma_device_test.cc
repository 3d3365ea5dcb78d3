// Goal: a port's address may change while the transport runs, and errors of the library name their
// reason. Method: an RDMA device that the test creates on a network device of its own; functions of
// libibverbs that fail without setting errno. Needs root and RDMA.
#include <cerrno>
#include <cstdlib>
#include <cstring>

#include "tests/rdma/rdma_fixture.h"

namespace terrace {
namespace {

class RdmaDeviceTest : public RdmaFixture {};

TEST_F(RdmaDeviceTest, a_port_offers_the_address_that_it_got_after_the_start) {
  const auto run = [](const char* command) { EXPECT_EQ(std::system(command), 0) << command; };
  run("ip link add moving type dummy && ip addr add 192.168.78.1/32 dev moving &&"
      " ip link set moving up && rdma link add rxe_moving type rxe netdev moving");
  RdmaOptions options;
  options.devices = {"rxe_moving"};
  a.start(options);
  int secrets = 0;
  const auto last_byte_offered = [&] {
    const auto offer = a.rdma->open(secret_of(++secrets));
    EXPECT_TRUE(offer.ok()) << offer.status().to_string();
    a.rdma->close_peer(offer->peer, StatusCode::kCancelled);
    return int{decode_rdma_endpoint(offer->endpoint)->paths[0].gid[15]};
  };
  EXPECT_EQ(last_byte_offered(), 1);
  run("ip addr add 192.168.78.2/32 dev moving && ip addr del 192.168.78.1/32 dev moving");
  for (int i = 0; i < 50 && last_byte_offered() != 2; ++i) a.side.loop->turn(milliseconds(20));
  EXPECT_EQ(last_byte_offered(), 2);
  a.close();
  run("rdma link del rxe_moving && ip link del moving");
}

struct NoSink final : RdmaDevice::Sink {
  void completed(uint32_t, const ibv_wc&) override {}
  void frame_received(RdmaDevice*, uint32_t, std::span<const std::byte>) override {}
  void port_lost(RdmaDevice*, const Status&) override {}
  void poll_finished() override {}
  void device_drained() override {}
};

TEST_F(RdmaDeviceTest, errors_name_the_reason_that_the_call_returned) {
  const RdmaOptions options;
  NoSink sink;
  const auto devices = RdmaDevice::open_all(options, a.side.loop.get(), &sink);
  ASSERT_TRUE(devices.ok());
  RdmaDevice* const device = devices->front().get();
  const auto reason = [](const Status& status, int error_number) {
    EXPECT_EQ(status.code(), StatusCode::kUnavailable);
    return status.message().find(std::strerror(error_number)) != std::string::npos;
  };
  const Verbs real = verbs();
  verbs().modify_qp = [](ibv_qp*, ibv_qp_attr*, int) { return EMSGSIZE; };
  errno = ENOENT;  // of an earlier call
  const Status refused = RdmaQueuePair::create(device, RdmaQueuePair::Kind::message, 1).status();
  verbs() = real;
  EXPECT_TRUE(reason(refused, EMSGSIZE)) << refused.message();

  const auto pair = RdmaQueuePair::create(device, RdmaQueuePair::Kind::message, 2);
  ASSERT_TRUE(pair.ok()) << pair.status().to_string();
  device->completions()->context->ops.post_send = [](ibv_qp*, ibv_send_wr*, ibv_send_wr**) {
    return EMSGSIZE;
  };
  ibv_send_wr request{};
  errno = ENOENT;
  const Status not_posted = (*pair)->post(&request, true);
  EXPECT_TRUE(reason(not_posted, EMSGSIZE)) << not_posted.message();
}
}  // namespace
}  // namespace terrace
