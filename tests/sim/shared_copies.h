// Objects in a shared medium, written without a store. Their bytes follow from a number. Any
// thread.
#pragma once
#include <gtest/gtest.h>

#include <algorithm>
#include <cstring>
#include <list>
#include <memory>
#include <vector>

#include "base/limits.h"
#include "base/system/crc32c.h"
#include "base/system/prng.h"
#include "storage/shared/medium/shared_object.h"
#include "storage/shared/segments/segment_files.h"

namespace terrace::testing {

/// The name of copy `n`. The copies belong to three namespaces in turn.
inline SharedName copy_name(uint64_t n, uint64_t logical_bytes) {
  SharedName out;
  Prng(n + 1).fill(out.key.digest);
  Prng(n % 3 + 100).fill(out.ns.digest);
  out.generation = SharedGeneration::of(1'700'000'000, logical_bytes);
  return out;
}

/// An object with sections of these sizes in bytes, and its memory. Its key is that of copy `n`.
struct SampleObject {
  SampleObject(uint64_t n, const std::vector<uint64_t>& sections) {
    ObjectHeader& header = object.header;
    for (const uint64_t bytes : sections) {
      header.sections.push_back({SectionKind::raw, Codec::identity, 0, bytes});
    }
    name = copy_name(n, total_bytes(header.sections));
    header.key = name.key;
    const ObjectLayout layout(0, header);
    data.resize(layout.stored_bytes());
    for (uint32_t s = 0; s < sections.size(); ++s) {
      const auto section = std::span(data).subspan(layout.section_offset(s), sections[s]);
      Prng(n * 100 + s).fill(section);
      for (uint32_t u = 0; u < units_of(section.size()); ++u) {
        const auto rest = section.subspan(size_t{u} * kCrcUnitBytes);
        const size_t unit = std::min<size_t>(kCrcUnitBytes, rest.size());
        header.unit_crcs.push_back(unit_crc(name.key, s, u, rest.first(unit)));
      }
    }
    object.data = {{data.data(), data.size()}};
  }
  SampleObject(const SampleObject&) = delete;
  SampleObject& operator=(const SampleObject&) = delete;

  /// As releases up to 0.4.0 did.
  Status publish_object_file(SharedMedium* medium) const {
    const ObjectHeader header = shared_header_of(object.header, name);
    std::vector<std::byte> head(header_bytes(header, 0));
    encode(header, head);
    const iovec pieces[] = {{head.data(), head.size()}, object.data.front()};
    return medium->publish(shared_path(name), pieces);
  }

  SharedName name;
  SegmentObject object;
  std::vector<std::byte> data;
};

/// Publishes copy `n` as an object file.
inline SharedName publish_copy(SharedMedium* medium, uint64_t n,
                               const std::vector<uint64_t>& sections) {
  const SampleObject sample(n, sections);
  EXPECT_TRUE(sample.publish_object_file(medium).ok());
  return sample.name;
}

/// Publishes a segment file with `count` objects of this size, from number `first` on. No manifest
/// names it. Null: the medium has failed.
inline std::shared_ptr<const SegmentIndex> publish_segment(SharedMedium* medium,
                                                           const SegmentTags& tags, uint64_t first,
                                                           uint64_t count, uint64_t bytes) {
  std::list<SampleObject> samples;
  std::vector<const SegmentObject*> objects;
  for (uint64_t n = first; n < first + count; ++n) {
    objects.push_back(&samples.emplace_back(n, std::vector{bytes}).object);
  }
  std::shared_ptr<const SegmentIndex> index;
  return write_segment(medium, tags, false, objects, &index).ok() ? index : nullptr;
}

/// An index without a file. Its objects of 4 KiB are the units from `first_unit` on, and follow
/// `before`. The key of each begins with its unit.
inline std::shared_ptr<const SegmentIndex> sample_index(uint64_t id, uint32_t published_s,
                                                        uint64_t first_unit, uint32_t count,
                                                        uint64_t before = 0) {
  SegmentIndex index;
  index.name = {{}, SegmentId{id}, published_s, count};
  for (uint64_t unit = first_unit; unit < first_unit + count; before = unit++) {
    SegmentMember& member = index.members.emplace_back();
    std::memcpy(member.key.digest.data(), &unit, sizeof(unit));
    member.logical_bytes = member.header_bytes = member.data_bytes = kSectorBytes;
    member.position = {UnitKind::run, unit, before};
  }
  index.place_members();
  return std::make_shared<const SegmentIndex>(std::move(index));
}
}  // namespace terrace::testing
