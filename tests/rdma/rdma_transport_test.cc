// Goal: an RDMA peer that sends invalid frames, records or writes closes only its own session.
// Incomplete handshakes time out. Registered memory is never copied on the way. Method: bare queue
// pairs send such frames and immediates to a transport, beside a correct peer that must still be
// served afterwards. Needs an RDMA device.
#include <sys/mman.h>

#include "base/limits.h"
#include "tests/rdma/rdma_fixture.h"
#include "transport/frames/wire_format.h"

namespace terrace {
namespace {

class RdmaTransportTest : public RdmaFixture {
 protected:
  void SetUp() override {
    RdmaFixture::SetUp();
    if (IsSkipped()) return;
    RdmaOptions options;
    options.handshake_timeout = milliseconds(300);
    options.paths_max = 1;
    start(options, options);
    const StatusOr<RegionId> made = b.side.register_region(memory);
    ASSERT_TRUE(made.ok());
    region = *made;
  }
  void TearDown() override {
    for (auto& raw : raws) {
      raw->close();
      EXPECT_TRUE(turn_until([&] { return raw->drained(); }));
    }
    raws.clear();
  }
  /// A raw peer on a's loop that b has accepted. With `greet` it has finished the handshake.
  RawRdmaPeer* raw_peer(bool greet = true, bool skips_paths = false) {
    raws.push_back(std::make_unique<RawRdmaPeer>(a.side.loop.get()));
    RawRdmaPeer* raw = raws.back().get();
    const int who = 100 + static_cast<int>(raws.size());
    RdmaEndpoint offer = *decode_rdma_endpoint(raw->endpoint());
    offer.skips_paths = skips_paths;
    const auto answered = b.rdma->accept(secret_of(who), encode(offer));
    EXPECT_TRUE(answered.ok()) << answered.status().to_string();
    raw->connect(answered->endpoint);
    if (greet) {
      raw->send({.type = RdmaRecordType::hello}, secret_of(who));
      EXPECT_TRUE(turn_until([&] { return raw->got.contains(RdmaRecordType::hello_ok); }));
    }
    return raw;
  }
  void expect_served(PeerId peer) {
    std::vector<std::byte> bytes(kMiB, std::byte{3});
    CountingOp op;
    const int before = b.side.writes[77];
    a.side.peer = peer;
    ASSERT_TRUE(a.side.write(77, {region, 0, kMiB}, {bytes.data(), bytes.size()}, &op).ok());
    EXPECT_TRUE(turn_until([&] { return op.runs == 1 && b.side.writes[77] == before + 1; }));
    EXPECT_EQ(memory[kMiB - 1], std::byte{3});
    memory[kMiB - 1] = std::byte{0};
  }
  std::vector<std::byte> table(uint64_t offset, uint64_t length) const {
    std::vector<std::byte> out(kRemoteSpanBytes);
    const RemoteSpan span{region, offset, length};
    encode({&span, 1}, out);
    return out;
  }
  RdmaRecord ask(uint64_t id, RdmaRecordType type = RdmaRecordType::write) const {
    return {.type = type, .count = 1, .tag = 5, .id = id, .unfinished = 1, .bytes = 8};
  }
  std::vector<std::byte> memory = std::vector<std::byte>(kMiB);
  RegionId region{};
  std::vector<std::unique_ptr<RawRdmaPeer>> raws;
};

TEST_F(RdmaTransportTest, invalid_endpoints_and_reused_secrets_are_refused) {
  const auto asked = a.rdma->open(secret_of(1));
  ASSERT_TRUE(asked.ok());
  EXPECT_EQ(b.rdma->accept(secret_of(1), "noise").status().code(), StatusCode::kInvalidArgument);
  EXPECT_EQ(b.rdma->accept(secret_of(1), "").status().code(), StatusCode::kInvalidArgument);
  ASSERT_TRUE(b.rdma->accept(secret_of(1), asked->endpoint).ok());
  EXPECT_EQ(b.rdma->accept(secret_of(1), asked->endpoint).status().code(),
            StatusCode::kAlreadyExists);
  CountingOp op;
  EXPECT_EQ(a.rdma->establish(PeerId{12345}, asked->endpoint, clock.now(), &op).code(),
            StatusCode::kNotFound);
  EXPECT_EQ(a.rdma->establish(asked->peer, "noise", clock.now(), &op).code(),
            StatusCode::kInvalidArgument);
  // The failed call has deleted the offer.
  EXPECT_EQ(a.rdma->establish(asked->peer, asked->endpoint, clock.now(), &op).code(),
            StatusCode::kNotFound);
  EXPECT_EQ(op.runs, 0);
  EXPECT_EQ(a.rdma->metrics().peers.get(), 0u);
  const auto given_up = a.rdma->open(secret_of(2));
  a.rdma->close_peer(given_up->peer, StatusCode::kCancelled);
  EXPECT_TRUE(turn_until([&] { return a.rdma->metrics().peers.get() == 0; }));
  EXPECT_EQ(a.side.closes + b.side.closes, 0);
}

TEST_F(RdmaTransportTest, incomplete_handshakes_time_out) {
  const auto asked = a.rdma->open(secret_of(1));
  ASSERT_TRUE(b.rdma->accept(secret_of(1), asked->endpoint).ok());
  EXPECT_TRUE(turn_until([&] { return b.rdma->metrics().peers.get() == 0; }));
  EXPECT_EQ(b.side.peer, PeerId{});
  // The client's peer ends by its deadline, because the other side does not answer.
  RawRdmaPeer silent(a.side.loop.get());
  CountingOp op;
  ASSERT_TRUE(
      a.rdma->establish(asked->peer, silent.endpoint(), clock.now() + milliseconds(200), &op).ok());
  ASSERT_TRUE(turn_until([&] { return op.runs == 1; }));
  EXPECT_EQ(op.result.code(), StatusCode::kDeadlineExceeded);
  EXPECT_EQ(a.side.closes + b.side.closes, 0);
  silent.close();
  EXPECT_TRUE(turn_until([&] { return silent.drained(); }));
  connect(1);  // the secret may still be used
}

TEST_F(RdmaTransportTest, invalid_records_close_only_their_sender) {
  using enum RdmaRecordType;
  const PeerId correct = connect(1);
  struct Case {
    const char* name;
    std::function<void(RawRdmaPeer*)> act;
  };
  const std::vector<Case> cases{
      {"another length",
       [&](RawRdmaPeer* raw) {
         raw->send_frame({.bytes = 3, .sequence = 2}, std::vector<std::byte>(9));
       }},
      {"a frame is missing", [&](RawRdmaPeer* raw) { raw->send_frame({.sequence = 9}, {}); }},
      {"acknowledges an unsent frame",
       [&](RawRdmaPeer* raw) { raw->send_frame({.acknowledged = 1000}, {}); }},
      {"noise",
       [&](RawRdmaPeer* raw) {
         raw->send_frame({.bytes = 99, .sequence = ++raw->sequence},
                         std::vector<std::byte>(99, std::byte{0xEE}));
       }},
      {"second hello", [&](RawRdmaPeer* raw) { raw->send({.type = hello}, secret_of(0)); }},
      {"out of order", [&](RawRdmaPeer* raw) { raw->send(ask(2), table(0, 8)); }},
      {"past the region", [&](RawRdmaPeer* raw) { raw->send(ask(1), table(kMiB - 4, 8)); }},
      {"overflow", [&](RawRdmaPeer* raw) { raw->send(ask(1), table(UINT64_MAX - 2, 8)); }},
      {"another length", [&](RawRdmaPeer* raw) { raw->send(ask(1, read), table(0, 9)); }},
      {"finishes an unknown transfer",
       [&](RawRdmaPeer* raw) { raw->send({.type = finished, .id = 1, .unfinished = 50}); }},
      {"grant of nothing",
       [&](RawRdmaPeer* raw) {
         raw->send({.type = grant, .count = 1, .id = 1, .argument = 1}, std::vector<std::byte>(16));
       }},
      {"no such path",
       [&](RawRdmaPeer* raw) { raw->send({.type = lane, .path = 3, .id = 2, .argument = 5}); }},
      {"unexpected queue pair version",
       [&](RawRdmaPeer* raw) { raw->send({.type = lane, .id = 7, .argument = 5}); }},
      {"invalid queue pair number",
       [&](RawRdmaPeer* raw) { raw->send({.type = lane, .id = 2, .argument = 0xFFFFFFFF}); }},
      {"too many transfers",
       [&](RawRdmaPeer* raw) {
         for (uint64_t id = 1; id <= kRdmaTransfers + 1; ++id) {
           raw->send(ask(id), table(0, 8));
           EXPECT_TRUE(turn_until([&] { return raw->statuses.size() >= id; }));
         }
       }},
  };
  for (const Case& invalid : cases) {
    SCOPED_TRACE(invalid.name);
    RawRdmaPeer* raw = raw_peer();
    const int closes = b.side.closes;
    invalid.act(raw);
    ASSERT_TRUE(turn_until([&] { return b.side.closes == closes + 1; }));
    EXPECT_TRUE(turn_until([&] { return raw->goodbye; }));
    expect_served(correct);
  }
  EXPECT_EQ(b.side.messages.size(), 0u);
}

TEST_F(RdmaTransportTest, an_unexpected_offer_of_a_path_closes_its_sender) {
  const auto offer = [this](bool skips_paths, uint8_t path) {
    RawRdmaPeer* raw = raw_peer(true, skips_paths);
    const std::string body = encode(decode_rdma_endpoint(raw->endpoint())->paths[0]);
    raw->send({.type = RdmaRecordType::path, .path = path, .id = 3},
              std::as_bytes(std::span(body)));
    EXPECT_TRUE(
        turn_until([&] { return raw->goodbye || raw->got.contains(RdmaRecordType::path); }));
    return !raw->goodbye;
  };
  EXPECT_TRUE(offer(true, kRdmaPathsMax - 1));
  EXPECT_FALSE(offer(true, kRdmaPathsMax));
  EXPECT_FALSE(offer(true, 0)) << "that path works";
  EXPECT_FALSE(offer(false, 1)) << "its endpoint did not announce the record";
}

TEST_F(RdmaTransportTest, a_peer_that_never_reads_is_closed_at_the_queue_limit) {
  RawRdmaPeer* raw = raw_peer();
  raw->never_acknowledges = true;
  std::vector<std::byte> table(kFramesFragmentsMax * kRemoteSpanBytes);
  encode(std::vector<RemoteSpan>(kFramesFragmentsMax, {region, 0, 1}), table);
  RdmaRecord record = ask(0);
  record.count = kFramesFragmentsMax;
  record.bytes = kFramesFragmentsMax;
  for (uint64_t id = 1; id < 8000 && b.side.closes == 0; ++id) {
    const size_t before = raw->statuses.size();
    record.id = record.unfinished = id;
    raw->send(record, table);
    raw->send({.type = RdmaRecordType::abandoned, .id = id, .unfinished = id});
    turn_until([&] { return raw->statuses.size() >= before + 2 || b.side.closes == 1; });
  }
  ASSERT_TRUE(turn_until([&] { return b.side.closes == 1; }));
  const auto& closes = b.rdma->metrics().closes;
  EXPECT_EQ(closes[static_cast<size_t>(CloseReason::over_limit)].get(), 1u);
}

TEST_F(RdmaTransportTest, records_before_the_secret_are_rejected) {
  RawRdmaPeer* early = raw_peer(false);
  early->send({.type = RdmaRecordType::message});
  RawRdmaPeer* wrong = raw_peer(false);
  wrong->send({.type = RdmaRecordType::hello}, secret_of(9));
  EXPECT_TRUE(turn_until([&] { return early->goodbye && wrong->goodbye; }));
  EXPECT_EQ(b.side.peer, PeerId{});
  EXPECT_TRUE(b.side.messages.empty());
}

TEST_F(RdmaTransportTest, an_immediate_completes_only_its_own_grant_and_once) {
  RawRdmaPeer* raw = raw_peer();
  raw->send(ask(1), table(16, 8));
  ASSERT_TRUE(turn_until([&] { return raw->grant.ok(); }));
  const RdmaGrantEntry entry = (*raw->grant)[0];
  EXPECT_EQ(entry.address, reinterpret_cast<uint64_t>(memory.data()) + 16);
  raw->write_immediate(0, 0, 0, 2);                      // a free slot
  raw->write_immediate(0, 0, 0, 1 + kRdmaTransfers);     // the same slot with another id
  raw->write_immediate(entry.address, entry.key, 8, 1);  // as granted
  raw->write_immediate(0, 0, 0, 1);                      // once more
  const auto& metrics = b.rdma->metrics();
  ASSERT_TRUE(turn_until([&] { return metrics.stale_immediates.get() == 3; }));
  EXPECT_EQ(b.side.writes[5], 1);
  EXPECT_EQ(b.side.closes, 0);
}

TEST_F(RdmaTransportTest, a_write_without_a_grant_is_rejected) {
  const PeerId correct = connect(1);
  RawRdmaPeer* raw = raw_peer();
  raw->write_immediate(reinterpret_cast<uint64_t>(memory.data()), 0x1234, 8, 1);
  ASSERT_TRUE(turn_until([&] {
    return std::count(raw->statuses.begin(), raw->statuses.end(), IBV_WC_REM_ACCESS_ERR) == 1;
  }));
  EXPECT_EQ(memory, std::vector<std::byte>(kMiB));
  expect_served(correct);
}

TEST_F(RdmaTransportTest, a_grant_with_an_invalid_key_closes_its_sender) {
  const PeerId correct = connect(1);
  RawRdmaPeer* raw = raw_peer();
  std::vector<std::byte> from(kMiB, std::byte{7});
  CountingOp op;
  ASSERT_TRUE(b.side.write(9, {RegionId{1}, 0, 8}, {from.data(), 8}, &op).ok());
  ASSERT_TRUE(turn_until([&] { return raw->got.contains(RdmaRecordType::write); }));
  RdmaGrantEntry entry = raw->own_memory(8);
  entry.key ^= 0x5555;
  raw->send({.type = RdmaRecordType::grant, .count = 1, .id = 1, .unfinished = 1, .argument = 1},
            encode(std::span(&entry, 1)));
  ASSERT_TRUE(turn_until([&] { return op.runs == 1 && b.side.closes == 1; }));
  EXPECT_EQ(op.result.code(), StatusCode::kUnavailable);
  const auto& closes = b.rdma->metrics().closes;
  EXPECT_EQ(closes[static_cast<size_t>(CloseReason::bad_frame)].get(), 1u);
  expect_served(correct);
}

TEST_F(RdmaTransportTest, registered_memory_is_never_copied) {
  connect(1);
  constexpr size_t kOps = 10'000;
  constexpr size_t kStride = 16 * kKiB;
  std::vector<std::byte> local(16 * kMiB);
  std::vector<std::byte> remote(16 * kMiB);
  Prng prng(5);
  prng.fill(local);
  a.side.transport->expect_memory(local);
  ASSERT_TRUE(turn_until([&] { return a.rdma->metrics().registrations_flying.get() == 0; }));
  const StatusOr<RegionId> there = b.side.register_region(remote);
  ASSERT_TRUE(there.ok());
  std::vector<std::unique_ptr<CountingOp>> ops;
  std::vector<std::byte> model(16 * kMiB);
  for (size_t i = 0; i < kOps; ++i) {
    const size_t at = i % (remote.size() / kStride) * kStride;
    const size_t bytes = 1 + prng.below(kStride);
    const size_t from = prng.below(local.size() - bytes);
    std::copy_n(local.begin() + static_cast<long>(from), bytes,
                model.begin() + static_cast<long>(at));
    ops.push_back(std::make_unique<CountingOp>());
    CountingOp* op = ops.back().get();
    Status status;
    ASSERT_TRUE(turn_until([&] {
      // Writes may overtake each other, so an offset is written again only after the write before
      // it has completed.
      if (i >= remote.size() / kStride && ops[i - remote.size() / kStride]->runs == 0) return false;
      status = a.side.write(i, {*there, at, bytes}, {local.data() + from, bytes}, op);
      return status.code() != StatusCode::kResourceExhausted;
    }));
    ASSERT_TRUE(status.ok());
  }
  ASSERT_TRUE(turn_until([&] { return b.side.writes.size() == kOps && ops.back()->runs == 1; }))
      << b.side.writes.size() << " landed, last " << ops.back()->runs << ", resets "
      << a.rdma->metrics().lane_resets.get() << " of " << b.rdma->metrics().lane_resets.get()
      << ", stale " << b.rdma->metrics().stale_immediates.get() << ", grants "
      << b.rdma->metrics().grants.get();
  EXPECT_TRUE(model == remote);
  EXPECT_EQ(a.rdma->metrics().bounced_bytes.get(), 0u);
  EXPECT_EQ(b.rdma->metrics().bounced_bytes.get(), 0u);
  a.side.transport->forget_memory(local);
}

TEST_F(RdmaTransportTest, messages_continue_during_memory_registration) {
  connect(1);
  std::vector<std::byte> large(256 * kMiB);
  const StatusOr<RegionId> slow = b.side.register_region(large);
  ASSERT_TRUE(slow.ok());
  b.side.transport->expect_memory(large);
  std::vector<std::byte> from(kMiB, std::byte{8});
  const StatusOr<RegionId> at_a = a.side.register_region(from);
  ASSERT_TRUE(at_a.ok());
  CountingOp into_unregistered;
  CountingOp out_of_unregistered;
  ASSERT_TRUE(a.side.write(1, {*slow, 0, kMiB}, {from.data(), kMiB}, &into_unregistered).ok());
  ASSERT_TRUE(b.side.write(2, {*at_a, 0, 8}, {large.data() + kMiB, 8}, &out_of_unregistered).ok());
  size_t round_trips = 0;
  const auto& unfinished = b.rdma->metrics().registrations_flying;
  while (unfinished.get() > 0 && round_trips < 10'000) {
    ASSERT_TRUE(a.side.transport->send_message(a.side.peer, {.body = {}}).ok());
    ASSERT_TRUE(turn_until([&] { return b.side.messages.size() == round_trips + 1; }));
    ASSERT_TRUE(b.side.transport->send_message(b.side.peer, {.body = {}}).ok());
    ASSERT_TRUE(turn_until([&] { return a.side.messages.size() == round_trips + 1; }));
    ++round_trips;
  }
  // There are few on one CPU, because the software device occupies it for long periods.
  EXPECT_GE(round_trips, 1u);
  RecordProperty("round_trips", std::to_string(round_trips));
  ASSERT_TRUE(turn_until([&] { return into_unregistered.runs == 1 && b.side.writes[1] == 1; }));
  EXPECT_EQ(large[kMiB - 1], std::byte{8});
  ASSERT_TRUE(turn_until([&] { return out_of_unregistered.runs == 1; }));
  b.side.transport->forget_memory(large);
}

TEST_F(RdmaTransportTest, an_invalid_dmabuf_is_refused_with_the_name_of_the_device) {
  std::vector<std::byte> addresses(64 * kKiB);
  EXPECT_EQ(a.rdma->register_device_memory({-1, 0, addresses}).status().code(),
            StatusCode::kInvalidArgument);
  const Fd file(::memfd_create("no dmabuf", MFD_CLOEXEC));
  const StatusOr<RegionId> made = a.rdma->register_device_memory({file.get(), 0, addresses});
  ASSERT_TRUE(made.ok());
  CountingOp op;
  a.rdma->when_prepared(*made, &op);
  ASSERT_TRUE(turn_until([&] { return op.runs == 1; }));
  // The software device does not support dmabufs. One that does rejects a memory file.
  EXPECT_TRUE(op.result.code() == StatusCode::kUnimplemented ||
              op.result.code() == StatusCode::kFailedPrecondition)
      << op.result.to_string();
  EXPECT_NE(op.result.message().find(rdma_devices().front()), std::string::npos)
      << op.result.to_string();
  RecordProperty("refusal", op.result.message());
  EXPECT_TRUE(a.rdma->unregister_region(*made).ok());
}

TEST_F(RdmaTransportTest, writes_with_large_bodies_all_arrive) {
  connect(1);
  std::vector<std::byte> from(8, std::byte{4});
  const std::vector<std::byte> body(kBodyBytesMax - kRemoteSpanBytes, std::byte{6});
  std::vector<std::unique_ptr<CountingOp>> ops;
  for (uint64_t i = 0; i < 12; ++i) {
    const RemoteSpan target{region, i * 8, 8};
    const iovec piece{from.data(), 8};
    ops.push_back(std::make_unique<CountingOp>());
    ASSERT_TRUE(a.side.transport
                    ->write(a.side.peer,
                            {.tag = i, .body = body, .targets = {&target, 1}, .from = {&piece, 1}},
                            ops.back().get())
                    .ok());
  }
  ASSERT_TRUE(turn_until([&] { return b.side.writes.size() == 12; }));
  for (uint64_t i = 0; i < 12; ++i) EXPECT_EQ(b.side.write_bodies[i], body);
}

TEST_F(RdmaTransportTest, many_peers_share_the_queues_of_one_port) {
  for (int i = 1; i <= 30; ++i) connect(i);
  EXPECT_EQ(b.rdma->metrics().peers.get(), 30u);
  expect_served(a.side.peer);
}
}  // namespace
}  // namespace terrace
