// Moves the NVMe copy of an object to another device, or to another part of its device, through
// DRAM. This serves to empty a device, to make one smaller, and when a device does not answer. An
// object has an NVMe copy at any time, and its row names that copy. Thread-confined.
#pragma once
#include <functional>
#include <optional>
#include <unordered_set>
#include <utility>

#include "storage/catalog/store_parts.h"
#include "storage/nvme/nvme_space.h"

namespace terrace {

class Relocator {
 public:
  using Then = std::function<void(Status)>;
  explicit Relocator(StoreParts& store) : store_(store) {}

  /// `then` runs on a later turn. Errors: kNotFound; kFailedPrecondition (a write of the object
  /// runs); kResourceExhausted (no space in DRAM, or on the other devices); or the device's error.
  void relocate(uint32_t id, Then then) { copy(id, std::nullopt, std::move(then)); }
  /// The same to another device, and the old copy stays as the object's spare copy.
  void duplicate(uint32_t id, Then then);
  /// Whether relocate() or duplicate() runs for the object.
  bool is_copying(uint32_t id) const { return copying_.contains(id); }
  /// Frees the spare copy. Errors: kFailedPrecondition as above, or that of the index.
  void drop_spare(uint32_t id, Then then);

 private:
  /// The device for a duplicate; nullopt: the object moves.
  using Second = std::optional<uint16_t>;
  Status check_idle(uint32_t id) const;
  void refuse(Then then, Status why);
  void copy(uint32_t id, Second second, Then then);
  void write(uint32_t id, Second second, const Then& then);
  void write_row(uint32_t id, const Then& then, const Status& result);
  Status replace(uint32_t id, const StatusOr<NvmeCopy>& copy, bool keep_old);
  void end(uint32_t id, const Then& then, const Status& result);

  StoreParts& store_;
  std::unordered_set<uint32_t> copying_;
};
}  // namespace terrace
