// Computes the checksums of the rings' mirrors on the device. One launch runs at a time, and takes
// all jobs that have come since the last one.
#pragma once
#include <vector>

#include "client/memory/checksum_job.h"
#include "client/pool/copy_queue.h"
#include "client/pool/pool_thread.h"
#include "client/submit/submitter.h"

namespace terrace {

class DeviceChecksums final : public ChecksumDevice {
 public:
  /// All outlive this object. It outlives each operation that uses it.
  DeviceChecksums(Submitter* submitter, PoolThread* thread, CopyQueue* queue,
                  ClientCounters* counters)
      : submitter_(submitter), thread_(thread), queue_(queue), counters_(counters) {}
  void compute(ChecksumJob* job, Done done) override;

 private:
  struct Waiting {
    ChecksumJob* job;
    Done done;
  };
  void launch();
  void ended(const Status& status);

  Submitter* const submitter_;
  PoolThread* const thread_;
  CopyQueue* const queue_;
  ClientCounters* const counters_;
  // Pool thread.
  std::vector<Waiting> waiting_, running_;
  std::vector<ChecksumPiece> table_;  // of running_
};
}  // namespace terrace
