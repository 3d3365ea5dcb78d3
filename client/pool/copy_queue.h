// A stream of the device, and a thread that waits for its launches. It owns their tables and events
// until they have ended. Thread-safe.
#pragma once
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "client/pool/free_ranges.h"
#include "client/pool/pinned_memory.h"
#include "client/pool_types.h"
#include "kernels/copy_lane.h"
#include "kernels/mutex.h"

namespace terrace {

class CopyQueue {
 public:
  /// Runs once, on the queue's thread. The device no longer uses the memory of the pieces then,
  /// also after an error.
  using Ended = std::function<void(const Status&)>;

  /// Pins `table_bytes` for the tables now, at least 4 KiB, because pinning may wait for the whole
  /// device. `device` outlives the queue.
  static StatusOr<std::unique_ptr<CopyQueue>> create(EngineDevice* device, uint64_t table_bytes);
  /// Waits for the launches that were started.
  ~CopyQueue();

  /// Starts the copies behind the engine's work `after`, if given. That takes one launch while the
  /// tables have room. Without pieces it only reports the end of that work. Never waits for the
  /// device. Returns true if the copies have succeeded already; `ended` runs all the same.
  bool start(std::span<const CopyPiece> pieces, const std::optional<DeviceOrder>& after,
             Ended ended);
  /// The same for at least one row, with nothing to wait for. The rows stay until `ended` runs, and
  /// then have what the device wrote to them.
  void decode(std::vector<DecodeJob>* jobs, Ended ended);
  void checksum(std::vector<ChecksumPiece>* pieces, Ended ended);
  /// Calls `start`, which passes its argument to one of these functions, and blocks until the end.
  static Status wait_until_ended(const std::function<void(const Ended&)>& start);

 private:
  template <class Row>
  using Launch = std::function<DeviceResult(std::span<Row>)>;
  CopyQueue(EngineDevice* device, DeviceStream stream, std::unique_ptr<PinnedMemory> tables);
  DeviceResult wait_for(const DeviceOrder& after);
  /// `results` is null, or has room for the rows. Returns true if the launch has succeeded already.
  template <class Row>
  bool run(std::span<const Row> rows, Row* results, Launch<Row> launch, Ended ended)
      TERRACE_REQUIRES(start_mutex_);
  /// For rows that find no room. The queue's thread takes them through the spare table, in parts.
  template <class Row>
  DeviceResult run_in_parts(std::span<const Row> rows, Row* results, const Launch<Row>& launch);
  /// After a launch with this result. Returns true if it has succeeded already.
  bool follow(const DeviceResult& started, Ended ended) TERRACE_REQUIRES(start_mutex_);
  DeviceResult finish(const DeviceResult& started, const DeviceResult& recorded, DeviceEvent event);

  EngineDevice* const device_;
  void* const stream_;
  const std::unique_ptr<PinnedMemory> tables_;
  const std::span<std::byte> spare_;  // the last eighth of tables_
  Mutex start_mutex_;                 // keeps the order of the stream and that of the lane equal
  Mutex mutex_;
  FreeRanges free_ TERRACE_GUARDED_BY(mutex_);
  std::unique_ptr<CopyLane> lane_ = std::make_unique<CopyLane>();
};
}  // namespace terrace
