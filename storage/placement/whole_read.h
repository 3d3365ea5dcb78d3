// Reads a whole object from NVMe or HBM into the arena, and verifies it. The loop only starts the
// requests: an I/O thread computes the checksums, if there is one. Thread-confined.
#pragma once
#include <functional>
#include <memory>

#include "storage/catalog/store_parts.h"
#include "storage/nvme/device_queue.h"

namespace terrace {

/// The caller pins the object until `then` runs, on a later turn. kDataLoss may mean that the copy
/// was damaged, and is removed. Other errors are the device's.
void read_whole(StoreParts& store, uint32_t id, std::shared_ptr<ArenaSpace> into,
                IoPriority priority, std::function<void(Status)> then);
}  // namespace terrace
