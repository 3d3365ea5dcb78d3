// The memory for a put's bytes, and the check of each unit that arrived.
#include <algorithm>
#include <cstring>
#include <string>

#include "storage/catalog/object_io.h"
#include "storage/dram/arena.h"
#include "storage/format/unit_crcs.h"
#include "storage/placement/nvme_writer.h"
#include "storage/requests/puts.h"

namespace terrace {
namespace {

Status invalid_step(const std::string& what) {
  return error(StatusCode::kInvalidArgument, "put: " + what);
}
}  // namespace

/// A sector with bytes of several units is written when the last of them has landed.
void Puts::write_landed(const Put& put, const ObjectLayout& layout, uint64_t offset,
                        uint64_t bytes) {
  const auto whole = [&](uint64_t sector) {
    const auto [first, count] = layout.units_in(sector, sector + kSectorBytes);
    const auto begin = put.landed.begin() + first;
    return std::find(begin, begin + count, false) == begin + count;
  };
  SectorRange sectors = sectors_of(offset, bytes);
  if (!whole(sectors.offset)) {
    sectors.offset += kSectorBytes;
    sectors.bytes -= kSectorBytes;
  }
  if (sectors.bytes > 0 && !whole(sectors.offset + sectors.bytes - kSectorBytes)) {
    sectors.bytes -= kSectorBytes;
  }
  if (sectors.bytes > 0) {
    store_.nvme_writer->write_early(put.early, sectors.offset, sectors.bytes);
  }
}

std::vector<iovec> Puts::memory(const ChunkWriter& writer, uint32_t section, uint64_t offset,
                                uint64_t bytes) const {
  const Put& put = *writer.put_;
  std::vector<iovec> memory;
  TERRACE_CHECK(put.space != nullptr && section < put.header.sections.size());
  put.space->memory(writer.layout().section_offset(section) + offset, bytes, &memory);
  return memory;
}

Status Puts::landed(ChunkWriter* writer, uint32_t section, uint32_t first_unit,
                    std::span<const uint32_t> crcs, std::span<const uint32_t> computed) {
  Put& put = *writer->put_;
  if (put.space == nullptr || section >= put.header.sections.size()) {
    return invalid_step("landed in section " + std::to_string(section) + ", which is not open");
  }
  if (crcs.empty()) return ok_status();
  const ObjectLayout& layout = writer->layout();
  const auto range = layout.run_of_units(section, first_unit, static_cast<uint32_t>(crcs.size()));
  if (range.bytes == 0) {
    return invalid_step("landed units " + std::to_string(first_unit) + " + " +
                        std::to_string(crcs.size()) + " of section " + std::to_string(section) +
                        ", which do not exist");
  }
  UnitCrcs here{put.spec.key, put.header.sections, section, first_unit};
  if (computed.empty()) {
    put.space->memory(range.offset, range.bytes, &here.memory);
    here.compute();
    computed = here.crcs;
  }
  TERRACE_CHECK(computed.size() == crcs.size());
  store_.metrics.bytes_verified.add(range.bytes);
  for (uint32_t i = 0; i < crcs.size(); ++i) {
    const uint32_t index = layout.first_unit(section) + first_unit + i;
    if (computed[i] != crcs[i]) {
      store_.metrics.puts_failed_crc.add();
      return error(StatusCode::kDataLoss,
                   "put: " + layout.unit_name(index) + " has another checksum");
    }
    put.header.unit_crcs[index] = crcs[i];
    if (put.landed[index]) return invalid_step(layout.unit_name(index) + " landed twice");
    --put.missing;
    put.landed[index] = true;
  }
  // An object that arrives at once takes one request to the device, together with its header.
  const bool first_part = put.missing > 0 && put.missing + crcs.size() == put.landed.size();
  if (first_part && put.spec.durability == Durability::nvme) {
    put.early = store_.nvme_writer->begin_early(put.space);
  }
  if (put.early != nullptr) write_landed(put, layout, range.offset, range.bytes);
  return ok_status();
}
}  // namespace terrace
