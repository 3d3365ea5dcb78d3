// Writes objects that are only in DRAM to NVMe, in the background. Small objects are written in
// batches. Thread-confined.
#pragma once
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <unordered_map>
#include <utility>
#include <vector>

#include "base/limits.h"
#include "storage/catalog/catalog_observer.h"
#include "storage/catalog/dram_copies.h"
#include "storage/index/index.h"
#include "storage/placement/nvme_writer.h"

namespace terrace {

class Arena;
class FirstUseVerifier;
class NvmeWriteAdmission;
class ObjectCatalog;
class Relocator;
class RetentionTable;
class SectorMemory;

class WriteBack final : public CatalogObserver {
 public:
  using Then = std::function<void(Status)>;
  /// All outlive the object. The functions are those of write_spec.h and StoreParts.
  struct Parts {
    Index* index;
    const DramCopies* dram_copies;
    ObjectCatalog* catalog;
    const RetentionTable* retention;
    const Arena* arena;
    NvmeTier* nvme;
    RowQueue* rows;
    NvmeWriteAdmission* admission;
    NvmeWriter* nvme_writer;
    FirstUseVerifier* first_use;
    Relocator* relocator;
    StoreMetrics* metrics;
    const Clock* clock;
    bool flush;  // as StoreConfig::flush_before_acknowledge
    std::function<StatusOr<NvmeWriteSpec>(uint32_t id, bool durable, IoPriority)> write_spec_of;
    std::function<std::optional<uint16_t>(uint32_t id)> device_for;
    std::function<void(Task)> later;
    Task space_changed;
  };
  explicit WriteBack(Parts parts) : parts_(std::move(parts)), index_(*parts_.index) {}

  /// Queues an object that is only in DRAM for writing to NVMe. Does nothing if the object is
  /// already queued, being written or on NVMe. `urgent`: puts it at the head of the queue.
  void write_back(uint32_t id, bool urgent);
  /// The same for a new object, not urgent, if its value justifies the write.
  void write_through(uint32_t id);
  /// The same for a block of an engine's prompt. One that seldom returns waits in DRAM instead.
  void write_or_defer(uint32_t id);
  /// The same on a later turn, for objects that NVMe has admitted after their puts.
  void write_admitted(const std::vector<uint32_t>& ids);
  /// Makes the object durable. `then(OK)`: it survives a power cut. kNotFound: it was removed
  /// meanwhile. Other errors: as NvmeWriteSpec::done or Relocator::relocate.
  void make_durable(uint32_t id, Then then);
  /// Called when the object's NVMe copy was removed for good. Writes the object again if a caller
  /// of make_durable() waits for it.
  void resume(uint32_t id);
  /// Queues every object that is only in DRAM, if it is wanted or pinned. For closing the store.
  /// `admit` is EvictionPolicy::admit(). With it a prefix goes first, so a kill leaves whole ones.
  void write_back_all(const std::function<bool(uint32_t id)>& is_wanted,
                      const std::function<std::vector<uint32_t>(uint32_t id)>& admit);
  /// True if the queue has not been empty for so long: the device is slower than the puts.
  bool behind(Nanos since = milliseconds(200)) const;
  bool idle() const { return writing_bytes_ == 0 && queue_.empty(); }

  void nvme_copy_lost(uint32_t id) override { write_back(id, true); }
  void object_unlinked(uint32_t id) override;

 private:
  static constexpr uint32_t kJobsPerDevice = 8;  // a job is an object or a batch of small ones
  static constexpr uint64_t kSmallBytes = 256 * kKiB;
  static constexpr uint64_t kBatchBytes = kMiB;
  static constexpr uint64_t kPinnedShare = 4;  // writes may pin 1 / this of DRAM
  struct Item {
    uint32_t id = 0;
    uint64_t generation = 0;
  };
  struct Batch;

  uint64_t jobs_max() const { return kJobsPerDevice * parts_.metrics->device_count.get(); }
  uint64_t jobs_max_for(const Item& item) const;
  void pump();
  void pump_soon();
  void pump_later();
  bool still_wanted(const Item& item);
  void begin(uint32_t id);
  void start_write(uint32_t id, bool durable, IoPriority priority);
  void write(uint32_t id, bool durable, IoPriority priority);
  void write_done(uint32_t id, StatusOr<NvmeCopy> result);
  /// Called when the write of one object has ended, alone or in a batch.
  void written(uint32_t id, StatusOr<NvmeCopy> result);
  void put_durable_row(uint32_t id, Then then);

  // Batches.
  bool small(const Item& item) const;
  size_t batch_size() const;
  bool start_batch(size_t count);
  void gather(Batch* batch);
  void write_batch(const std::shared_ptr<Batch>& batch);
  void batch_failed(const std::shared_ptr<Batch>& batch, const Status& why);
  void put_rows(const std::shared_ptr<Batch>& batch);
  void row_put(uint32_t id, uint64_t generation, const std::shared_ptr<NvmeSpace>& space,
               uint32_t header_crc, const Status& result);

  const Parts parts_;
  Index& index_;
  std::deque<Item> queue_;
  Nanos caught_up_{0};          // when the queue was last empty
  uint32_t running_ = 0;        // running jobs
  uint64_t writing_bytes_ = 0;  // of their objects, until the rows are written
  std::vector<std::shared_ptr<SectorMemory>> batch_memory_;  // of finished batches, for reuse
  bool pump_pending_ = false;
  std::unordered_map<uint32_t, std::vector<Then>> waiting_;  // callers of make_durable(), by object
};
}  // namespace terrace
