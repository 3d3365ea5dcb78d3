// Objects with retention other than the default. They are few, so their records are in tables
// beside the index. Removes objects whose TTL has passed, and counts pinned bytes against the
// limits of their namespace, their tenant and the node. Thread-confined.
#pragma once
#include <cstdint>
#include <deque>
#include <functional>
#include <set>
#include <unordered_map>
#include <utility>

#include "base/loop/loop.h"
#include "storage/catalog/catalog_observer.h"
#include "storage/catalog/store_parts.h"
#include "storage/format/retention_record.h"

namespace terrace {

class RetentionTable final : public CatalogObserver {
 public:
  explicit RetentionTable(StoreParts& store);
  /// From now on, objects expire.
  void start();
  void stop();

  void object_added(uint32_t id, const ObjectFacts& facts) override {
    if (facts.kept && !facts.kept->plain()) add(id, *facts.kept);
    limit_age(id);
  }
  void object_unlinked(uint32_t id) override;
  /// Applies the maximum age that the object's tenant has now. True: the object has expired. An
  /// object whose age is unknown counts as too old.
  bool limit_age(uint32_t id);
  /// Null if the object has the default retention.
  const RetentionRecord* find(uint32_t id) const;

  /// Logical bytes that are pinned in the namespace, or will be by running puts.
  uint64_t pinned_bytes(NamespaceId ns) const { return store_.usage.of(ns).pins_bytes; }
  /// kResourceExhausted: `bytes` more would exceed one of StoreConfig::pin_limits(quota). The
  /// message names the total and the limit.
  Status check_quota(NamespaceId ns, uint64_t bytes, uint64_t quota) const;
  /// Counts the bytes of a running put as pinned, until release().
  void reserve(NamespaceId ns, uint64_t bytes);
  void release(NamespaceId ns, uint64_t bytes);

  /// Pins or unpins a visible object. The change is durable if the object has a durable copy or may
  /// get one. Eviction respects a pin before `then` runs. Changes of one object are made one after
  /// the other. `then(OK)`: the change is complete. After an error the object is as before, but a
  /// restart may apply the change. kResourceExhausted: the namespace would have more than `quota`
  /// pinned bytes.
  void set_pin(uint32_t id, bool pin, uint64_t quota, std::function<void(Status)> then);

 private:
  void add(uint32_t id, const RetentionRecord& kept);
  void set_deadline(uint32_t id, uint32_t expires_s);
  void clear_deadline(uint32_t id);
  static constexpr size_t kBatch = 256;  // objects that expire per turn
  void arm();
  void tick();
  void expire(uint32_t id);
  struct Change {
    uint64_t generation = 0;
    bool pin = false;
    uint64_t quota = 0;
    std::function<void(Status)> then;
  };
  void begin_change(uint32_t id);
  void end_change(uint32_t id, Status result);
  void set_kept(uint32_t id, bool pin);
  void write_row(uint32_t id, std::function<void(Status)> then);

  StoreParts& store_;
  std::unordered_map<uint32_t, RetentionRecord> kept_;  // by index id
  std::set<std::pair<Nanos, uint32_t>> deadlines_;      // by the loop's clock
  std::unordered_map<uint32_t, Nanos> deadline_of_;
  std::unordered_map<uint32_t, std::deque<Change>> changes_;  // by index id; the first one runs
  Timer timer_;
  bool stopped_ = true;
};
}  // namespace terrace
