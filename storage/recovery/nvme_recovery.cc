#include "storage/recovery/nvme_recovery.h"

#include <algorithm>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "base/system/log.h"
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/device/sector_memory.h"
#include "storage/index/metadata_store.h"
#include "storage/index/row_queue.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/nvme/staging.h"
#include "storage/policy/prompt_units.h"
#include "storage/policy/put_order.h"

namespace terrace {
namespace {
constexpr size_t kRowsPerBatch = 64;
constexpr uint64_t kReservedRowsMax = uint64_t{1} << 28;  // the tables grow for further ones
constexpr size_t kReportEvery = 1'000'000;

/// Waits for one device operation by running the loop, which has no other work yet.
class Wait final : public Op {
 public:
  void done(Status result) override {
    over = true;
    status = std::move(result);
  }
  Status on(Loop* loop) {
    while (!over) loop->turn(milliseconds(10));
    return status;
  }
  bool over = false;
  Status status;
};
}  // namespace

Status NvmeRecovery::run() {
  const Nanos begin = store_.loop->now();
  TERRACE_ASSIGN_OR_RETURN(const uint64_t generation,
                           store_.metadata->reserve_generations(kGenerationsPerRun));
  store_.catalog->set_last_generation(generation);
  const auto rows =
      static_cast<uint32_t>(std::min(store_.metadata->estimated_rows(), kReservedRowsMax));
  store_.index.reserve(rows);
  store_.policy->reserve(rows);
  batch_.resize(kRowsPerBatch);
  TERRACE_RETURN_IF_ERROR(store_.metadata->recover(
      [this](const MetadataRow& row) { add_to_batch(row); },
      [this](std::string_view, const Status& why) {
        store_.metrics.recovery_dropped_rows.add();
        rows_log_.warning("recovery dropped an undecodable row: why=\"{}\"", why);
      }));
  take_batch();
  for (MetadataRow& row : incomplete_) {
    StatusOr<std::vector<Extent>> extents = extents_from_header(row);
    if (extents.status().code() == StatusCode::kDataLoss) {
      drop(row, extents.status());
      continue;
    }
    if (!extents.ok()) return extents.status();
    row.extents = std::move(*extents);
    take(row);
  }
  const auto us = std::chrono::duration_cast<microseconds>(store_.loop->now() - begin).count();
  store_.metrics.recovery_us.set(static_cast<uint64_t>(us));
  if (seen_ > 0) {
    log_info("recovered objects={} dropped={} us={}", store_.metrics.recovered_objects.get(),
             store_.metrics.recovery_dropped_rows.get(), us);
  }
  return ok_status();
}

Status NvmeRecovery::check_shape(const MetadataRow& row) const {
  const auto bad = [](const std::string& what) { return error(StatusCode::kDataLoss, what); };
  if (row.logical_bytes == 0 || row.logical_bytes > kObjectBytesMax) return bad("logical bytes");
  if (row.sections == 0 || row.sections > kSectionsMax) return bad("sections");
  const uint64_t header = row.header_bytes;
  if (header == 0 || header % kSectorBytes != 0 || header > Staging::kBufferBytes) {
    return bad("header bytes");
  }
  const uint64_t padding = uint64_t{row.sections} * kSectorBytes;
  const uint64_t stored = row.stored_bytes;
  if (stored % kSectorBytes != 0 || stored < header + row.logical_bytes ||
      stored > header + row.logical_bytes + padding) {
    return bad("stored bytes");
  }
  if (row.extents.empty()) return bad("no extents");
  if (row.generation > store_.catalog->last_generation())
    return bad("generation was never given out");
  return ok_status();
}

/// Takes the spare copy if only its device is there. Forgets a spare copy whose device is not.
void NvmeRecovery::choose_copy(MetadataRow* row) const {
  if (!row->spare) return;
  if (!store_.nvme->serves(row->spare->extents)) return row->spare.reset();
  if (!store_.nvme->serves(row->extents)) *row = row_of_spare(*row);
}

void NvmeRecovery::add_to_batch(const MetadataRow& stored) {
  if (++seen_ % kReportEvery == 0) log_info("recovery rows={}", seen_);
  MetadataRow& row = batch_[batch_rows_];
  row = stored;
  choose_copy(&row);
  // The header of an object on a missing device cannot be read, so the row is used without its
  // other extents.
  const bool away = !row.extents.empty() && store_.nvme->missing(row.extents[0].device);
  if (!row.extents_complete && !away) return incomplete_.push_back(row);
  if (++batch_rows_ == kRowsPerBatch) take_batch();
}

/// Each row goes to random places in memory. In a batch, their cache misses overlap.
void NvmeRecovery::take_batch() {
  const std::span rows(batch_.data(), std::exchange(batch_rows_, 0));
  std::vector<ChunkKey> keys;
  std::vector<uint64_t> units;
  keys.reserve(rows.size());
  units.reserve(rows.size());
  for (const MetadataRow& row : rows) {
    keys.push_back(row.key);
    if (!row.extents.empty()) store_.nvme->prefetch_claim(row.extents.front());
    if (row.position.known()) units.push_back(row.position.unit);
  }
  store_.index.prefetch(batch_.front().ns, keys);  // rows come in the order of their namespaces
  store_.policy->units().prefetch(units);
  for (const MetadataRow& row : rows) take(row);
}

void NvmeRecovery::take(const MetadataRow& row) {
  highest_namespace_ = std::max(highest_namespace_, static_cast<uint32_t>(row.ns));
  if (const Status shape = check_shape(row); !shape.ok()) return drop(row, shape);
  if (const Status claimed = store_.nvme->claim(row.extents, row.stored_bytes); !claimed.ok()) {
    return drop(row, claimed);
  }
  ObjectFacts facts;
  facts.key = row.key;
  facts.ns = row.ns;
  facts.generation = row.generation;
  facts.logical_bytes = row.logical_bytes;
  facts.stored_bytes = row.stored_bytes;
  facts.header_bytes = row.header_bytes;
  facts.sections = row.sections;
  facts.kept = row.kept;
  facts.worth = row.worth;
  facts.position = row.position;
  facts.found_again = true;
  const uint32_t id = store_.catalog->publish(facts);
  IndexEntry& entry = store_.index[id];
  store_.index.set_extents(id, row.extents);
  entry.header_crc = row.header_crc;
  entry.set(IndexEntry::on_nvme);
  // A row is written only after its data was flushed, and every recovered row is durable.
  entry.set(IndexEntry::durable);
  if (row.spare && store_.nvme->claim(row.spare->extents, row.stored_bytes).ok()) {
    store_.catalog->attach_spare(id, *row.spare);
  }
  if (entry.retained) store_.catalog->update_hold(id);
  if (store_.nvme->missing(row.extents[0].device)) {
    // The object is in no list of the policy, because its removal would not free usable space.
    store_.metrics.device_missing_objects.add();
  } else {
    store_.policy->entered(Tier::nvme, ObjectCatalog::nvme_list_of(entry), id);
  }
  store_.metrics.objects[static_cast<size_t>(Tier::nvme)].add();
  store_.metrics.recovered_objects.add();
}

/// Deletes an invalid row, or one whose space belongs to another object. The object is then a miss.
void NvmeRecovery::drop(const MetadataRow& row, const Status& why) {
  store_.metrics.recovery_dropped_rows.add();
  Removal lost;
  lost.key = row.key;
  lost.ns = row.ns;
  lost.tier = Tier::nvme;
  lost.reason = RemovalReason::lost;
  lost.last = true;
  lost.at = store_.loop->now();
  lost.bytes = row.stored_bytes;
  store_.removals.add(lost);
  drops_log_.warning("recovery dropped key={} ns={} generation={} why=\"{}\"", row.key,
                     static_cast<uint32_t>(row.ns), row.generation, why);
  store_.rows->erase(row.ns, row.key, row.generation, [](const Status&) {});
}

StatusOr<std::vector<Extent>> NvmeRecovery::extents_from_header(const MetadataRow& row) {
  TERRACE_RETURN_IF_ERROR(check_shape(row));
  if (NvmeMap::bytes_of(row.extents) < row.header_bytes) {
    return error(StatusCode::kDataLoss, "the row's extents do not cover the header");
  }
  Device* const device = store_.nvme->device_at(row.extents[0].device);
  if (device == nullptr) return error(StatusCode::kDataLoss, "its device is not of this directory");
  for (const Extent& extent : row.extents) {
    if (extent.device != row.extents[0].device) {
      return error(StatusCode::kDataLoss, "extents on two devices");
    }
    if (extent.offset() + extent.bytes() > device->size_bytes()) {
      return error(StatusCode::kDataLoss, "an extent lies behind the device's end");
    }
  }
  const auto memory = std::make_shared<SectorMemory>(row.header_bytes);
  const iovec run{memory->span().data(), memory->span().size()};
  std::vector<IoPiece> pieces;
  add_pieces(row.extents, 0, {&run, 1}, &pieces);
  for (const IoPiece& piece : pieces) {
    Wait wait;
    device->read(piece.offset, piece.memory, &wait);
    const Status read = wait.on(store_.loop);
    if (read.code() == StatusCode::kDeadlineExceeded) {
      static auto* const kept = new std::vector<std::shared_ptr<SectorMemory>>;
      kept->push_back(memory);  // the kernel may still write to it
    }
    if (read.code() == StatusCode::kDataLoss) return read;
    if (!read.ok()) {  // this does not mean that the object is damaged
      return error(read.code(), "device " + std::to_string(piece.device) +
                                    " of the nvme tier cannot be read at start: " + read.message() +
                                    "; start again when it answers, or without its path");
    }
  }
  StatusOr<ObjectHeader> decoded = decode_object_header(memory->span());
  if (!decoded.ok()) return error(StatusCode::kDataLoss, decoded.status().message());
  ObjectHeader& header = *decoded;
  if (header_crc_of(memory->span()) != row.header_crc || header.key != row.key ||
      header.generation != row.generation) {
    return error(StatusCode::kDataLoss, "the header is of another object");
  }
  if (NvmeMap::bytes_of(header.extents) < row.stored_bytes) {
    return error(StatusCode::kDataLoss, "the header's extents are too short");
  }
  return std::move(header.extents);
}
}  // namespace terrace
