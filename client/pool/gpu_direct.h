// Puts the rings into the device's memory, so that an RDMA card and the device exchange blocks
// without the host's memory and CPUs.
#pragma once
#include <span>

#include "client/pool/copy_queue.h"
#include "client/pool/slot_ring.h"

namespace terrace {

struct GpuDirectParts {
  Submitter* submitter;
  ClientTables* tables;
  CopyQueue* queue;
  ChecksumDevice* checksums;
};

/// Gives both rings a mirror for the ports that are near the device and pass a self-test, which
/// moves bytes between one port and the device in both directions. For the other ports the host's
/// rings serve, and a fallback says why. Does nothing without RDMA, without
/// ClientConfig::gpu_direct, or for a device without memory of its own. Blocks. Call it before the
/// first load or save.
void mirror_rings(const GpuDirectParts& parts, SlotRing* loads, SlotRing* saves);
}  // namespace terrace
