#include "storage/dram/slab_retention.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <optional>
#include <utility>

#include "base/system/memory_file.h"
#include "storage/allocator/extent_map.h"

namespace terrace {
namespace {

constexpr int kSeals = F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL;
constexpr int kReadOnlySeals = F_SEAL_WRITE | F_SEAL_FUTURE_WRITE;
constexpr uint64_t kEpochMax = uint64_t{1} << 46;  // more slabs than a node can ever create

/// The header of a file that cannot change its size, nor fault when it is mapped and written.
StatusOr<SlabHeader> read_header(const Fd& file) {
  const int seals = ::fcntl(file.get(), F_GET_SEALS);
  if (seals < 0 || (seals & kSeals) != kSeals || (seals & kReadOnlySeals) != 0) {
    return error(StatusCode::kInvalidArgument, "it is no memory file with a slab's seals");
  }
  std::array<std::byte, kSlabHeaderBytes> block{};
  if (::pread(file.get(), block.data(), block.size(), 0) != static_cast<ssize_t>(block.size())) {
    return error(StatusCode::kInvalidArgument, "its header cannot be read");
  }
  TERRACE_ASSIGN_OR_RETURN(const SlabHeader header, decode_slab_header(block));
  if (header.epoch < kEpochMax) return header;
  return error(StatusCode::kDataLoss, "epoch " + std::to_string(header.epoch));
}

uint64_t size_of(const Fd& file) {
  struct stat facts {};
  return ::fstat(file.get(), &facts) == 0 ? static_cast<uint64_t>(facts.st_size) : 0;
}

/// The slab that this header describes; nullopt: none of the arena's.
std::optional<uint32_t> slab_of(const SlabHeader& header, const SlabGeometry& geometry) {
  if (header.first_block > geometry.capacity / ExtentMap::kBlockBytes) return std::nullopt;
  const uint64_t first_byte = header.first_block * ExtentMap::kBlockBytes;
  const uint64_t slab = first_byte / geometry.slab_bytes;
  if (slab >= geometry.slabs() || first_byte % geometry.slab_bytes != 0) return std::nullopt;
  const auto index = static_cast<uint32_t>(slab);
  if (header.data_bytes != geometry.bytes_of(index)) return std::nullopt;
  return index;
}
}  // namespace

/// The last slab of an arena may be smaller, so the largest retained slab has the arena's size.
uint64_t SlabRetention::slab_bytes_for(const StoreConfig& config,
                                       const std::vector<RetainedFile>& files) const {
  uint64_t largest = 0;
  for (const RetainedFile& file : files) {
    const StatusOr<SlabHeader> header = read_header(file.file);
    if (header.ok() && header->owner == owner_) largest = std::max(largest, header->data_bytes);
  }
  StoreConfig retained = config;
  retained.slab_bytes = largest;
  const bool usable = largest != 0 && largest <= config.dram_bytes && retained.validate().ok();
  return config.slab_bytes == 0 && usable ? largest : config.slab_size();
}

std::unordered_map<uint32_t, SlabRetention::Slab> SlabRetention::match(
    std::vector<RetainedFile> files, const SlabGeometry& geometry) {
  std::unordered_map<uint32_t, Slab> slabs;
  for (RetainedFile& file : files) {
    const StatusOr<SlabHeader> header = read_header(file.file);
    if (!header.ok()) {
      const bool other_file = header.status().code() == StatusCode::kInvalidArgument;
      refuse(std::move(file), other_file ? RecoveryRefusal::file : RecoveryRefusal::format,
             header.status().to_string());
      continue;
    }
    if (header->owner != owner_) {
      refuse(std::move(file), RecoveryRefusal::foreign, "it is of another data directory");
      continue;
    }
    newest_epoch_ = std::max(newest_epoch_, header->epoch);
    const std::optional<uint32_t> slab = slab_of(*header, geometry);
    if (!slab) {
      refuse(std::move(file), RecoveryRefusal::geometry,
             "it has " + std::to_string(header->data_bytes) + " bytes from block " +
                 std::to_string(header->first_block) + "; slabs have " +
                 std::to_string(geometry.slab_bytes) + " of " + std::to_string(geometry.capacity));
    } else if (size_of(file.file) != slab_data_offset(header->data_bytes) + header->data_bytes) {
      refuse(std::move(file), RecoveryRefusal::file, "its size is not what its header says");
    } else if (slabs.contains(*slab)) {
      refuse(std::move(file), RecoveryRefusal::twice, "another file holds the same slab");
    } else {
      slabs.emplace(*slab, Slab{std::move(file), *header});
    }
  }
  return slabs;
}

void SlabRetention::refuse(RetainedFile file, RecoveryRefusal why, const std::string& what) {
  ++refusals_[static_cast<size_t>(why)];
  refusal_logs_[static_cast<size_t>(why)].add(
      why == RecoveryRefusal::empty ? LogLevel::info : LogLevel::warning,
      "event=slab_not_taken_back name={} reason={} why=\"{}\"", file.name, name_of(why), what);
  if (why == RecoveryRefusal::foreign) return;
  if (keeper_ != nullptr) keeper_->forget(file.name);
  refused_.push_back(std::move(file));
}

void SlabRetention::free_refused() {
  for (const RetainedFile& file : refused_) give_memory_back(file.file, size_of(file.file));
  refused_.clear();
}

void SlabRetention::offer(uint32_t slab, const SlabMemory& memory) {
  if (keeper_ == nullptr) return;
  const Status kept = keeper_->keep(memory.name(), memory.file());
  if (kept.ok()) return;
  offer_failures_.fetch_add(1, std::memory_order_relaxed);
  offer_log_.warning("event=slab_not_kept slab={} error=\"{}\"", slab, kept);
}

void SlabRetention::forget(const SlabMemory& memory) {
  if (keeper_ != nullptr) keeper_->forget(memory.name());
}
}  // namespace terrace
