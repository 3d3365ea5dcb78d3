// Goal: the frames that a node sends for a fetch match docs/reference/formats.md, and many small
// sections share few frames. Method: a client with plain sockets, which parses the frames itself.
#include <gtest/gtest.h>

#include <cstring>
#include <thread>

#include "base/limits.h"
#include "base/system/crc32c.h"
#include "proto/data.pb.h"
#include "proto/message_kind.h"
#include "tests/e2e/harness.h"
#include "tests/e2e/raw_client.h"

namespace terrace::e2e {
namespace {

TEST(WireTest, small_sections_travel_together_in_order) {
  constexpr uint32_t kSections = 64;
  constexpr uint64_t kSectionBytes = 8 * kKiB;
  constexpr uint64_t kBytes = kSections * kSectionBytes;
  NodeProcess node({});
  TestClient honest(node.endpoint());
  ASSERT_EQ(honest.put("planes", kBytes, Durability::memory, kSections), StatusCode::kOk);
  RawClient client(node.endpoint(), node.data_port());
  client.send(MessageKind::fetch_request, 1, fetch_of(client, honest.key("planes"), kBytes));
  const std::vector<std::byte> content = TestClient::content("planes", kBytes);
  uint32_t next = 0;
  uint64_t frames = 0;
  while (next < kSections) {
    ++frames;
    const auto frame = client.data().receive();
    ASSERT_TRUE(frame && frame->header.type == FrameType::write);
    EXPECT_LE(frame->payload.size(), 128 * kKiB);
    const size_t table = frame->header.kind * kRemoteSpanBytes;
    const auto* body = reinterpret_cast<const char*>(frame->body.data());
    const auto deliveries = unpack_deliveries({body + table, frame->body.size() - table});
    ASSERT_TRUE(deliveries.ok()) << deliveries.status().to_string();
    uint64_t at = 0;
    for (const Delivery& delivery : *deliveries) {
      EXPECT_EQ(delivery.section, next++);
      EXPECT_EQ(std::memcmp(frame->payload.data() + at, content.data() + delivery.object_offset,
                            delivery.bytes),
                0);
      at += delivery.bytes;
    }
    EXPECT_EQ(at, frame->payload.size());
  }
  proto::FetchReply reply;
  ASSERT_TRUE(client.receive(MessageKind::fetch_reply, &reply));
  EXPECT_EQ(reply.outcome().code(), 0);
  EXPECT_EQ(reply.frames(), frames);
  EXPECT_LE(frames, 10u) << "of at most 128 KiB, the first ones smaller";
}

TEST(WireTest, a_layer_of_many_objects_travels_in_few_frames) {
  constexpr uint32_t kObjects = 64;
  constexpr uint32_t kSections = 4;
  constexpr uint64_t kBytes = kSections * 16 * kKiB;
  NodeProcess node({});
  TestClient honest(node.endpoint());
  RawClient client(node.endpoint(), node.data_port());
  proto::FetchRequest request;
  for (uint32_t i = 0; i < kObjects; ++i) {
    const std::string name = "block " + std::to_string(i);
    ASSERT_EQ(honest.put(name, kBytes, Durability::memory, kSections), StatusCode::kOk);
    request.MergeFrom(fetch_of(client, honest.key(name), kBytes));
  }
  client.send(MessageKind::fetch_request, 1, request);
  uint64_t frames = 0;
  for (uint64_t bytes = 0; bytes < kObjects * kBytes; ++frames) {
    const auto frame = client.data().receive();
    ASSERT_TRUE(frame && frame->header.type == FrameType::write);
    bytes += frame->payload.size();
    const size_t table = frame->header.kind * kRemoteSpanBytes;
    const auto* body = reinterpret_cast<const char*>(frame->body.data());
    const auto deliveries = unpack_deliveries({body + table, frame->body.size() - table});
    ASSERT_TRUE(deliveries.ok()) << deliveries.status().to_string();
    if (frame->payload.size() <= 128 * kKiB) continue;
    EXPECT_EQ(deliveries->front().section, deliveries->back().section)
        << "the earlier layer would wait for the later one";
  }
  EXPECT_LE(frames, 16u) << "for 256 sections";
}

TEST(WireTest, small_sections_of_a_put_are_read_at_once) {
  constexpr uint32_t kSections = 4;
  constexpr uint64_t kSectionBytes = 16 * kKiB;
  NodeProcess node({});
  TestClient honest(node.endpoint());
  RawClient client(node.endpoint(), node.data_port());
  const ChunkKey key = honest.key("block");
  const std::vector<std::byte> content = TestClient::content("block", kSections * kSectionBytes);
  const std::vector<SectionSpec> sections(kSections,
                                          {SectionKind::raw, Codec::identity, 0, kSectionBytes});
  proto::PutRequest request = put_of(client, key, content.size());
  request.set_sections(pack_sections(sections));
  client.send(MessageKind::put_request, 1, request);
  proto::PutAdmission admission;
  ASSERT_TRUE(client.receive(MessageKind::put_admission, &admission));
  ASSERT_EQ(admission.outcome().code(), 0) << admission.outcome().message();
  std::vector<uint32_t> crcs;
  for (uint32_t s = 0; s < kSections; ++s) {
    crcs.push_back(
        unit_crc(key, s, 0, std::span(content).subspan(s * kSectionBytes, kSectionBytes)));
  }
  proto::PutSource source;
  source.set_count(kSections);
  source.set_crcs(pack_words(crcs));
  client.send(MessageKind::put_source, 1, source);
  const auto read = client.data().receive();
  ASSERT_TRUE(read && read->header.type == FrameType::read);
  ASSERT_EQ(read->header.immediate, content.size());
  client.data().send({.type = FrameType::read_data,
                      .tag = 1,
                      .payload_bytes = static_cast<uint32_t>(content.size())},
                     content);
  proto::PutReply reply;
  ASSERT_TRUE(client.receive(MessageKind::put_reply, &reply));
  EXPECT_EQ(reply.outcome().code(), 0) << reply.outcome().message();
  EXPECT_EQ(honest.fetch("block", content.size()), StatusCode::kOk);
}

TEST(WireTest, a_fetch_that_is_cut_short_counts_the_frames_that_left) {
  constexpr uint64_t kBytes = 64 * kMiB;  // more than the socket buffers hold
  // By default, the node closes a peer that needs over 20 ms to read what a cancel has left.
  NodeProcess node({"--tcp-zero-copy-release-timeout-ms", "600000"});
  TestClient honest(node.endpoint(), kBytes);
  ASSERT_EQ(honest.put("long", kBytes, Durability::memory), StatusCode::kOk);
  ASSERT_EQ(honest.put("short", 1000, Durability::memory), StatusCode::kOk);
  RawClient client(node.endpoint(), node.data_port());
  client.send(MessageKind::fetch_request, 1, fetch_of(client, honest.key("long"), kBytes));
  // The client does not read the data, so frames wait in the node, and the fetch cannot end.
  ASSERT_FALSE(client.messages().receive(200));
  client.send(MessageKind::cancel_request, 1, proto::CancelRequest());
  proto::FetchReply reply;
  std::thread other([&] {
    EXPECT_TRUE(client.receive(MessageKind::fetch_reply, &reply));
    client.send(MessageKind::fetch_request, 2, fetch_of(client, honest.key("short"), 1000));
  });
  uint64_t frames = 0;  // before the frame of the second fetch
  auto frame = client.data().receive();
  for (; frame && frame->header.tag == 1; frame = client.data().receive()) ++frames;
  other.join();
  EXPECT_TRUE(frame && frame->header.tag == 2);
  EXPECT_EQ(reply.outcome().code(), static_cast<int>(StatusCode::kCancelled));
  EXPECT_EQ(reply.frames(), frames);
}
}  // namespace
}  // namespace terrace::e2e
