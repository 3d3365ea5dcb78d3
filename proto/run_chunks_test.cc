#include "proto/run_chunks.h"

#include <gtest/gtest.h>

#include <functional>

#include "base/bytes.h"
#include "base/cold_key.h"
#include "base/identity.h"
#include "base/limits.h"
#include "proto/data.pb.h"

namespace terrace {
namespace {

std::string packed_texts(const std::vector<std::string>& texts) {
  ByteWriter out;
  for (const std::string& text : texts) out.text(text);
  return out.take();
}

std::string packed_numbers(const std::vector<uint32_t>& numbers) {
  ByteWriter out;
  for (const uint32_t number : numbers) out.u32(number);
  return out.take();
}

proto::ChunksBehindRuns two_runs() {
  proto::ChunksBehindRuns message;
  message.set_ranges(packed_numbers({0, 3, 2, 2}));
  message.set_names(packed_texts({"a", "bb", "", "dddd"}));
  message.set_suffixes(packed_texts({"", "/1"}));
  message.set_fingerprint(std::string(sizeof(ChunkKey), '\0'));
  message.set_salt("tenant");
  return message;
}

TEST(RunChunksTest, the_keys_are_the_raw_keys_of_each_name_with_each_suffix) {
  std::vector<ChunkKey> right;
  for (const char* raw_key : {"", "dddd", "/1", "dddd/1"}) {
    KeyParts parts;
    parts.salt = "tenant";
    parts.kind = KeyKind::raw;
    parts.extra = raw_key;
    right.push_back(key_of(parts));
  }
  EXPECT_EQ(*keys_of_run(two_runs(), 1), right);
}

TEST(RunChunksTest, the_cold_parts_of_a_shard_follow_its_chunks) {
  proto::ChunksBehindRuns message = two_runs();
  const std::vector<ChunkKey> hot = *keys_of_run(message, 1);
  message.set_with_cold(true);
  const std::vector right{hot[0], hot[1], cold_key(hot[0]), cold_key(hot[1]),
                          hot[2], hot[3], cold_key(hot[2]), cold_key(hot[3])};
  EXPECT_EQ(*keys_of_run(message, 1), right);
}

TEST(RunChunksTest, a_malformed_message_is_refused) {
  using Message = proto::ChunksBehindRuns;
  const std::string too_long(kRawKeyBytesMax + 1, 'x');
  const std::vector<std::function<void(Message*)>> faults = {
      [](Message* message) { message->mutable_ranges()->pop_back(); },
      [](Message* message) {
        message->set_ranges(packed_numbers({0, 0, 2, 3}));
      },
      [](Message* message) {
        message->set_ranges(packed_numbers({0, 0, 0, UINT32_MAX}));
      },
      [](Message* message) {
        message->set_ranges(packed_numbers({0, 0, UINT32_MAX, 1}));
      },
      [](Message* message) {
        message->set_with_cold(true);
        message->set_suffixes(packed_texts(std::vector<std::string>(kKeysPerRequestMax / 4 + 1)));
      },
      [](Message* message) { message->mutable_names()->pop_back(); },
      [](Message* message) { message->mutable_suffixes()->pop_back(); },
      [](Message* message) { message->mutable_fingerprint()->pop_back(); },
      [](Message* message) { message->clear_fingerprint(); },
      [&](Message* message) { message->set_salt(too_long); },
      [&](Message* message) { message->set_suffixes(packed_texts({too_long})); },
      [](Message* message) {
        message->set_suffixes(packed_texts(std::vector<std::string>(kKeysPerRequestMax / 2 + 1)));
      }};
  for (size_t i = 0; i < faults.size(); ++i) {
    Message message = two_runs();
    faults[i](&message);
    EXPECT_EQ(keys_of_run(message, 1).status().code(), StatusCode::kInvalidArgument) << i;
  }
}
}  // namespace
}  // namespace terrace
