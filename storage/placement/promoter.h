// Reads objects from NVMe or HBM into DRAM in the background. Thread-confined.
#pragma once
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <unordered_map>
#include <vector>

#include "storage/catalog/catalog_observer.h"
#include "storage/catalog/store_parts.h"

namespace terrace {

class Promoter final : public CatalogObserver {
 public:
  using Then = std::function<void(Status)>;
  explicit Promoter(StoreParts& store) : store_(store) {}

  /// Reads an object into DRAM. `then` runs on a later turn. OK: the object is in DRAM. Errors:
  /// kResourceExhausted (no space, or too many objects wait), kNotFound, kUnavailable (the store is
  /// closing), or the device's error.
  void promote(uint32_t id, Then then);
  /// Makes `space`, which holds the object's verified bytes, its DRAM copy. The hot part of a cold
  /// part is promoted too.
  void attach(uint32_t id, const std::shared_ptr<ArenaSpace>& space);
  /// Answers the callers of promote() that wait for the object: it is in DRAM, or `result` says why
  /// not.
  void arrived(uint32_t id, const Status& result);
  /// Answers all waiting callers with kUnavailable. Running promotions end normally.
  void stop();
  bool idle() const { return running_ == 0; }
  void object_unlinked(uint32_t id) override { arrived(id, StatusCode::kNotFound); }

  /// Bytes that storage/requests/read_promotion.h is now reading into DRAM.
  uint64_t incoming_bytes = 0;

 private:
  static constexpr uint32_t kRunningMax = 2;
  static constexpr size_t kQueueMax = 1024;
  struct Item {
    uint32_t id = 0;
    uint64_t generation = 0;
  };

  void queue(uint32_t id);
  void pump();
  void start(uint32_t id);
  void end(uint32_t id, const std::shared_ptr<ArenaSpace>& space, const Status& result);

  StoreParts& store_;
  std::deque<Item> queue_;
  uint32_t running_ = 0;
  std::unordered_map<uint32_t, std::vector<Then>> waiting_;  // by object
};
}  // namespace terrace
