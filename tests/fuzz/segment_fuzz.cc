// Goal: no bytes crash the parsers of the shared tier's manifests, indexes and names. Method: the
// fuzzer supplies the checksum of a manifest. What the parser accepts must survive its own
// encoding, and a catalog and a sweeper then use it.
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <string>

#include "base/check.h"
#include "base/system/crc32c.h"
#include "storage/shared/segments/eviction_order.h"
#include "storage/shared/segments/range_reads.h"
#include "storage/shared/segments/segment_catalog.h"

namespace terrace {
namespace {

SegmentIndex fuzzed_index() {
  SegmentIndex index;
  index.name = {{}, SegmentId{1}, 1'800'000'000, 2};
  index.members = {{{}, 100, 4096, 4096, 0, {UnitKind::run, 1, 0}},
                   {{}, 5000, 8192, 8192, 0, {UnitKind::checkpoint, 2, 1}}};
  index.place_members();
  return index;
}

void use_manifest(const Manifest& manifest) {
  const std::string bytes = encode_manifest(manifest);
  TERRACE_CHECK(encode_manifest(*decode_manifest(bytes)) == bytes);
  SegmentCatalog catalog(3);
  for (const auto& [id, record] : manifest) catalog.add(id, record);
  for (const RankedSegment& file : eviction_order(manifest)) {
    const SegmentIndex& index = *file.record->index;
    (void)catalog.find(index.name.tags.ns, index.place_of(0).name.key);
    TERRACE_CHECK(range_of_member(index, 0, kSectorBytes).first == 0);
  }
  for (const auto& [id, record] : manifest) catalog.release(id);
  TERRACE_CHECK(catalog.objects() == 0 && catalog.bytes() == 0);
}
}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const uint8_t* data, size_t size) {
  const std::string bytes(reinterpret_cast<const char*>(data), size);
  ByteWriter with_crc(bytes);
  with_crc.u32(crc32c(bytes));
  if (const StatusOr<Manifest> manifest = decode_manifest(with_crc.take()); manifest.ok()) {
    use_manifest(*manifest);
  }
  if (const auto name = name_in_segment_head(bytes)) (void)decode_segment_head(bytes, *name);
  if (const auto name = parse_segment_name({}, bytes)) {
    TERRACE_CHECK(segment_path(*name).ends_with(bytes));
  }
  if (const auto name = parse_manifest_name(bytes)) {
    TERRACE_CHECK(manifest_path(*name).ends_with(bytes));
  }
  (void)erased_members({bytes});
  return 0;
}

extern "C" size_t TerraceFuzzSeed(size_t i, uint8_t* out, size_t out_max) {
  const auto index = std::make_shared<const SegmentIndex>(fuzzed_index());
  const std::string manifest = encode_manifest(
      {{SegmentId{1}, {.index = index, .erased = {1}}}, {SegmentId{2}, {.is_removed = true}}});
  const std::string path = segment_path(index->name);
  const std::string seeds[] = {manifest.substr(0, manifest.size() - sizeof(uint32_t)),
                               encode_segment_head(*index), path.substr(path.rfind('/') + 1),
                               erased_markers({1, 2}).front()};
  if (i >= std::size(seeds)) return 0;
  const std::string& bytes = seeds[i];
  TERRACE_CHECK(bytes.size() <= out_max);
  std::copy(bytes.begin(), bytes.end(), out);
  return bytes.size();
}
}  // namespace terrace
