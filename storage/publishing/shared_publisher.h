// Publishes objects of this node in the shared tier. The bytes come from DRAM, or from NVMe if the
// object is not in DRAM. Thread-confined.
#pragma once
#include <array>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>

#include "storage/catalog/store_parts.h"
#include "storage/shared/shared_tier.h"

namespace terrace {

class SharedPublisher {
 public:
  using Then = std::function<void(Status)>;
  explicit SharedPublisher(StoreParts& store) : store_(store) {}

  /// Gives the object a durable copy. `then` always runs, as SharedSource::then. An object whose
  /// durable copy is young and still there is not published again. kDataLoss: this node's copy was
  /// damaged and is quarantined.
  void share(uint32_t id, Then then);
  /// Publishes the objects in the background, in common files and in this order. `each` runs once
  /// for each object, with such a result.
  void share_together(std::span<const uint32_t> ids,
                      const std::function<void(uint32_t id, const Status&)>& each);
  /// False while so many bytes from NVMe are being published that share_together() should wait.
  bool has_room() const {
    return source_bytes_[static_cast<size_t>(SharedPriority::background)] < kSourceBytesMax;
  }

 private:
  /// Limit for each priority, so that background demotion does not block puts. A single object, or
  /// a single call of share_together(), may exceed it.
  static constexpr uint64_t kSourceBytesMax = uint64_t{256} << 20;
  struct Sharing;
  struct Group;
  void add(uint32_t id, const std::shared_ptr<Group>& group, Then then);
  bool lasts(const SharedCopy& copy, uint32_t id) const;
  void find_source(const std::shared_ptr<Sharing>& sharing);
  void read_nvme(const std::shared_ptr<Sharing>& sharing);
  void nvme_read(const std::shared_ptr<Sharing>& sharing);
  /// The object has its bytes, or `result` says why not.
  void arrive(const std::shared_ptr<Sharing>& sharing, const Status& result);
  void end(const std::shared_ptr<Sharing>& sharing, const Status& result);

  StoreParts& store_;
  std::array<uint64_t, 2> source_bytes_{};  // read from NVMe for publishing, by SharedPriority
};
}  // namespace terrace
