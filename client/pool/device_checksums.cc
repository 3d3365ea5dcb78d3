#include "client/pool/device_checksums.h"

#include <utility>

namespace terrace {

void DeviceChecksums::compute(ChecksumJob* job, Done done) {
  thread_->post([this, job, done = std::move(done)] {
    waiting_.push_back({job, done});
    if (running_.empty()) launch();
  });
}

void DeviceChecksums::launch() {
  running_ = std::exchange(waiting_, {});
  table_.clear();
  for (const Waiting& each : running_) {
    for (const ChecksumJob::Piece& piece : each.job->pieces())
      table_.push_back({piece.bytes.data(), static_cast<uint32_t>(piece.bytes.size())});
  }
  queue_->checksum(
      &table_, [this](const Status& status) { thread_->post([this, status] { ended(status); }); });
}

void DeviceChecksums::ended(const Status& status) {
  auto row = table_.begin();
  for (const Waiting& each : running_) {
    for (const ChecksumJob::Piece& piece : each.job->pieces()) each.job->join(piece, (row++)->crc);
    if (status.ok()) counters_->bytes_gpu_direct.add(each.job->bytes());
  }
  submitter_->on_loop([ended = std::exchange(running_, {}), status] {
    for (const Waiting& each : ended) each.done(status);
  });
  if (!waiting_.empty()) launch();
}
}  // namespace terrace
