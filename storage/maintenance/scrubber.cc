#include "storage/maintenance/scrubber.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/system/crc32c.h"
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/device/sector_memory.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/first_use_verifier.h"

namespace terrace {

/// The object that is being verified. It is pinned, so the space of its copies is not reused.
struct Scrubber::Work {
  uint32_t id = 0;
  std::unique_ptr<ArenaCheck> dram;    // null: not in DRAM, or already verified there
  std::optional<ObjectHeader> header;  // of the NVMe copy, once it has been read
  std::optional<ObjectLayout> layout;
  uint32_t section = 0;
  uint32_t unit = 0;
  SectorRange piece;  // that is being read
  std::shared_ptr<SectorMemory> memory;
  Extent copy;  // first extent of the copy that is being read
};

Scrubber::Scrubber(StoreParts& store) : store_(store), timer_([this] { tick(); }) {}
Scrubber::~Scrubber() = default;

void Scrubber::start() {
  if (store_.config.scrub_period.count() == 0) return;
  stopped_ = false;
  pass_began_ = store_.loop->now() + store_.config.scrub_period;
  store_.loop->arm(&timer_, pass_began_);
}

void Scrubber::run(std::shared_ptr<VerifyPass> pass) {
  pass_ = std::move(pass);
  stopped_ = false;
  cursor_ = 0;
  store_.loop->arm(&timer_, store_.loop->now());
}

void Scrubber::stop() {
  stopped_ = true;
  if (pass_ != nullptr) {
    pass_->result = error(StatusCode::kUnavailable, "the store is closing");
    pass_->over = true;
  }
  pass_.reset();
  store_.loop->disarm(&timer_);
  if (!busy_ && work_ != nullptr) end_object(false);
}

/// Schedules the next step so that the average read rate stays at the limit.
void Scrubber::arm(uint64_t bytes_done) {
  if (stopped_) return;
  const uint32_t mib_per_s = pass_ != nullptr ? pass_->mib_per_s : store_.config.scrub_mib_per_s;
  const uint64_t rate = uint64_t{mib_per_s} * kMiB;
  if (pass_ != nullptr) pass_->bytes += bytes_done;
  const auto pause = Nanos(static_cast<int64_t>(bytes_done * 1'000'000'000 / rate));
  store_.loop->arm(&timer_, store_.loop->now() + pause);
}

void Scrubber::tick() {
  if (stopped_ || busy_) return;
  if (pass_ != nullptr && pass_->cancelled) {
    if (work_ != nullptr) end_object(false);
    pass_->result = error(StatusCode::kCancelled, "the pass was cancelled");
    return end_pass();
  }
  if (work_ == nullptr && !next_object()) {
    return cursor_ < store_.index.ids_end() ? arm(0) : end_pass();
  }
  if (work_->dram != nullptr) {
    check_dram_piece();
  } else {
    read_nvme_piece();
  }
}

void Scrubber::end_pass() {
  cursor_ = 0;
  store_.metrics.scrub_passes.add();
  if (pass_ != nullptr) {
    pass_->over = true;
    pass_.reset();
    return stop();
  }
  const Nanos now = store_.loop->now();
  const Nanos next = std::max(now + milliseconds(10), pass_began_ + store_.config.scrub_period);
  pass_began_ = next;
  store_.loop->arm(&timer_, next);
}

bool Scrubber::next_object() {
  constexpr uint32_t kLookMax = 65536;  // index entries to examine in one step
  for (uint32_t looked = 0; cursor_ < store_.index.ids_end(); ++cursor_) {
    if (++looked > kLookMax) break;
    const IndexEntry& entry = store_.index[cursor_];
    if (!wanted(entry)) continue;
    work_ = std::make_unique<Work>();
    work_->id = cursor_++;
    store_.catalog->pin(work_->id);
    if (entry.resident != kNoEntry && (pass_ == nullptr || pass_->tier == Tier::dram)) {
      const std::shared_ptr<ArenaSpace>& space = store_.dram_copy(work_->id);
      StatusOr<ObjectHeader> header = read_arena_header(*space, entry);
      if (header.ok()) {
        work_->dram = std::make_unique<ArenaCheck>(std::move(*header), space);
      } else {
        store_.metrics.header_failures.add();
        bad(Tier::dram);
        end_object(true);
        return next_object();
      }
    }
    return true;
  }
  return false;
}

void Scrubber::check_dram_piece() {
  const uint64_t before = store_.metrics.bytes_verified.get();
  const Status result = work_->dram->step(kMiB, &store_.metrics.bytes_verified);
  const uint64_t bytes = store_.metrics.bytes_verified.get() - before;
  store_.metrics.scrubbed_bytes.add(bytes);
  // False if the copy was quarantined meanwhile, or replaced by a new one.
  const bool still_there = store_.dram_copy(work_->id).get() == work_->dram->space();
  if (!result.ok()) {
    store_.metrics.crc_failures_dram.add();
    if (still_there) {
      store_.first_use->looked_at(work_->id, false);
      bad(Tier::dram);
    }
    end_object(true);
  } else if (work_->dram->over()) {
    if (still_there) store_.first_use->looked_at(work_->id, true);
    work_->dram.reset();
    if (pass_ != nullptr || !store_.index[work_->id].has(IndexEntry::on_nvme)) end_object(true);
  }
  arm(std::max<uint64_t>(bytes, kCrcUnitBytes));  // small objects take time too
}

/// Reads the header, then up to 1 MiB of one section per step.
void Scrubber::read_nvme_piece() {
  Work& work = *work_;
  const IndexEntry& entry = store_.index[work.id];
  const std::span<const Extent> extents = store_.index.extents(work.id);
  if (extents.empty() || entry.has(IndexEntry::unlinked)) {
    end_object(false);
    return arm(0);
  }
  work.piece = {0, uint64_t{entry.header_blocks} * kSectorBytes, 0};
  if (work.header) {
    const uint64_t begin = uint64_t{work.unit} * kCrcUnitBytes;
    const uint64_t left = work.header->sections[work.section].bytes - begin;
    work.piece = sectors_of(work.layout->section_offset(work.section) + begin,
                            std::min<uint64_t>(kMiB, left));
  }
  work.copy = extents[0];
  work.memory = std::make_shared<SectorMemory>(work.piece.bytes);
  TransferSpec transfer;
  transfer.kind = IoKind::read;
  transfer.priority = IoPriority::background;
  const iovec run{work.memory->span().data(), work.piece.bytes};
  add_pieces(extents, work.piece.offset, {&run, 1}, &transfer.pieces);
  transfer.holds = {work.memory};
  transfer.done = [this](const Status& result) { checked(result); };
  busy_ = true;
  store_.nvme->transfer(std::move(transfer));
}

void Scrubber::checked(const Status& result) {
  busy_ = false;
  Work& work = *work_;
  const uint64_t bytes = work.memory->span().size();
  store_.metrics.scrubbed_bytes.add(bytes);
  // If a device hangs or is missing, this does not mean that the bytes are damaged.
  const bool media = result.code() == StatusCode::kDataLoss;
  if (stopped_ || (!result.ok() && !media)) {
    not_checked(result);
    return arm(kMiB);
  }
  const std::span<const Extent> now = store_.index.extents(work.id);
  if (now.empty() || !(now[0] == work.copy)) {  // the copy was moved: start again
    work.header.reset();
    work.section = work.unit = 0;
    return arm(bytes);
  }
  const Status good = media ? result : check_piece();
  if (!good.ok()) bad(Tier::nvme);
  if (!good.ok() || work.section == work.header->sections.size()) end_object(true);
  arm(bytes);
}

void Scrubber::not_checked(const Status& why) {
  if (pass_ != nullptr) {
    ++pass_->skipped;
    if (pass_->result.ok()) pass_->result = why;
  }
  end_object(false);
}

Status Scrubber::check_piece() {
  Work& work = *work_;
  const IndexEntry& entry = store_.index[work.id];
  std::span<const std::byte> bytes = work.memory->span();
  if (!work.header) {
    StatusOr<ObjectHeader> header = decode_nvme_header(bytes, entry);
    if (!header.ok()) {
      store_.metrics.header_failures.add();
      return header.status();
    }
    work.layout.emplace(bytes.size(), *header);
    work.header.emplace(std::move(*header));
    return ok_status();
  }
  const uint64_t section_bytes = work.header->sections[work.section].bytes;
  const uint32_t first = work.layout->first_unit(work.section);
  bytes = bytes.subspan(work.piece.skip);
  while (work.unit < units_of(section_bytes)) {
    const uint64_t length = unit_bytes(section_bytes, work.unit);
    if (length > bytes.size()) break;
    store_.metrics.bytes_verified.add(length);
    const uint32_t crc = unit_crc(work.header->key, work.section, work.unit, bytes.first(length));
    if (crc != work.header->unit_crcs[first + work.unit]) {
      store_.metrics.crc_failures_nvme.add();
      return StatusCode::kDataLoss;
    }
    bytes = bytes.subspan(length);
    ++work.unit;
  }
  if (work.unit == units_of(section_bytes)) {
    work.unit = 0;
    ++work.section;
  }
  return ok_status();
}

/// True if the object is visible and has a copy in a tier of this pass.
bool Scrubber::wanted(const IndexEntry& entry) const {
  if (!entry.has(IndexEntry::used) || entry.has(IndexEntry::unlinked)) return false;
  const bool in_dram = entry.resident != kNoEntry;
  const bool on_nvme = entry.has(IndexEntry::on_nvme);
  if (pass_ == nullptr) return in_dram || on_nvme;
  return pass_->tier == Tier::dram ? in_dram : on_nvme;
}

void Scrubber::bad(Tier tier) {
  if (pass_ != nullptr) ++pass_->bad;
  store_.catalog->quarantine(work_->id, tier);
}

void Scrubber::end_object(bool checked) {
  if (pass_ != nullptr && checked) ++pass_->objects;
  const uint32_t id = work_->id;
  work_.reset();
  store_.catalog->unpin(id);
}
}  // namespace terrace
