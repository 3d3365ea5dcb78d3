// Writes an object from the arena to a device. The order is: allocate space, write the data, flush,
// write the row. So a row never names data that a power cut could lose. Thread-confined.
#pragma once
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <vector>

#include "base/prompt_position.h"
#include "storage/dram/arena.h"
#include "storage/format/object_format.h"
#include "storage/format/retention_record.h"
#include "storage/nvme/device_queue.h"
#include "storage/nvme/nvme_space.h"

namespace terrace {

class NvmeTier;
class RowQueue;

/// The data of an object that is written to the device while the rest of it still arrives. The put
/// and the running writes share this object. Space that no row names is free again when the last of
/// them releases it.
struct EarlyWrite {
  std::shared_ptr<NvmeSpace> space;
  std::shared_ptr<ArenaSpace> source;
  uint32_t running = 0;
  Status status;               // the first error
  bool withheld = false;       // a medium error occurred, and the space is withheld
  std::function<void()> idle;  // runs once, when no write runs any more
};

struct NvmeWriteSpec {
  ObjectHeader header;  // the writer fills in the extents
  uint64_t header_bytes = 0;
  uint64_t logical_bytes = 0;
  std::shared_ptr<ArenaSpace> source;
  std::shared_ptr<EarlyWrite> early;  // has got all of the data; null if there was no early write
  bool durable = false;
  /// `source` has no header yet. The writer may build its own there, so that header and data share
  /// a request.
  bool header_unused = false;
  /// A row of this generation already names a good copy, which must stay if the new copy cannot be
  /// written. If writing the new row fails, the row may name either copy. Both are correct, and the
  /// space of the new one is withheld until a restart.
  bool has_row = false;
  std::optional<RetentionRecord> kept;  // the current retention; nullopt: as in the header
  PromptPosition position;
  std::optional<uint16_t> device;  // as in NvmeTier::allocate_on()
  /// Called just before the row is queued; false stops the write. Empty: always wanted. This keeps
  /// an object that was erased meanwhile from overwriting the row of a newer object of the same
  /// name. Rows are written in the order in which they are queued, so a row that was queued before
  /// the erase does no harm.
  std::function<bool()> wanted;
  IoPriority priority = IoPriority::background;
  /// Runs once, on a later turn. Errors: kResourceExhausted (no space now, or the object is too
  /// large for every device), kNotFound (no longer wanted), or an error of the device or the
  /// metadata store.
  std::function<void(StatusOr<NvmeCopy>)> done;
};

class NvmeWriter {
 public:
  static constexpr size_t kWaitingMax = 4096;
  /// All outlive the writer.
  struct Parts {
    NvmeTier* nvme;
    RowQueue* rows;
    StoreMetrics* metrics;
    const Clock* clock;
    bool flush;                       // as StoreConfig::flush_before_acknowledge
    std::function<void(Task)> later;  // runs a task on a later turn
    Task needs_space;                 // a write has taken space, or waits for it
  };
  explicit NvmeWriter(Parts parts) : parts_(std::move(parts)) {}

  /// Begins to write an object. `spec.done` gets the result.
  void start(NvmeWriteSpec spec);
  /// Allocates space on a device for the data of `source`. write_early() writes it piece by piece,
  /// before start(). Null if there is no space now, or other writes wait for it.
  std::shared_ptr<EarlyWrite> begin_early(const std::shared_ptr<ArenaSpace>& source,
                                          std::optional<uint16_t> device);
  /// Writes [offset, offset + bytes) of the source, which is complete and does not change any more.
  /// Both are multiples of 4 KiB.
  void write_early(const std::shared_ptr<EarlyWrite>& early, uint64_t offset, uint64_t bytes);
  /// Tries the waiting writes again. Called when space may have become free, and when the tier may
  /// have become smaller. True: some wait no longer.
  bool retry();
  /// Called when eviction can free nothing. The first waiting write ends with kResourceExhausted.
  void give_up_first();
  /// Bytes that the first so many waiting writes need; 0 if none waits.
  uint64_t wanted_bytes(size_t writes = 1) const;
  /// The device on which the first waiting write needs them; nullopt: on any.
  std::optional<uint16_t> wanted_device() const;
  bool idle() const { return running_ == 0; }

 private:
  struct Job;
  /// The object is larger than any device that takes objects could hold. So nothing is evicted for
  /// it.
  bool too_large(const Job& job) const;
  void refuse(const std::shared_ptr<Job>& job);
  void write(const std::shared_ptr<Job>& job);
  void written(const std::shared_ptr<Job>& job, const Status& result);
  /// Called when a device failed. Writes the object to another device, or ends the job with `why`.
  void elsewhere(const std::shared_ptr<Job>& job, const Status& why);
  void give_up_space(const std::shared_ptr<NvmeSpace>& space, const Status& why);
  void put_row(const std::shared_ptr<Job>& job);
  void take_back(const std::shared_ptr<Job>& job, const Status& why);
  void end(const std::shared_ptr<Job>& job, StatusOr<NvmeCopy> result);

  const Parts parts_;
  std::deque<std::shared_ptr<Job>> waiting_;  // for space
  size_t running_ = 0;
};
}  // namespace terrace
