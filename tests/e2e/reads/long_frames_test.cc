// Goal: a node sends long frames only to a client that asks for them, and their checksums are those
// of the format. Method: a client that reads the frames itself, and computes each checksum anew.
#include <cstring>

#include "base/system/crc32c.h"
#include "tests/e2e/harness.h"
#include "tests/e2e/raw_client.h"

namespace terrace::e2e::long_frames {
namespace {

void expect_bytes_and_checksums(const RawFrame& frame, const ChunkKey& key,
                                std::span<const std::byte> object) {
  const auto body = std::span(frame.body).subspan(frame.header.kind * kRemoteSpanBytes);
  const bool is_long = frame.payload.size() > kFramePayloadBytesMax;
  const auto deliveries =
      unpack_deliveries({reinterpret_cast<const char*>(body.data()), body.size()},
                        is_long ? kDeliveriesPerLongFrameMax : kDeliveriesPerFrameMax);
  ASSERT_TRUE(deliveries.ok()) << deliveries.status().to_string();
  std::span<const std::byte> rest = frame.payload;
  for (const Delivery& each : *deliveries) {
    EXPECT_EQ(std::memcmp(rest.data(), &object[each.object_offset], each.bytes), 0);
    uint64_t at = each.offset;
    for (const uint32_t crc : each.crcs) {
      const auto unit = static_cast<uint32_t>(at / kCrcUnitBytes);
      const auto in_unit = static_cast<uint32_t>(at % kCrcUnitBytes);
      const size_t bytes = std::min<size_t>(kCrcUnitBytes - in_unit, each.offset + each.bytes - at);
      EXPECT_EQ(crc, unit_crc(key, each.section, unit, rest.first(bytes), in_unit));
      rest = rest.subspan(bytes);
      at += bytes;
    }
  }
  EXPECT_TRUE(rest.empty());
}

TEST(LongFrames, come_only_on_request) {
  constexpr uint64_t kBytes = 10 * kMiB;
  const Fragment wanted{1000, RegionId{1}, 0, kBytes - 3000};  // both ends are inside units
  const NodeProcess node({"--dram-bytes", "64MiB", "--io-threads", "2"});
  TestClient writer(node.endpoint());
  RawClient reader(node.endpoint(), node.data_port());
  uint64_t tag = 0;
  for (const uint32_t sections : {1u, 80u}) {
    const std::string name = std::to_string(sections);
    ASSERT_EQ(put_surely(&writer, name, kBytes, sections), StatusCode::kOk);
    const std::vector<std::byte> object = TestClient::content(name, kBytes);
    for (const auto& [asked, frames] : {std::pair(0u, 10u), {4u << 20, 3u}, {~0u, 1u}}) {
      proto::FetchRequest request = fetch_of(reader, writer.key(name), kBytes);
      request.mutable_items(0)->set_fragments(pack_fragments({&wanted, 1}));
      request.set_by_object(true);
      request.set_frame_bytes(asked);
      reader.send(MessageKind::fetch_request, ++tag, request);
      for (uint64_t bytes = 0; bytes < wanted.length;) {
        const RawFrame frame = reader.data().receive(60'000).value_or(RawFrame());
        ASSERT_FALSE(frame.payload.empty());
        EXPECT_LE(frame.payload.size(), std::max(asked, kFramePayloadBytesMax));
        expect_bytes_and_checksums(frame, writer.key(name), object);
        bytes += frame.payload.size();
      }
      proto::FetchReply reply;
      ASSERT_TRUE(reader.receive(MessageKind::fetch_reply, &reply));
      EXPECT_EQ(reply.frames(), frames) << sections << " sections, " << asked;
    }
  }
}
}  // namespace
}  // namespace terrace::e2e::long_frames
