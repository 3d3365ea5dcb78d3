#include "storage/fsck/fsck.h"

#include <algorithm>
#include <filesystem>
#include <memory>
#include <set>
#include <utility>

#include "base/loop/loop.h"
#include "base/system/crc32c.h"
#include "base/system/durable_file.h"
#include "storage/catalog/object_io.h"
#include "storage/format/object_format.h"
#include "storage/format/object_hints.h"
#include "storage/fsck/fsck_disks.h"
#include "storage/index/metadata_store.h"
#include "storage/index/namespace_file.h"
#include "storage/types/store_config.h"

namespace terrace {
namespace {

Status damaged(const std::string& what) {
  return error(StatusCode::kDataLoss, what);
}

/// Waits for operations of the metadata thread by running the loop.
class Waiter final : public Op {
 public:
  void done(Status result) override {
    status.update(result);
    --pending;
  }
  void drain(Loop* loop) {
    while (pending > 0) loop->turn(milliseconds(10));
  }
  Status status;
  size_t pending = 0;
};

/// RocksDB notices a damaged block of a table only when it reads that block.
Status read_whole_index(MetadataStore* store) {
  TERRACE_RETURN_IF_ERROR(store->namespaces().status());
  return store->recover([](const MetadataRow&) {}, [](std::string_view, const Status&) {});
}

class Fsck {
 public:
  explicit Fsck(const FsckOptions& options) : options_(options) {}
  StatusOr<FsckReport> run();

 private:
  struct Found {  // from a row or a header
    MetadataRow row;
    std::vector<Extent> extents;
  };
  Status open_metadata();
  Status restore_namespaces();
  Status check_rows();
  void check_row(const MetadataRow& row);
  /// Returns the first error of an object, and in `count` the counter for it.
  Status check_object(Found* found, uint64_t** count);
  StatusOr<ObjectHeader> read_header(std::span<const Extent> extents, uint64_t bytes);
  Status check_units(const ObjectHeader& header, const Found& found);
  Status rebuild();
  Status scan(uint16_t device_index, const FsckDisk& disk, std::vector<Found>* candidates);
  void consider(const Extent& at, const FsckDisk& disk, std::span<const std::byte> sector,
                std::vector<Found>* out);
  Status replace_rows(const std::vector<Found>& good);
  void finding(const std::string& what);
  void progress(uint64_t bytes);

