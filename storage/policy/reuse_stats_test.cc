// Goal: if there are too many objects, the most recently used ones are stored and the others are
// counted. Method: constructed scans, and random ages compared with a sort.
#include "storage/policy/reuse_stats.h"

#include <gtest/gtest.h>

#include <algorithm>

#include "base/system/prng.h"

namespace terrace {
namespace {

ReuseStats scan_of(const std::vector<Nanos>& last_uses, Nanos now, size_t objects_max) {
  UseScan scan(now, objects_max);
  do {
    for (size_t i = 0; i < last_uses.size(); ++i) {
      scan.add({i, 0, {static_cast<uint16_t>(i + 1), 0}, {}}, last_uses[i]);
    }
  } while (scan.again());
  return scan.take({});
}

TEST(UseScanTest, all_are_kept_while_there_is_room) {
  const ReuseStats memory = scan_of({seconds(90), seconds(10)}, seconds(100), 2);
  ASSERT_EQ(memory.objects.size(), 2u);
  EXPECT_EQ(memory.left_out, 0u);
  EXPECT_EQ(memory.objects[0], (ReuseStats::Object{0, 10'000, {1, 0}, {}}));
  EXPECT_EQ(memory.objects[1], (ReuseStats::Object{1, 90'000, {2, 0}, {}}));
  EXPECT_TRUE(scan_of({}, seconds(1), 2).objects.empty());
}

TEST(UseScanTest, objects_that_arrive_between_the_rounds_copy_no_others) {
  constexpr size_t kCounted = 10'000;
  const auto scan_with = [](size_t further) {
    UseScan scan(seconds(1));
    size_t objects = kCounted;
    do {
      for (size_t i = 0; i < objects; ++i) scan.add({i, 0, {1, 0}, {}}, Nanos(0));
      objects += further;
    } while (scan.again());
    return scan.take({});
  };
  const size_t capacity = scan_with(0).objects.capacity();
  EXPECT_EQ(scan_with(kCounted).objects.size(), 2 * kCounted);
  for (const size_t further : {size_t{1}, kCounted, 10 * kCounted}) {
    EXPECT_EQ(scan_with(further).objects.capacity(), capacity) << further;
  }
}

TEST(UseScanTest, ages_have_bounds) {
  const ReuseStats memory =
      scan_of({seconds(200), seconds(100) - std::chrono::hours(24 * 365)}, seconds(100), 2);
  EXPECT_EQ(memory.objects[0].age_ms, 0u) << "used while the scan ran";
  EXPECT_EQ(memory.objects[1].age_ms, ~uint32_t{0});
}

TEST(UseScanTest, the_youngest_are_kept) {
  for (uint64_t seed = 1; seed <= 50; ++seed) {
    Prng prng(seed);
    std::vector<Nanos> last_uses(1 + prng.below(2000));
    const Nanos now = std::chrono::hours(2000);
    for (Nanos& each : last_uses) {
      each = now - milliseconds(prng.next() >> (32 + prng.below(30)));
    }
    const size_t room = 1 + prng.below(last_uses.size());
    const ReuseStats memory = scan_of(last_uses, now, room);
    ASSERT_EQ(memory.objects.size(), room) << "seed " << seed;
    EXPECT_EQ(memory.left_out, last_uses.size() - room);
    uint32_t oldest = 0;
    for (const ReuseStats::Object& each : memory.objects) oldest = std::max(oldest, each.age_ms);
    std::sort(last_uses.begin(), last_uses.end(), std::greater<>());
    const Nanos wanted = now - last_uses[room - 1];
    // Ages have a resolution of a quarter of an octave.
    EXPECT_LE(milliseconds(oldest), wanted + wanted / 4 + milliseconds(1)) << "seed " << seed;
  }
}
}  // namespace
}  // namespace terrace
