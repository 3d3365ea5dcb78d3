// Goal: manifests survive their encoding, and merge to the same result in any order. Compactions
// keep them few, and their work does not grow with the history. Method: seeded records.
#include "storage/shared/segments/manifest.h"

#include <gtest/gtest.h>

#include "tests/sim/shared_copies.h"

namespace terrace {
namespace {

Manifest random_manifest(Prng* random) {
  Manifest manifest;
  for (int i = 0; i < 6; ++i) {
    const uint64_t id = random->below(10);
    SegmentRecord record{.used_s = static_cast<uint32_t>(random->below(100))};
    if (random->chance(50)) record.index = testing::sample_index(id, 50, 10 * id + 1, 8);
    if (random->chance(40)) record.erased = {static_cast<uint32_t>(random->below(8))};
    record.is_removed = random->chance(10);
    manifest[SegmentId{id}].merge(record);
  }
  return manifest;
}

TEST(ManifestTest, the_order_and_repetition_of_merges_do_not_matter) {
  for (uint64_t seed = 0; seed < 200; ++seed) {
    Prng random(seed);
    std::vector<Manifest> parts(4);
    for (Manifest& part : parts) part = random_manifest(&random);
    Manifest forward, backward;
    for (const Manifest& part : parts) merge_into(&forward, part);
    for (const size_t i : {3u, 1u, 2u, 1u, 0u, 3u}) {
      merge_into(&backward, *decode_manifest(encode_manifest(parts[i])));
    }
    ASSERT_EQ(encode_manifest(forward), encode_manifest(backward)) << seed;
    for (const Manifest& part : parts) {
      for (const auto& [id, record] : part) {
        const SegmentRecord& merged = forward.at(id);
        EXPECT_TRUE(merged.is_removed || !record.is_removed);
        if (merged.is_removed) continue;
        EXPECT_GE(merged.used_s, record.used_s);
        EXPECT_TRUE(std::ranges::includes(merged.erased, record.erased));
      }
    }
  }
}

TEST(ManifestTest, each_damaged_byte_and_each_cut_is_noticed) {
  Prng random(1);
  std::string bytes = encode_manifest(random_manifest(&random));
  for (size_t at = 0; at < bytes.size(); ++at) {
    ASSERT_FALSE(decode_manifest(bytes.substr(0, at)).ok()) << at;
    bytes[at] = static_cast<char>(~bytes[at]);
    ASSERT_EQ(decode_manifest(bytes).status().code(), StatusCode::kDataLoss) << at;
    bytes[at] = static_cast<char>(~bytes[at]);
  }
}

TEST(ManifestTest, other_names_are_no_manifests) {
  const ManifestName name{100, 7};
  EXPECT_EQ(manifest_path(name), "manifests/0000000000000007.0000000000000064");
  EXPECT_EQ(parse_manifest_name("0000000000000007.0000000000000064"), name);
  for (const char* text : {"README", "0000000000000007.0000000000000000",
                           "0000000000000007.ffffffffffffffff", "0000000000000007.", "."}) {
    EXPECT_FALSE(parse_manifest_name(text)) << text;
  }
}

/// The bytes that compactions write for each byte of so many manifests. The medium holds the
/// records of `live_max` of them.
double rewrites_of_each_byte(uint64_t writes, uint64_t live_max) {
  std::vector<ManifestName> names;
  uint64_t rewritten = 0;
  for (uint64_t n = 0; n < writes; ++n) {
    names.push_back({1, n});
    std::ranges::sort(names);
    const std::vector<ManifestName> inputs = plan_compaction(names);
    if (inputs.empty()) continue;
    uint64_t bytes = 0;
    for (const ManifestName& input : inputs) bytes += input.bytes;
    names.erase(names.begin(), names.begin() + std::ssize(inputs));
    names.push_back({std::min(bytes, live_max), n});
    rewritten += names.back().bytes;
    EXPECT_LE(names.size(), kManifestsMax / 2);
  }
  return static_cast<double>(rewritten) / static_cast<double>(writes);
}

TEST(ManifestTest, compaction_does_not_grow_with_the_history) {
  const double shorter = rewrites_of_each_byte(20'000, 4000);
  EXPECT_LT(rewrites_of_each_byte(200'000, 4000), 1.1 * shorter);
  EXPECT_LT(shorter, 20);
}
}  // namespace
}  // namespace terrace
