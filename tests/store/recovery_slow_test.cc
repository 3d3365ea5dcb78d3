// Goal: a store recovers a million objects within five seconds, and a full tier of 6 TB with
// default limits. Method: the test writes their rows through the metadata store, and then opens a
// store. It prints the figures of tools/bench/measurements.md.
#include <gtest/gtest.h>

#include <malloc.h>
#include <unistd.h>

#include <fstream>
#include <memory>
#include <vector>

#include "storage/chunk_store.h"
#include "tests/sim/store_world.h"

namespace terrace {
namespace {
using testing::StoreWorld;
using testing::Waiting;

MetadataRow row_at(uint64_t number, uint32_t sectors, ExtentMap* space) {
  MetadataRow row;
  row.ns = NamespaceId{1};
  row.generation = 1 + number;
  row.logical_bytes = uint64_t{sectors - 1} * 4096;
  row.stored_bytes = uint64_t{sectors} * 4096;
  row.sections = 1;
  row.header_crc = 1;
  row.header_bytes = 4096;
  row.extents = *space->allocate(row.stored_bytes);
  return row;
}

uint64_t resident_bytes() {
  ::malloc_trim(0);
  uint64_t pages = 0;
  std::ifstream("/proc/self/statm") >> pages >> pages;
  return pages * static_cast<uint64_t>(::getpagesize());
}

void expect_recovery(uint64_t rows, uint32_t sectors, double seconds_max) {
  const uint64_t bytes = (rows * sectors * 4096 / kGiB * 33 / 32 + 2) * kGiB;
  StoreWorld world(4, bytes);
  world.metadata_options.cache_bytes = 16 * kMiB;
  world.metadata_options.write_buffer_bytes = 8 * kMiB;
  {
    auto metadata = *MetadataStore::open(world.metadata_options, world.loop.get());
    ASSERT_TRUE(metadata->reserve_generations(10'000'000).ok());
    std::vector<std::unique_ptr<Waiting>> puts;
    Prng prng(1);
    ExtentMap space(kMiB, bytes - kMiB);
    for (uint64_t n = 0; n < rows; ++n) {
      MetadataRow row = row_at(n, sectors, &space);
      prng.fill(row.key.digest);
      puts.push_back(std::make_unique<Waiting>());
      ASSERT_TRUE(metadata->put(row, false, puts.back().get()).ok());
      while (puts.size() >= 4096) {
        world.loop->turn(milliseconds(1));
        std::erase_if(puts, [](const auto& put) { return put->over(); });
      }
    }
    while (!puts.empty()) {
      world.loop->turn(milliseconds(1));
      std::erase_if(puts, [](const auto& put) { return put->over(); });
    }
  }
  const uint64_t before = resident_bytes();
  const SystemClock clock;
  const Nanos begin = clock.now();
  ASSERT_TRUE(world.start().ok());
  const double took = static_cast<double>((clock.now() - begin).count()) / 1e9;
  std::cout << rows << " objects: " << took << " s, " << (resident_bytes() - before) / kMiB
            << " MiB\n";
  EXPECT_EQ(world.store->metrics().recovered_objects.get(), rows);
  EXPECT_LT(took, seconds_max);
}

TEST(RecoverySlowTest, a_million_rows_come_back_in_five_seconds) {
  expect_recovery(1'000'000, 2, 5);
}

TEST(RecoverySlowTest, six_terabytes_of_a_70b_model_come_back) {
  constexpr uint64_t kSectors = 6'000'000'000'000 / 4096;
  constexpr uint32_t kRun = 2561, kBlock = 161;  // sectors on one of 8 ranks, with the header
  expect_recovery(kSectors / kRun, kRun, 5);
  expect_recovery(kSectors / kBlock, kBlock, 45);
}
}  // namespace
}  // namespace terrace
