#include "storage/shared/shared_eraser.h"

#include "base/limits.h"
#include "storage/shared/passes/shared_erase.h"

namespace terrace {

void SharedEraser::erase(const ObjectName& name, SharedPriority priority, Then then) {
  ++erasing_[name];
  const NamespaceDigest digest = *parts_.object_files->digest_of(name.ns);
  const bool existed = parts_.writer->is_publishing(name) ||
                       parts_.object_files->find(name.ns, name.key).has_value();
  parts_.writer->abort(name, [this, name, digest, priority, existed, then = std::move(then)] {
    Batch& batch = waiting_[name.ns];
    batch.ns = name.ns;
    batch.digest = digest;
    batch.priority = std::min(batch.priority, priority);
    batch.requests.push_back({name.key, existed, then});
    if (running_.insert(name.ns).second) parts_.later([this, ns = name.ns] { begin(ns); });
  });
}

void SharedEraser::begin(NamespaceId ns) {
  const auto batch = std::make_shared<Batch>(std::move(waiting_.extract(ns).mapped()));
  std::set<ChunkKey> keys;
  std::vector<SegmentCopy> copies;
  for (const Request& request : batch->requests) {
    keys.insert(request.key);
    for (SegmentCopy& copy : parts_.catalog->copies_of(batch->digest, request.key)) {
      copies.push_back(std::move(copy));
    }
  }
  batch->pass = std::make_shared<SharedErase>(parts_.medium, batch->digest, std::move(keys),
                                              parts_.catalog->files_of(batch->digest), copies);
  step(batch);
}

void SharedEraser::step(const std::shared_ptr<Batch>& batch) {
  SharedCall call;
  call.priority = batch->priority;
  // The last request of a step may copy an object file of any size to the trash.
  if (parts_.medium->copies()) call.bytes = kObjectBytesMax;
  call.work = [pass = batch->pass, clock = parts_.clock, time = parts_.step] {
    return pass->step(*clock, clock->now() + time);
  };
  call.then = [this, batch](const Status& result) {
    if (result.ok() && !batch->pass->over()) return step(batch);
    end(*batch, result);
  };
  if (const Status started = parts_.calls->start(std::move(call)); !started.ok()) {
    end(*batch, started);
  }
}

void SharedEraser::end(const Batch& batch, const Status& result) {
  if (result.code() == StatusCode::kDeadlineExceeded) {
    batch.pass->abandon();  // the thread may still run
  } else {
    parts_.record(batch.pass->changes());
    for (const SharedName& copy : batch.pass->trashed()) {
      parts_.object_files->remove(batch.ns, copy.key, copy.generation);
    }
  }
  for (const Request& request : batch.requests) {
    const auto listed = parts_.object_files->find(batch.ns, request.key);
    if (result.ok() && listed) parts_.object_files->remove(batch.ns, request.key, *listed);
    const auto erasing = erasing_.find({batch.ns, request.key});
    if (--erasing->second == 0) erasing_.erase(erasing);
    const bool had_none = result.ok() && !request.existed && !batch.pass->has_erased(request.key);
    request.then(had_none ? Status(StatusCode::kNotFound) : result);
  }
  if (waiting_.contains(batch.ns)) return parts_.later([this, ns = batch.ns] { begin(ns); });
  running_.erase(batch.ns);
}
}  // namespace terrace
