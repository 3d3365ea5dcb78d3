// Writes the deliveries of a frame one by one, in the form that unpack_deliveries() reads.
#pragma once
#include <cstring>
#include <span>
#include <string>

#include "base/bytes.h"
#include "proto/message_kind.h"

namespace terrace {

class DeliveryWriter {
 public:
  /// The numbers are estimates, which save allocations.
  DeliveryWriter(size_t deliveries, size_t units) {
    out_.reserve(sizeof(count_) + deliveries * sizeof(Fields) + units * sizeof(uint32_t));
    out_.u32(0);
  }
  /// `crcs` stand in for those of `delivery`.
  void add(const Delivery& delivery, std::span<const uint32_t> crcs) {
    const Fields fields{delivery.item,   delivery.section,
                        delivery.offset, delivery.object_offset,
                        delivery.bytes,  static_cast<uint32_t>(delivery.tier)};
    out_.raw(&fields, sizeof(fields));
    out_.raw(crcs.data(), crcs.size_bytes());
    ++count_;
  }
  std::string take() {
    std::string bytes = out_.take();
    std::memcpy(bytes.data(), &count_, sizeof(count_));
    return bytes;
  }

 private:
  struct Fields {
    uint32_t item, section;
    uint64_t offset, object_offset;
    uint32_t bytes, tier;
  };
  static_assert(sizeof(Fields) == 32, "as on the wire");
  ByteWriter out_;
  uint32_t count_ = 0;
};
}  // namespace terrace
