// Goal: every transport fulfils the contract in transport/transport.h: order, exactly one
// completion, limits, no byte outside a target, and no byte at all after a cancel or a quiesce has
// completed. Method: two transports run on two loops that the test turns. A loop that is not turned
// simulates a frozen peer. Seeds determine random transfers, and every byte is compared. Memory is
// overwritten with a pattern as soon as the transport reports it free.
#include "base/limits.h"
#include "tests/contract/transport_pair.h"
#include "tests/long_run.h"

namespace terrace {
namespace {

TEST_P(TransportContract, messages_arrive_in_order_both_ways) {
  open();
  constexpr uint64_t kSeed = 1;
  SCOPED_TRACE("seed " + std::to_string(kSeed));
  Prng prng(kSeed);
  std::vector<std::vector<std::byte>> sent;
  for (uint64_t i = 0; i < 600; ++i) {
    sent.push_back(
        random_bytes(&prng, prng.chance(3) ? prng.below(kBodyBytesMax) : prng.below(300)));
    const Message message{.kind = static_cast<uint16_t>(i), .tag = i, .body = sent.back()};
    ASSERT_TRUE(a.transport->send_message(a.peer, message).ok());
    ASSERT_TRUE(b.transport->send_message(b.peer, message).ok());
    if (prng.chance(10)) turn();
  }
  ASSERT_TRUE(turn_until([&] { return a.messages.size() == 600 && b.messages.size() == 600; }));
  for (const TestPeer* side : {&a, &b}) {
    for (uint64_t i = 0; i < 600; ++i) {
      ASSERT_EQ(side->messages[i].tag, i);
      ASSERT_EQ(side->messages[i].kind, i);
      ASSERT_EQ(side->messages[i].body, sent[i]) << "message " << i;
    }
  }
}

TEST_P(TransportContract, random_writes_and_reads_move_every_byte_and_no_other) {
  open();
  for (uint64_t seed = 1; seed <= (testing::is_long_run() ? 8 : 3); ++seed) {
    SCOPED_TRACE("seed " + std::to_string(seed));
    Prng prng(seed);
    std::vector<std::byte> at_b(6 * kMiB, kPoison);
    const StatusOr<RegionId> region = b.register_region(at_b);
    ASSERT_TRUE(region.ok());
    std::vector<std::byte> model = at_b;
    std::vector<std::vector<std::byte>> local;
    std::vector<std::unique_ptr<CountingOp>> ops;
    std::vector<uint64_t> offsets;
    uint64_t offset = prng.below(100);
    while (offset + kMiB + 5000 < at_b.size()) {
      const uint64_t bytes = 1 + (prng.chance(30) ? prng.below(kMiB) : prng.below(20'000));
      local.push_back(random_bytes(&prng, bytes));
      offsets.push_back(offset);
      ops.push_back(std::make_unique<CountingOp>());
      std::copy(local.back().begin(), local.back().end(),
                model.begin() + static_cast<long>(offset));
      const std::vector<RemoteSpan> targets =
          cut(&prng, *region, offset, bytes, 1 + prng.below(256));
      const std::vector<iovec> from = cut(&prng, local.back(), 1 + prng.below(50));
      const uint64_t tag = seed * 1000 + ops.size();
      ASSERT_TRUE(a.transport
                      ->write(a.peer,
                              {.tag = tag,
                               .immediate = 5,
                               .body = std::span(local.back()).first(1),
                               .targets = targets,
                               .from = from},
                              ops.back().get())
                      .ok());
      offset += bytes + prng.below(4000);  // gaps are guards
      if (prng.chance(30)) turn_random(&prng, 10);
    }
    ASSERT_TRUE(turn_until([&] {
      return std::all_of(ops.begin(), ops.end(), [](const auto& op) { return op->runs == 1; }) &&
             b.writes.size() == ops.size();
    }));
    EXPECT_TRUE(model == at_b);
    for (size_t i = 0; i < ops.size(); ++i) {
      EXPECT_TRUE(ops[i]->result.ok());
      EXPECT_EQ(b.writes[seed * 1000 + i + 1], 1);
      EXPECT_EQ(b.immediates[seed * 1000 + i + 1], 5u);
      EXPECT_EQ(b.write_bodies[seed * 1000 + i + 1][0], local[i][0]);
    }
    // Reads the same pieces back into memory with guards.
    std::vector<std::vector<std::byte>> back;
    for (size_t i = 0; i < ops.size(); ++i) {
      back.emplace_back(local[i].size() + 64, kPoison);
      ops[i] = std::make_unique<CountingOp>();
      const std::vector<RemoteSpan> sources =
          cut(&prng, *region, offsets[i], local[i].size(), 1 + prng.below(256));
      const std::vector<iovec> into =
          cut(&prng, std::span(back[i]).subspan(32, local[i].size()), 1 + prng.below(300));
      Status status;
      ASSERT_TRUE(turn_until([&] {
        status =
            a.transport->read(a.peer, {.tag = 3, .sources = sources, .into = into}, ops[i].get());
        return status.code() != StatusCode::kResourceExhausted;
      }));
      ASSERT_TRUE(status.ok()) << status.to_string();
    }
    ASSERT_TRUE(turn_until([&] {
      return std::all_of(ops.begin(), ops.end(), [](const auto& op) { return op->runs == 1; });
    }));
    for (size_t i = 0; i < ops.size(); ++i) {
      EXPECT_TRUE(ops[i]->result.ok());
      EXPECT_TRUE(std::equal(local[i].begin(), local[i].end(), back[i].begin() + 32)) << i;
      EXPECT_EQ(std::count(back[i].begin(), back[i].begin() + 32, kPoison), 32);
      EXPECT_EQ(std::count(back[i].end() - 32, back[i].end(), kPoison), 32);
    }
    EXPECT_TRUE(turn_until([&] { return b.transport->unregister_region(*region).ok(); }));
    b.writes.clear();
  }
}

TEST_P(TransportContract, a_region_is_usable_before_it_is_prepared) {
  open();
  std::vector<std::byte> memory(64 * kMiB);  // a NIC needs a while to register it
  std::vector<std::byte> local(kMiB, kPoison);
  const StatusOr<RegionId> region = b.register_region(memory);
  ASSERT_TRUE(region.ok());
  CountingOp prepared;
  CountingOp nothing;
  b.transport->when_prepared(*region, &prepared);
  b.transport->when_prepared(RegionId{77}, &nothing);
  EXPECT_EQ(prepared.runs + nothing.runs, 0);  // never inside the call
  CountingOp write;
  CountingOp read;
  const RemoteSpan span{*region, memory.size() - kMiB, kMiB};
  std::vector<std::byte> back(kMiB);
  ASSERT_TRUE(a.write(1, span, {local.data(), kMiB}, &write).ok());
  ASSERT_TRUE(a.read(1, {*region, 0, kMiB}, {back.data(), kMiB}, &read).ok());
  ASSERT_TRUE(turn_until([&] { return write.runs + read.runs == 2 && b.writes[1] == 1; }));
  EXPECT_TRUE(write.result.ok() && read.result.ok());
  EXPECT_TRUE(std::equal(local.begin(), local.end(), memory.end() - kMiB));
  ASSERT_TRUE(turn_until([&] { return prepared.runs == 1 && nothing.runs == 1; }));
  EXPECT_TRUE(prepared.result.ok()) << prepared.result.to_string();
  EXPECT_EQ(nothing.result.code(), StatusCode::kNotFound);
  EXPECT_TRUE(turn_until([&] { return b.transport->unregister_region(*region).ok(); }));
  // Memory that is being prepared is either in use or free at once.
  const StatusOr<RegionId> again = b.register_region(memory);
  ASSERT_TRUE(again.ok());
  const bool in_use = b.transport->region_in_use(*again);
  const Status status = b.transport->unregister_region(*again);
  EXPECT_EQ(status.code(), in_use ? StatusCode::kFailedPrecondition : StatusCode::kOk);
  EXPECT_TRUE(status.ok() ||
              turn_until([&] { return b.transport->unregister_region(*again).ok(); }));
}

TEST_P(TransportContract, refused_transfers_change_no_memory) {
  open();
  std::vector<std::byte> memory(kMiB, kPoison);
  std::vector<std::byte> local(kMiB);
  const StatusOr<RegionId> region = b.register_region(memory);
  ASSERT_TRUE(region.ok());
  b.refused = {7};
  const RemoteSpan span{*region, 0, kMiB};
  const iovec piece{local.data(), kMiB};
  CountingOp write;
  CountingOp read;
  CountingOp after;
  ASSERT_TRUE(a.transport
                  ->write(a.peer,
                          {.tag = 7, .body = {}, .targets = {&span, 1}, .from = {&piece, 1}},
                          &write)
                  .ok());
  ASSERT_TRUE(a.read(7, span, piece, &read).ok());
  ASSERT_TRUE(a.signal(8, &after).ok());
  ASSERT_TRUE(
      turn_until([&] { return write.runs + read.runs + after.runs == 3 && b.writes[8] == 1; }));
  EXPECT_TRUE(write.result.ok());  // OK says only that the memory is free
  EXPECT_EQ(read.result.code(), StatusCode::kPermissionDenied);
  EXPECT_EQ(static_cast<size_t>(std::count(memory.begin(), memory.end(), kPoison)), memory.size());
}

TEST_P(TransportContract, limits_are_refused_and_the_op_is_untouched) {
  open(4 * kMiB);
  std::vector<std::byte> memory(4 * kMiB);
  const StatusOr<RegionId> region = b.register_region(memory);
  ASSERT_TRUE(region.ok());
  CountingOp op;
  const auto write = [&](std::vector<RemoteSpan> targets, size_t bytes) {
    const iovec from{memory.data(), bytes};
    return a.transport
        ->write(a.peer, {.tag = 1, .body = {}, .targets = targets, .from = {&from, 1}}, &op)
        .code();
  };
  EXPECT_EQ(write({{*region, 0, kMiB + 1}}, kMiB + 1), StatusCode::kInvalidArgument);
  EXPECT_EQ(write({{*region, 0, 10}}, 11), StatusCode::kInvalidArgument);
  EXPECT_EQ(write({{*region, 0, 10}}, 9), StatusCode::kInvalidArgument);
  EXPECT_EQ(write({{*region, 0, 10}, {*region, 0, 0}}, 10), StatusCode::kInvalidArgument);
  EXPECT_EQ(write(std::vector<RemoteSpan>(257, {*region, 0, 1}), 257),
            StatusCode::kInvalidArgument);
  const std::vector<std::byte> big(kBodyBytesMax + 1);
  EXPECT_EQ(a.transport->send_message(a.peer, {.kind = 1, .tag = 1, .body = big}).code(),
            StatusCode::kInvalidArgument);
  EXPECT_EQ(a.transport->read(a.peer, {.tag = 1, .sources = {}, .into = {}}, &op).code(),
            StatusCode::kInvalidArgument);
  EXPECT_EQ(op.runs, 0);
}

TEST_P(TransportContract, a_slow_reader_causes_back_pressure) {
  open(4 * kMiB);
  constexpr size_t kOps = 64;
  std::vector<std::byte> source(kMiB);
  std::vector<std::byte> memory(kOps * kMiB);  // a part for each, as threads may write at once
  const StatusOr<RegionId> region = b.register_region(memory);
  ASSERT_TRUE(region.ok());
  const iovec from{source.data(), kMiB};
  std::vector<std::unique_ptr<CountingOp>> ops;
  Status status;
  while (status.ok() && ops.size() < kOps) {
    const RemoteSpan target{*region, ops.size() * kMiB, kMiB};
    ops.push_back(std::make_unique<CountingOp>());
    status = a.write(1, target, from, ops.back().get());
    a.loop->turn(microseconds(100));  // b is frozen
  }
  EXPECT_EQ(status.code(), StatusCode::kResourceExhausted);
  EXPECT_LE(a.transport->queued_bytes(a.peer), 4 * kMiB + 64 * kKiB);
  ops.pop_back();
  uint64_t messages = 0;
  const std::vector<std::byte> body(1000);
  while (messages < 20'000 &&
         a.transport->send_message(a.peer, {.kind = 1, .tag = messages, .body = body}).ok())
    ++messages;
  EXPECT_LT(messages, 20'000u);
  ASSERT_TRUE(turn_until([&] {
    return b.messages.size() == messages && b.writes[1] == std::ssize(ops) &&
           std::all_of(ops.begin(), ops.end(), [](const auto& op) { return op->runs == 1; });
  }));
  EXPECT_TRUE(turn_until([&] { return a.transport->queued_bytes(a.peer) == 0; }));
  CountingOp op;
  EXPECT_TRUE(a.write(1, {*region, 0, kMiB}, from, &op).ok());
  EXPECT_TRUE(turn_until([&] { return op.runs == 1 && b.writes[1] > std::ssize(ops); }));
}

TEST_P(TransportContract, memory_in_use_cannot_be_unregistered) {
  open();
  constexpr uint64_t kOps = 24;
  std::vector<std::byte> at_a(kOps * kMiB);
  std::vector<std::byte> at_b(kOps * kMiB);
  const StatusOr<RegionId> region_a = a.register_region(at_a);
  const StatusOr<RegionId> region_b = b.register_region(at_b);
  ASSERT_TRUE(region_a.ok() && region_b.ok());
  std::vector<std::unique_ptr<CountingOp>> ops;
  const auto all_done = [&] {
    return std::all_of(ops.begin(), ops.end(), [](const auto& op) { return op->runs == 1; });
  };
  for (uint64_t i = 0; i < kOps; ++i) {
    ops.push_back(std::make_unique<CountingOp>());
    const RemoteSpan target{*region_b, i * kMiB, kMiB};
    const iovec from{at_a.data() + i * kMiB, kMiB};
    const Status started =
        i % 2 == 0 ? a.write(1, target, from, ops[i].get()) : a.read(1, target, from, ops[i].get());
    ASSERT_TRUE(started.ok());
  }
  EXPECT_EQ(a.transport->unregister_region(*region_a).code(), StatusCode::kFailedPrecondition);
  int refused = 0;
  // The last transfer releases the region one turn before its operation runs.
  ASSERT_TRUE(turn_until([&] {
    // The region must stay registered during the transfers, so this uses an unknown id.
    const Status status = b.transport->unregister_region(RegionId{77});
    EXPECT_EQ(status.code(), StatusCode::kNotFound);
    const Status own = a.transport->unregister_region(*region_a);
    refused += own.code() == StatusCode::kFailedPrecondition;
    return own.ok();
  }));
  EXPECT_GT(refused, 0);
  a.loop->turn(Nanos(0));
  EXPECT_TRUE(all_done());
  EXPECT_TRUE(turn_until([&] { return b.transport->unregister_region(*region_b).ok(); }));
}
}  // namespace
}  // namespace terrace
