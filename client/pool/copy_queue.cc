#include "client/pool/copy_queue.h"

#include <algorithm>
#include <cstring>
#include <future>

namespace terrace {

StatusOr<std::unique_ptr<CopyQueue>> CopyQueue::create(EngineDevice* device, uint64_t table_bytes) {
  TERRACE_ASSIGN_OR_RETURN(auto tables, PinnedMemory::allocate(device, table_bytes));
  DeviceStream stream = nullptr;
  TERRACE_RETURN_IF_ERROR(status_of(device->make_stream(&stream)));
  return std::unique_ptr<CopyQueue>(new CopyQueue(device, stream, std::move(tables)));
}

CopyQueue::CopyQueue(EngineDevice* device, DeviceStream stream,
                     std::unique_ptr<PinnedMemory> tables)
    : device_(device),
      stream_(stream),
      tables_(std::move(tables)),
      spare_(tables_->span().last(tables_->span().size() / 8)),
      free_(tables_->span().size() - spare_.size()) {}

CopyQueue::~CopyQueue() {
  lane_.reset();
  device_->destroy_stream(stream_);
}

Status CopyQueue::wait_until_ended(const std::function<void(const Ended&)>& start) {
  const auto ended = std::make_shared<std::promise<Status>>();
  std::future<Status> result = ended->get_future();
  start([ended](const Status& status) { ended->set_value(status); });
  return result.get();
}

template <class Row>
bool CopyQueue::run(std::span<const Row> rows, Row* results, Launch<Row> launch, Ended ended) {
  std::optional<uint64_t> offset;
  {
    const MutexLock lock(&mutex_);
    offset = free_.take(rows.size_bytes());
  }
  if (!offset) {
    lane_->add(
        [this, own = std::vector(rows.begin(), rows.end()), results, launch = std::move(launch)] {
          return run_in_parts<Row>(own, results, launch);
        },
        [ended = std::move(ended)](const DeviceResult& result) { ended(status_of(result)); });
    return false;
  }
  const std::span table(reinterpret_cast<Row*>(&tables_->span()[*offset]), rows.size());
  std::memcpy(table.data(), rows.data(), rows.size_bytes());
  return follow(launch(table), [this, table, at = *offset, results,
                                ended = std::move(ended)](const Status& status) {
    if (results != nullptr) std::ranges::copy(table, results);
    {
      const MutexLock lock(&mutex_);
      free_.give_back(at, table.size_bytes());
    }
    ended(status);
  });
}

template <class Row>
DeviceResult CopyQueue::run_in_parts(std::span<const Row> rows, Row* results,
                                     const Launch<Row>& launch) {
  DeviceResult result;
  while (!rows.empty() && result.ok()) {
    const std::span table(reinterpret_cast<Row*>(spare_.data()),
                          std::min(rows.size(), spare_.size() / sizeof(Row)));
    std::memcpy(table.data(), rows.data(), table.size_bytes());
    const DeviceResult started = launch(table);
    DeviceEvent event = nullptr;
    const DeviceResult recorded = device_->record(stream_, &event);
    result = finish(started, recorded, event);
    if (results != nullptr) results = std::ranges::copy(table, results).out;
    rows = rows.subspan(table.size());
  }
  return result;
}

bool CopyQueue::start(std::span<const CopyPiece> pieces, const std::optional<DeviceOrder>& after,
                      Ended ended) {
  const MutexLock lock(&start_mutex_);
  const DeviceResult ordered = after ? wait_for(*after) : DeviceResult();
  if (!ordered.ok() || pieces.empty()) return follow(ordered, std::move(ended));
  return run<CopyPiece>(
      pieces, nullptr, [this](auto table) { return device_->copy(stream_, table); },
      std::move(ended));
}

void CopyQueue::decode(std::vector<DecodeJob>* jobs, Ended ended) {
  const MutexLock lock(&start_mutex_);
  run<DecodeJob>(
      *jobs, jobs->data(), [this](auto table) { return device_->decode(stream_, table); },
      std::move(ended));
}

void CopyQueue::checksum(std::vector<ChecksumPiece>* pieces, Ended ended) {
  const MutexLock lock(&start_mutex_);
  run<ChecksumPiece>(
      *pieces, pieces->data(), [this](auto table) { return device_->checksum(stream_, table); },
      std::move(ended));
}

bool CopyQueue::follow(const DeviceResult& started, Ended ended) {
  DeviceEvent event = nullptr;
  const DeviceResult recorded = device_->record(stream_, &event);
  const bool succeeded = started.ok() && recorded.ok() && device_->passed(event);
  lane_->add([this, started, recorded, event] { return finish(started, recorded, event); },
             [ended = std::move(ended)](const DeviceResult& result) { ended(status_of(result)); });
  return succeeded;
}

/// Waits also after an error, because some of the pieces may be under way. The error of a wait
/// stands even if the stream then drains, because it may be that of the launch.
DeviceResult CopyQueue::finish(const DeviceResult& started, const DeviceResult& recorded,
                               DeviceEvent event) {
  const DeviceResult waited = recorded.ok() ? device_->synchronize(event) : recorded;
  if (recorded.ok()) device_->destroy_event(event);
  if (!waited.ok()) device_->drain(stream_);
  return started.ok() ? waited : started;
}

DeviceResult CopyQueue::wait_for(const DeviceOrder& after) {
  if (after.event != nullptr) return device_->wait(stream_, after.event);
  DeviceEvent event = nullptr;
  DeviceResult result = device_->record(after.stream, &event);
  if (!result.ok()) return result;
  result = device_->wait(stream_, event);
  device_->destroy_event(event);
  return result;
}
}  // namespace terrace
