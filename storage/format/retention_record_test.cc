// Goal: retention survives encoding, and no bytes make the decoder fail. Method: values through
// encode and decode, every truncation of them, and random bytes.
#include "storage/format/retention_record.h"

#include <gtest/gtest.h>

#include "base/system/prng.h"

namespace terrace {
namespace {

Retention some() {
  Retention retention;
  retention.priority = RetentionPriority::high;
  retention.ttl = std::chrono::seconds(90);
  retention.pin = true;
  retention.type = "document";
  retention.turn = 7;
  retention.session = std::string(kRetentionSessionBytesMax, 's');
  return retention;
}

TEST(RetentionRecordTest, comes_back_as_it_was) {
  ASSERT_TRUE(some().validate().ok());
  const RetentionRecord kept = retention_record_of(some(), 1000);
  EXPECT_EQ(kept.expires_s, 1090u);
  const std::string bytes = encode_retention(kept);
  EXPECT_LE(bytes.size(), kRetentionRecordMax);
  size_t used = 0;
  const auto back = decode_retention(bytes + "what follows", &used);
  ASSERT_TRUE(back);
  EXPECT_EQ(*back, kept);
  EXPECT_EQ(used, bytes.size());
  for (size_t cut = 0; cut < bytes.size(); ++cut) {
    EXPECT_FALSE(decode_retention(std::string_view(bytes).substr(0, cut), &used)) << cut;
  }
  EXPECT_TRUE(retention_record_of(Retention(), 1000).plain());
}

TEST(RetentionRecordTest, limits_are_named) {
  Retention bad = some();
  bad.type = std::string(kRetentionTypeBytesMax + 1, 't');
  EXPECT_NE(bad.validate().message().find("type"), std::string::npos);
  bad = some();
  bad.session = "\n";
  EXPECT_NE(bad.validate().message().find("session"), std::string::npos);
  bad = some();
  bad.ttl = kRetentionTtlMax + std::chrono::seconds(1);
  EXPECT_NE(bad.validate().message().find("ttl"), std::string::npos);
  bad = some();
  bad.priority = static_cast<RetentionPriority>(3);
  EXPECT_NE(bad.validate().message().find("priority"), std::string::npos);
}

TEST(RetentionRecordTest, random_bytes_are_refused_or_valid) {
  Prng prng(1);
  for (int i = 0; i < 200'000; ++i) {
    std::string bytes(prng.below(kRetentionRecordMax + 8), '\0');
    for (char& c : bytes)
      c = static_cast<char>(prng.below(4) == 0 ? prng.below(256) : prng.below(3));
    size_t used = 0;
    const auto kept = decode_retention(bytes, &used);
    if (!kept) continue;
    ASSERT_LE(used, bytes.size());
    ASSERT_EQ(encode_retention(*kept), bytes.substr(0, used));
  }
}

TEST(RetentionRecordTest, a_lower_age_counts_from_the_save_and_a_higher_one_adds_nothing) {
  using std::chrono::seconds;
  RetentionRecord kept;
  kept.limit_age(seconds(60), 1000);
  kept.limit_age(seconds(25), 1041);
  EXPECT_EQ(kept.expires_s, 1025u);
  kept.limit_age(seconds(90), 1041);
  EXPECT_EQ(kept.expires_s, 1025u);
  size_t used = 0;
  EXPECT_EQ(decode_retention(encode_retention(kept), &used), kept);
}
}  // namespace
}  // namespace terrace
