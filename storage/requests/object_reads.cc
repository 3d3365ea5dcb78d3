#include "storage/requests/object_reads.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/check.h"
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/catalog/object_reachable.h"
#include "storage/hbm/hbm_tier.h"
#include "storage/placement/first_use_verifier.h"
#include "storage/requests/read_promotion.h"
#include "storage/requests/shared_loader.h"
#include "storage/requests/staged_read.h"
#include "storage/shared/shared_tier.h"

namespace terrace {

/// The requested units.
struct ObjectReads::UnitRun {
  uint32_t section = 0;
  uint32_t first = 0;
  uint32_t count = 0;
  uint64_t offset = 0;  // in the stored object
  uint64_t bytes = 0;
  bool promote = false;  // copy them from the staging buffer to the DRAM copy that is being made
  ReadPromotion::Units in(const ObjectLayout& layout) const {
    return {layout.first_unit(section) + first, count};
  }
};

ChunkReader::ChunkReader() = default;
ChunkReader::~ChunkReader() {
  close();
}
void ChunkReader::close() {
  if (reads_ == nullptr) return;
  reads_->leave_group(this);  // its promotion uses the index entry
  kept_ = {};
  transient_.reset();
  std::exchange(reads_, nullptr)->store_.catalog->unpin(id_);
}

void ObjectReads::share_staging() {
  store_.staging->on_short([this] { return kept_.give_back(); });
}

// Opening.

Status ObjectReads::open_reader(NamespaceId ns, const ChunkKey& key, uint64_t owner,
                                ChunkReader* reader, Op* op) {
  TERRACE_CHECK(reader->reads_ == nullptr);
  const uint32_t id = store_.index.find(ns, key);
  if (is_reachable(store_, id)) return open_local(id, owner, reader, op);
  if (id != kNoEntry) {
    store_.metrics.device_misses.add();
    if (!store_.shared->has(ns, key) || !store_.shared->works(ns)) {
      return error(StatusCode::kUnavailable,
                   "object " + key.hex() + " lies on an nvme device that does not answer");
    }
  }
  // The load would end in DRAM, and the client's next request would count it as a hit there.
  if (reader->for_device_ && store_.shared->has(ns, key)) {
    return error(StatusCode::kFailedPrecondition, "only the shared tier has it: fetch it");
  }
  return open_shared(ns, key, owner, reader, op);
}

bool ObjectReads::open_resident(NamespaceId ns, const ChunkKey& key, uint64_t owner,
                                ChunkReader* reader) {
  const uint32_t id = store_.index.find(ns, key);
  if (id == kNoEntry) return false;
  const std::shared_ptr<ArenaSpace>& space = store_.dram_copy(id);
  if (space == nullptr || !space->verified()) return false;
  hold(id, owner, reader);
  Status why;
  if (open_dram_copy(reader, &why)) return true;
  reader->close();
  return false;
}

Status ObjectReads::open_shared(NamespaceId ns, const ChunkKey& key, uint64_t owner,
                                ChunkReader* reader, Op* op) {
  const auto loaded = [this, ns, key, owner, reader, op](const Status& result) {
    reader->waits_ = 0;
    if (!result.ok()) return op->done(result);
    const uint32_t id = store_.index.find(ns, key);
    // Another reader of the same load may have found the copy damaged and removed it.
    if (id == kNoEntry) return op->done(StatusCode::kNotFound);
    const Status opened = open_local(id, owner, reader, op);
    if (!opened.ok()) return op->done(opened);
    reader->tier_ = Tier::shared;
  };
  TERRACE_ASSIGN_OR_RETURN(reader->waits_, store_.shared_loader->load(ns, key, loaded));
  return ok_status();
}

void ObjectReads::cancel_open(ChunkReader* reader, StatusCode why) {
  if (reader->waits_ != 0) store_.shared_loader->cancel(reader->waits_, why);
}

/// Pins the object for the reader.
void ObjectReads::hold(uint32_t id, uint64_t owner, ChunkReader* reader) {
  store_.catalog->pin(id);
  reader->reads_ = this;
  reader->id_ = id;
  reader->owner_ = owner;
}

Status ObjectReads::open_local(uint32_t id, uint64_t owner, ChunkReader* reader, Op* op) {
  hold(id, owner, reader);
  Status why = ok_status();
  if (open_dram_copy(reader, &why)) {
    if (store_.dram_copy(id)->verified()) {
      store_.defer(op, ok_status());
    } else {
      verify(reader, op);
    }
    return ok_status();
  }
  if (!why.ok() && !on_nvme(id)) {
    store_.defer(op, why);
    return ok_status();
  }
  const bool transient = reader->for_view_ && store_.index[id].hbm == IndexEntry::HbmCopy::none;
  Status started = transient ? open_transient_copy(reader, op) : open_for_fetch(reader, op);
  if (!started.ok()) reader->close();
  return started;
}

/// As the second reader of a transient copy, a fetch promotes that copy and need not read NVMe.
Status ObjectReads::open_for_fetch(ChunkReader* reader, Op* op) {
  if (reader->header_only_ || !transient_.has(reader->id_)) return open_nvme_copy(reader, op);
  return transient_.read(reader->id_, [this, reader, op](const auto& copy) {
    Status said = copy.status();
    if (!said.ok() || open_dram_copy(reader, &said)) return op->done(said);
    said = store_.closing() || !on_nvme(reader->id_) ? Status(StatusCode::kUnavailable)
                                                     : open_nvme_copy(reader, op);
    if (!said.ok()) op->done(said);
  });
}

Status ObjectReads::open_transient_copy(ChunkReader* reader, Op* op) {
  // A fetch shares the reads of a promotion, and of other fetches.
  if (!reader->wants_transient_ || store_.index[reader->id_].has(IndexEntry::moving_up) ||
      groups_.contains(reader->id_) || store_.closing()) {
    return error(StatusCode::kFailedPrecondition, "only nvme has it: fetch it");
  }
  if (reader->wanted_range_.bytes > 0 && !transient_.has(reader->id_) &&
      !transient_.would_promote(reader->id_)) {
    return open_transient_range(reader, op);
  }
  return transient_.read(reader->id_, [this, reader, op](auto copy) {
    if (!copy.ok()) return op->done(copy.status());
    const IndexEntry& entry = store_.index[reader->id_];
    StatusOr<ObjectHeader> header = read_arena_header(**copy, entry, HeaderPadding::skipped);
    if (!header.ok()) return op->done(header.status());
    reader->tier_ = Tier::nvme;
    reader->transient_ = *std::move(copy);
    reader->layout_.emplace(uint64_t{entry.header_blocks} * kSectorBytes, *header);
    reader->header_ = *std::move(header);
    op->done(ok_status());
  });
}

/// The header says where the range is, so it is read first.
Status ObjectReads::open_transient_range(ChunkReader* reader, Op* op) {
  Op* const has_header = store_.callback_ops.make([this, reader, op](Status said) {
    if (said.ok()) said = store_.closing() ? closing() : read_transient_range(reader, op);
    if (!said.ok()) op->done(said);
  });
  const Status started = open_nvme_copy(reader, has_header);
  if (!started.ok()) store_.defer(has_header, started);
  return ok_status();
}

Status ObjectReads::read_transient_range(ChunkReader* reader, Op* op) {
  const ObjectLayout& layout = reader->layout();
  const auto units =
      layout.units_of_range(reader->wanted_range_.offset, reader->wanted_range_.bytes);
  const uint32_t section = layout.section_of_unit(units.first);
  const uint32_t first = units.first - layout.first_unit(section);
  const auto range = layout.run_of_units(section, first, units.count);
  if (range.bytes == 0 || store_.index[reader->id_].hbm != IndexEntry::HbmCopy::none)
    return error(StatusCode::kFailedPrecondition, "the range is not one read from nvme: fetch it");
  const UnitRun run{section, first, units.count, range.offset, range.bytes};
  const std::shared_ptr<StagedRead> read = plan_read(*reader, run, op);
  TERRACE_ASSIGN_OR_RETURN(read->arena, transient_.allocate(reader->id_, read->bytes));
  read->arena_begin = read->offset;
  const uint64_t offset = layout.logical_offset(section) + uint64_t{first} * kCrcUnitBytes;
  read->arrived = [this, reader, run, offset](StagedRead& done) {
    TERRACE_RETURN_IF_ERROR(check_read(done, *reader, run));
    reader->transient_ = done.arena;
    reader->range_ = {offset, run.bytes};
    reader->range_skip_ = done.units_skip;
    return ok_status();
  };
  return start(read);
}

/// False: there is no DRAM copy, or it is damaged; `why` has the error then.
bool ObjectReads::open_dram_copy(ChunkReader* reader, Status* why) {
  const uint32_t id = reader->id_;
  const std::shared_ptr<ArenaSpace>& space = store_.dram_copy(id);
  if (space == nullptr) return false;
  const IndexEntry& entry = store_.index[id];
  StatusOr<ObjectHeader> header = read_arena_header(*space, entry, HeaderPadding::skipped);
  if (!header.ok()) {
    store_.metrics.header_failures.add();
    store_.catalog->quarantine(id, Tier::dram);
    *why = header.status();
    return false;
  }
  reader->tier_ = Tier::dram;
  reader->layout_.emplace(uint64_t{entry.header_blocks} * kSectorBytes, *header);
  reader->header_ = std::move(*header);
  return true;
}

/// Verifies an object that was recovered from an earlier run, all of it before the reader gets any
/// byte. If it is damaged and NVMe has the object, too, the reader uses that copy.
void ObjectReads::verify(ChunkReader* reader, Op* op) {
  TERRACE_CHECK(store_.gate.enter());
  store_.first_use->verify(reader->id_, true, [this, reader, op](const Status& result) {
    Status said = result;
    if (!said.ok() && on_nvme(reader->id_)) {
      said = store_.closing() ? error(StatusCode::kUnavailable, "the store is closing")
                              : open_nvme_copy(reader, op);
      if (said.ok()) return store_.gate.leave();  // the read from NVMe completes `op`
    }
    op->done(said);
    store_.gate.leave();
  });
}

// Reading.

bool ObjectReads::read_resident(ChunkReader* reader, uint32_t section, uint32_t first_unit,
                                uint32_t units, ReadBuffer* into) {
  const std::shared_ptr<ArenaSpace>& space = store_.dram_copy(reader->id_);
  const bool in_dram = space != nullptr && space->verified();
  const ReadPromotion* const promotion = in_dram ? nullptr : reader->promotion();
  if (!in_dram && promotion == nullptr && !reader->read_whole()) return false;
  const auto range = reader->layout().run_of_units(section, first_unit, units);
  if (range.bytes == 0) return false;
  into->release();
  const UnitRun run{section, first_unit, units, range.offset, range.bytes};
  if (promotion != nullptr && promotion->claimed(run.in(reader->layout()))) {
    if (!promotion->has(run.in(reader->layout()))) return false;
    into->tier_ = Tier::nvme;
    into->arena_ = promotion->space();
    into->arena_->memory(range.offset, range.bytes, &into->pieces_);
    return true;
  }
  if (!in_dram) return reader->read_whole() && read_kept(reader, run, into);
  space->memory(range.offset, range.bytes, &into->pieces_);
  into->tier_ = reader->tier_ == Tier::shared ? Tier::shared : Tier::dram;
  store_.metrics.reads[kDram].add();
  store_.metrics.read_bytes[kDram].add(range.bytes);
  return true;
}

/// False: the bytes are damaged. Then they are read again, because only a damaged copy on the
/// device is a reason to remove the object.
bool ObjectReads::read_kept(ChunkReader* reader, UnitRun run, ReadBuffer* into) {
  const std::span<std::byte> bytes = reader->kept_.memory().subspan(run.offset, run.bytes);
  into->pieces_.push_back({bytes.data(), bytes.size()});
  const ObjectHeader& header = reader->header();
  UnitCrcs units{header.key, header.sections, run.section, run.first, into->pieces_};
  units.compute();
  if (!check_run(*reader, run, units.crcs).ok()) {
    reader->kept_ = {};
    into->release();
    return false;
  }
  into->tier_ = Tier::nvme;
  into->lease_ = reader->kept_.lease();
  const ReadPromotion::Units units_of_run = run.in(reader->layout());
  run.promote = reader->promotion() != nullptr && reader->promotion()->claim(units_of_run);
  pass_on(reader, run, into);
  if (run.promote) reader->group_->settle(units_of_run, true);
  return true;
}

Status ObjectReads::read(ChunkReader* reader, uint32_t section, uint32_t first_unit, uint32_t units,
                         ReadBuffer* into, Op* op) {
  const auto range = reader->layout().run_of_units(section, first_unit, units);
  if (range.bytes == 0 || range.bytes > kFramePayloadBytesMax) {
    return error(StatusCode::kInvalidArgument,
                 "read of units " + std::to_string(first_unit) + " + " + std::to_string(units) +
                     " of section " + std::to_string(section) + ", which has no such units, or " +
                     "they have more than 1 MiB");
  }
  if (read_resident(reader, section, first_unit, units, into)) {
    store_.defer(op, ok_status());
    return ok_status();
  }
  into->release();
  const UnitRun run{section, first_unit, units, range.offset, range.bytes};
  ReadPromotion* const promotion = reader->promotion();
  if (promotion == nullptr || !promotion->claimed(run.in(reader->layout()))) {
    return read_device(reader, run, into, op);
  }
  promotion->wait(run.in(reader->layout()), [this, reader, run, into, op] {
    const Status again =
        store_.closing() ? closing() : read(reader, run.section, run.first, run.count, into, op);
    if (!again.ok()) op->done(again);
  });
  return ok_status();
}

std::shared_ptr<StagedRead> ObjectReads::plan_read(const ChunkReader& reader, const UnitRun& run,
                                                   Op* op) {
  auto read = std::make_shared<StagedRead>(store_);
  read->op = op;
  read->id = reader.id_;
  read->owner = reader.owner_;
  const SectorRange sectors = sectors_of(run.offset, run.bytes);
  read->offset = sectors.offset;
  read->bytes = sectors.bytes;
  read->units = {reader.header().key, reader.header().sections, run.section, run.first};
  read->units_skip = sectors.skip;
  read->units_bytes = run.bytes;
  return read;
}

Status ObjectReads::read_device(ChunkReader* reader, UnitRun run, ReadBuffer* into, Op* op) {
  const IndexEntry& entry = store_.index[reader->id_];
  if (!entry.has(IndexEntry::on_nvme) && entry.first_extent.blocks == 0) {
    return error(StatusCode::kDataLoss, "the object was quarantined");
  }
  const std::shared_ptr<StagedRead> read = plan_read(*reader, run, op);
  const ReadPromotion::Units units = run.in(reader->layout());
  if (reader->promotion() != nullptr && reader->promotion()->claim(units)) {
    // A device may write only to sectors without bytes of other units. Those may already be
    // verified, and in use.
    const uint64_t sectors_end = read->offset + read->bytes;
    run.promote = reader->layout().units_in(read->offset, sectors_end).count > run.count;
    if (run.promote) {
      read->owner = kPromotionOwner;
    } else {
      read->arena = reader->promotion()->space();
    }
    read->ended = [group = reader->group_, units, into](const Status& result) {
      // After a failed read from HBM the bytes arrive in a staging buffer instead.
      group->settle(units, result.ok() && into->arena_ == group->promotion->space());
    };
  }
  read->arrived = [this, reader, run, into](StagedRead& done) {
    return take_units(done, reader, run, into);
  };
  Status started = start(read);
  if (!started.ok() && read->ended) read->ended(started);
  return started;
}

Status ObjectReads::check_run(const ChunkReader& reader, const UnitRun& run,
                              std::span<const uint32_t> computed) {
  store_.metrics.bytes_verified.add(run.bytes);
  TERRACE_CHECK(computed.size() == run.count);
  const ObjectHeader& header = reader.header();
  const uint32_t first = reader.layout().first_unit(run.section) + run.first;
  for (uint32_t i = 0; i < run.count; ++i) {
    if (computed[i] == header.unit_crcs[first + i]) continue;
    return error(StatusCode::kDataLoss, "object " + header.key.hex() + " " +
                                            reader.layout().unit_name(first + i) +
                                            ": checksum differs");
  }
  return ok_status();
}

/// Quarantines the copy if its bytes are damaged.
Status ObjectReads::check_read(const StagedRead& done, const ChunkReader& reader,
                               const UnitRun& run) {
  Status checked = check_run(reader, run, done.units.crcs);
  if (checked.ok()) return checked;
  if (done.from == Tier::nvme) store_.metrics.crc_failures_nvme.add();
  condemn(done);
  return checked;
}

/// Verifies the bytes of `run` and passes them to the reader.
Status ObjectReads::take_units(const StagedRead& done, ChunkReader* reader, const UnitRun& run,
                               ReadBuffer* into) {
  TERRACE_RETURN_IF_ERROR(check_read(done, *reader, run));
  into->tier_ = done.from;
  into->pieces_ = done.units.memory;
  into->lease_ = done.lease;
  into->arena_ = done.arena;
  pass_on(reader, run, into);
  return ok_status();
}

/// Passes verified bytes on to the promotion, and counts them.
void ObjectReads::pass_on(ChunkReader* reader, const UnitRun& run, ReadBuffer* into) {
  if (run.promote) {
    const iovec from = into->pieces_.front();  // a staging buffer is one piece
    ReadPromotion& promotion = *reader->group_->promotion;
    promotion.copy(run.offset, {static_cast<std::byte*>(from.iov_base), from.iov_len});
    into->release();
    into->arena_ = promotion.space();
    into->arena_->memory(run.offset, run.bytes, &into->pieces_);
  }
  into->just_verified_ = !run.promote;  // the node has not checked the copy in DRAM
  IndexEntry& entry = store_.index[reader->id_];
  reader->bytes_staged_ += run.bytes;
  if (!reader->counted_ && reader->bytes_staged_ >= entry.logical_bytes) {
    reader->counted_ = true;  // the whole object was read once
    if (entry.nvme_hits < 255) ++entry.nvme_hits;
  }
}

bool ObjectReads::resident(const ChunkReader& reader, std::vector<iovec>* memory) const {
  const ArenaSpace* const space =
      reader.transient_ != nullptr ? reader.transient_.get() : store_.dram_copy(reader.id_).get();
  if (store_.index[reader.id_].has(IndexEntry::unlinked)) return false;
  if (space == nullptr || !space->verified()) return false;
  if (reader.range_.bytes > 0) {
    space->memory(reader.range_skip_, reader.range_.bytes, memory);
    return true;
  }
  const ObjectLayout& layout = reader.layout();
  for (uint32_t first = 0, last = 0; first < layout.sections(); first = ++last) {
    while (last + 1 < layout.sections() && layout.joins_next(last)) ++last;
    const uint64_t begin = layout.section_offset(first);
    space->memory(begin, layout.section_end(last) - begin, memory);
  }
  return true;
}

StatusOr<DeviceView> ObjectReads::device_view(const ChunkReader& reader) const {
  return store_.hbm->view(reader.id_, reader.header(), reader.layout());
}
}  // namespace terrace