  const FsckOptions& options_;
  FsckReport report_;
  FsckDisks disks_;
  uint64_t total_ = 0;
  uint64_t done_ = 0;
  SystemClock clock_;
  std::unique_ptr<Loop> loop_;
  std::unique_ptr<MetadataStore> metadata_;
  std::vector<MetadataRow> rows_;
};

void Fsck::finding(const std::string& what) {
  if (report_.findings.size() < FsckReport::kFindingsMax) report_.findings.push_back(what);
}

void Fsck::progress(uint64_t bytes) {
  constexpr uint64_t kEvery = 64 * kMiB;
  const bool due = done_ / kEvery != (done_ + bytes) / kEvery;
  done_ += bytes;
  report_.bytes_checked += bytes;
  if (due && options_.progress) options_.progress(std::min(done_, total_), total_);
}

Status Fsck::open_metadata() {
  StoreConfig config;
  config.data_directory = options_.data_directory;
  MetadataStore::Options options;
  options.path = config.metadata_path();
  TERRACE_ASSIGN_OR_RETURN(loop_, Loop::create({}, &clock_));
  StatusOr<std::unique_ptr<MetadataStore>> store = MetadataStore::open(options, loop_.get());
  if (store.ok() && options_.rebuild) {
    const Status readable = read_whole_index(store->get());
    if (!readable.ok()) store = readable;
  }
  if (!store.ok() && options_.rebuild && store.status().code() == StatusCode::kDataLoss) {
    TERRACE_ASSIGN_OR_RETURN(const std::string aside, move_aside(options.path));
    report_.index_unreadable = true;
    finding("the durable index was unreadable (" + store.status().message() + "); it is now " +
            aside);
    store = MetadataStore::open(options, loop_.get());
  }
  if (!store.ok()) return store.status();
  metadata_ = std::move(*store);
  report_.index_repaired = metadata_->log_repairs() > 0;
  if (report_.index_repaired) {
    finding("a log in " + options.path + " was damaged, and is now repaired: check that disk");
  }
  return options_.rebuild ? restore_namespaces() : ok_status();
}

/// Restores namespaces that are missing in the index from their copy. May be repeated.
Status Fsck::restore_namespaces() {
  const auto known = metadata_->namespaces();
  const auto copy = read_namespaces(options_.data_directory);
  if (!copy.ok()) {
    if (known.ok() && !known->empty()) return ok_status();
    // The node never reuses the namespace numbers of these rows. The objects are evicted in time.
    finding("whose the objects are is lost (" + copy.status().message() +
            "): namespaces must be opened anew, and nobody reaches the old objects");
    return ok_status();
  }
  for (const NamespaceRow& row : *copy) {
    const bool there = known.ok() && std::any_of(known->begin(), known->end(),
                                                 [&](const auto& k) { return k.id == row.id; });
    if (!there) TERRACE_RETURN_IF_ERROR(metadata_->put_namespace(row));
  }
  return ok_status();
}

StatusOr<ObjectHeader> Fsck::read_header(std::span<const Extent> extents, uint64_t bytes) {
  if (bytes == 0 || bytes > kHeaderBytesMax || bytes % kSectorBytes != 0) {
    return damaged("header of " + std::to_string(bytes) + " bytes");
  }
  std::vector<std::byte> memory(bytes);
  TERRACE_RETURN_IF_ERROR(disks_.read(extents, 0, memory));
  progress(bytes);
  return decode_object_header(memory);
}

Status Fsck::check_units(const ObjectHeader& header, const Found& found) {
  const ObjectLayout layout(found.row.header_bytes, header);
  std::vector<std::byte> memory(kCrcUnitBytes + kSectorBytes);
  for (uint32_t s = 0; s < header.sections.size(); ++s) {
    const uint64_t section_bytes = header.sections[s].bytes;
    for (uint32_t u = 0; u < units_of(section_bytes); ++u) {
      const uint64_t bytes = unit_bytes(section_bytes, u);
      const SectorRange sectors =
          sectors_of(layout.section_offset(s) + uint64_t{u} * kCrcUnitBytes, bytes);
      TERRACE_RETURN_IF_ERROR(
          disks_.read(found.extents, sectors.offset, std::span(memory).first(sectors.bytes)));
      progress(bytes);
      const uint32_t crc =
          unit_crc(header.key, s, u, std::span(memory).subspan(sectors.skip, bytes));
      if (crc != header.unit_crcs[layout.first_unit(s) + u]) {
        return damaged("section " + std::to_string(s) + " unit " + std::to_string(u) +
                       ": checksum differs");
      }
    }
  }
  return ok_status();
}

Status Fsck::check_object(Found* found, uint64_t** count) {
  const MetadataRow& row = found->row;
  FsckDisk* const disk = disks_.of(row.extents);
  const auto inside = [disk](std::span<const Extent> extents) {
    return disk != nullptr && !extents.empty() &&
           std::all_of(extents.begin(), extents.end(), [&](const Extent& extent) {
             return extent.blocks > 0 && extent.device == extents[0].device &&
                    extent.offset() >= NvmeMap::kReservedBytes &&
                    extent.offset() + extent.bytes() <= disk->bytes;
           });
  };
  *count = &report_.rows_out_of_range;
  if (!inside(row.extents)) return damaged("extents outside the device");
  *count = &report_.headers_bad;
  TERRACE_ASSIGN_OR_RETURN(const ObjectHeader header, read_header(row.extents, row.header_bytes));
  if (header.key != row.key || header.ns != row.ns || header.generation != row.generation) {
    return damaged("its header is of another object");
  }
  found->extents = row.extents_complete ? row.extents : header.extents;
  const ObjectLayout layout(row.header_bytes, header);
  if (layout.stored_bytes() != row.stored_bytes || layout.logical_bytes() != row.logical_bytes) {
    return damaged("row and header disagree about its size");
  }
  *count = &report_.rows_out_of_range;
  const bool same = !found->extents.empty() && found->extents[0].device == row.extents[0].device;
  if (!same || !inside(found->extents)) return damaged("extents outside the device");
  *count = &report_.rows_overlapping;
  TERRACE_RETURN_IF_ERROR(disk->map->claim(found->extents, row.stored_bytes));
  *count = &report_.units_bad;
  if (!options_.check_units) return ok_status();
  Status units = check_units(header, *found);
  // Frees the space, because in a rebuild another object may claim it.
  if (!units.ok()) disk->map->free(found->extents, row.stored_bytes);
  return units;
}

void Fsck::check_row(const MetadataRow& row) {
  const bool has_spare = row.spare && disks_.of(row.spare->extents) != nullptr;
  if (has_spare && disks_.of(row.extents) == nullptr) return check_row(row_of_spare(row));
  if (disks_.missing(row.extents)) {
    ++report_.rows_missing_device;
    return;
  }
  Found found{row, {}};
  uint64_t* count = nullptr;
  const Status good = check_object(&found, &count);
  if (good.ok()) {
    ++report_.objects_good;
    return;
  }
  ++*count;
  finding("object " + row.key.hex() + " generation " + std::to_string(row.generation) + ": " +
          good.message());
}

Status Fsck::check_rows() {
  TERRACE_RETURN_IF_ERROR(metadata_->recover(
      [this](MetadataRow row) {
        ++report_.rows;
        total_ += row.stored_bytes;
        rows_.push_back(std::move(row));
      },
      [this](std::string_view, const Status& why) {
        ++report_.rows;
        ++report_.rows_undecodable;
        finding("a row does not decode: " + why.message());
      }));
  for (const MetadataRow& row : rows_) check_row(row);
  return ok_status();
}

/// Adds an object to `out` if `sector` is its first one.
void Fsck::consider(const Extent& at, const FsckDisk& disk, std::span<const std::byte> sector,
                    std::vector<Found>* out) {
  const StatusOr<uint64_t> size = header_size_of(sector);
  if (!size.ok()) return;
  std::vector<std::byte> bytes(*size);
  if (at.offset() + *size > disk.bytes) return;
  // The allocator puts the largest run first, so a header is in one run unless the device was very
  // fragmented. An object whose header is not in one run is not found.
  StatusOr<ObjectHeader> header = damaged("");
  if (read_all(disk, at.offset(), bytes).ok()) header = decode_object_header(bytes);
  if (!header.ok() || header->extents.empty()) return;
  const Extent& first = header->extents[0];
  if (first.block != at.block || first.device != at.device)
    return;  // a copy of a header inside an object's data
  Found found;
  found.extents = header->extents;
  MetadataRow& row = found.row;
  const ObjectLayout layout(*size, *header);
  row.key = header->key;
  row.ns = header->ns;
  row.generation = header->generation;
  row.logical_bytes = layout.logical_bytes();
  row.stored_bytes = layout.stored_bytes();
  row.sections = static_cast<uint32_t>(header->sections.size());
  row.header_crc = header_crc_of(bytes);
  row.header_bytes = static_cast<uint32_t>(*size);
  ObjectHints hints = hints_of(*header);
  row.kept = std::move(hints.kept);
  row.worth = hints.worth;
  set_extents(&row, found.extents);
  out->push_back(std::move(found));
}

Status Fsck::scan(uint16_t device_index, const FsckDisk& disk, std::vector<Found>* candidates) {
  std::vector<std::byte> memory(kMiB);
  for (uint64_t at = NvmeMap::kReservedBytes; at < disk.bytes; at += kMiB) {
    const uint64_t bytes = std::min<uint64_t>(kMiB, disk.bytes - at);
    TERRACE_RETURN_IF_ERROR(read_all(disk, at, std::span(memory).first(bytes)));
    progress(bytes);
    for (uint64_t in = 0; in + kSectorBytes <= bytes; in += kSectorBytes) {
      const Extent begin{static_cast<uint32_t>((at + in) / kSectorBytes), 1, device_index};
      consider(begin, disk, std::span(memory).subspan(in, kSectorBytes), candidates);
    }
  }
  return ok_status();
}

/// Rebuilds the index from the objects on the devices, newest first. An older object is obsolete if
/// a newer one has its space or its name. Each object is checked before it is accepted.
Status Fsck::rebuild() {
  total_ = done_ + 2 * report_.device_bytes;
  std::vector<Found> candidates;
  for (const auto& [device_index, disk] : disks_.all()) {
    TERRACE_RETURN_IF_ERROR(scan(device_index, disk, &candidates));
  }
  std::sort(candidates.begin(), candidates.end(),
            [](const Found& a, const Found& b) { return a.row.generation > b.row.generation; });
  for (auto& [device_index, disk] : disks_.all())
    disk.map = std::make_unique<NvmeMap>(disk.bytes, device_index);
  std::vector<Found> good;
  std::set<std::string> names;  // names of the objects in `good`
  FsckReport before = report_;  // obsolete objects are not errors
  for (Found& found : candidates) {
    std::string name = row_key(found.row.ns, found.row.key);
    if (names.contains(name)) continue;
    uint64_t* count = nullptr;
    if (!check_object(&found, &count).ok()) continue;
    names.insert(std::move(name));
    good.push_back(std::move(found));
  }
  before.bytes_checked = report_.bytes_checked;
  report_ = std::move(before);
  TERRACE_RETURN_IF_ERROR(replace_rows(good));
  report_.rebuilt = good.size();
  for (const MetadataRow& row : rows_) names.erase(row_key(row.ns, row.key));
  if (!names.empty()) {
    report_.findings.push_back(
        "the rebuild has added " + std::to_string(names.size()) +
        " objects, which may include objects that were erased by key: erase those again");
  }
  return ok_status();
}

Status Fsck::replace_rows(const std::vector<Found>& good) {
  constexpr size_t kBatch = 1024;
  Waiter waiter;
  for (const MetadataRow& row : rows_) {
    if (disks_.missing(row.extents)) continue;  // the row is valid when its device is back
    ++waiter.pending;
    const Status started = metadata_->erase(row.ns, row.key, row.generation, &waiter);
    if (!started.ok()) waiter.done(started);
    if (waiter.pending >= kBatch) waiter.drain(loop_.get());
  }
  waiter.drain(loop_.get());
  uint64_t generation = 0;
  for (const Found& found : good) {
    generation = std::max(generation, found.row.generation);
    ++waiter.pending;
    const Status started = metadata_->put(found.row, true, &waiter);
    if (!started.ok()) waiter.done(started);
    if (waiter.pending >= kBatch) waiter.drain(loop_.get());
  }
  waiter.drain(loop_.get());
  TERRACE_RETURN_IF_ERROR(waiter.status);
  TERRACE_ASSIGN_OR_RETURN(const uint64_t reserved, metadata_->reserve_generations(1));
  if (reserved <= generation) {
    return metadata_->reserve_generations(generation - reserved + 1).status();
  }
  return ok_status();
}

StatusOr<FsckReport> Fsck::run() {
  std::error_code failed;
  if (!std::filesystem::is_directory(options_.data_directory, failed)) {
    return error(StatusCode::kNotFound, "no directory " + options_.data_directory);
  }
  TERRACE_ASSIGN_OR_RETURN(const DirectoryLock lock,
                           DirectoryLock::acquire(options_.data_directory));
  TERRACE_RETURN_IF_ERROR(disks_.open(options_.data_directory, options_.data_file, lock.uuid()));
  for (const auto& [device_index, disk] : disks_.all()) report_.device_bytes += disk.bytes;
  for (const DeviceRecord& record : disks_.missing_devices()) {
    finding("device " + std::to_string(record.device_index) + ", last at " + record.path +
            ", is not there: its objects were not looked at");
  }
  TERRACE_RETURN_IF_ERROR(open_metadata());
  TERRACE_RETURN_IF_ERROR(check_rows());
  if (options_.rebuild) TERRACE_RETURN_IF_ERROR(rebuild());
  metadata_.reset();  // must be destroyed before its loop
  if (options_.progress) options_.progress(total_, total_);
  return std::move(report_);
}
}  // namespace

StatusOr<FsckReport> fsck(const FsckOptions& options) {
  return Fsck(options).run();
}
}  // namespace terrace
