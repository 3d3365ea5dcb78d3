// One copy of an object in the shared tier. Values.
#pragma once
#include <cstdint>
#include <memory>
#include <utility>

#include "storage/shared/segments/segment_catalog.h"

namespace terrace {

struct SharedCopy {
  static SharedCopy in_segment(SegmentCopy copy) {
    const SharedName name{copy.segment->name.tags.ns, copy.object().key, copy.generation()};
    return {name, std::move(copy.segment), copy.member};
  }
  SharedPlace place() const {
    return segment == nullptr ? SharedPlace::of_object_file(name) : segment->place_of(member);
  }

  SharedName name;
  /// Null: the copy is an object file, as releases up to 0.4.0 wrote them.
  std::shared_ptr<const SegmentIndex> segment{};
  uint32_t member = 0;
};
}  // namespace terrace
