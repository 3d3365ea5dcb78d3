// Reads for clients. Bytes in DRAM are returned at their address. Other bytes are read into a
// staging buffer, or directly into the arena if the object is promoted, and verified unit by unit.
// Thread-confined.
#pragma once
#include <cstdint>
#include <unordered_map>
#include <vector>

#include "base/loop/op.h"
#include "storage/catalog/store_parts.h"
#include "storage/hbm/device_view.h"
#include "storage/requests/chunk_reader.h"
#include "storage/requests/kept_objects.h"
#include "storage/requests/reader_group.h"
#include "storage/requests/transient_copies.h"

namespace terrace {

struct StagedRead;

class ObjectReads {
 public:
  explicit ObjectReads(StoreParts& store) : store_(store) {}
  /// From now on small objects use spare staging buffers.
  void share_staging();

  // As the functions of ChunkStore with the same names.
  Status open_reader(NamespaceId ns, const ChunkKey& key, uint64_t owner, ChunkReader* reader,
                     Op* op);
  bool open_resident(NamespaceId ns, const ChunkKey& key, uint64_t owner, ChunkReader* reader);
  void cancel_open(ChunkReader* reader, StatusCode why);
  Status read(ChunkReader* reader, uint32_t section, uint32_t first_unit, uint32_t units,
              ReadBuffer* into, Op* op);
  bool read_resident(ChunkReader* reader, uint32_t section, uint32_t first_unit, uint32_t units,
                     ReadBuffer* into);
  bool resident(const ChunkReader& reader, std::vector<iovec>* memory) const;
  StatusOr<DeviceView> device_view(const ChunkReader& reader) const;

 private:
  friend class ChunkReader;
  struct UnitRun;
  Status open_local(uint32_t id, uint64_t owner, ChunkReader* reader, Op* op);
  Status open_shared(NamespaceId ns, const ChunkKey& key, uint64_t owner, ChunkReader* reader,
                     Op* op);
  void hold(uint32_t id, uint64_t owner, ChunkReader* reader);
  bool open_dram_copy(ChunkReader* reader, Status* why);
  Status open_for_fetch(ChunkReader* reader, Op* op);
  Status open_transient_copy(ChunkReader* reader, Op* op);
  Status open_transient_range(ChunkReader* reader, Op* op);
  Status read_transient_range(ChunkReader* reader, Op* op);
  void verify(ChunkReader* reader, Op* op);
  std::shared_ptr<StagedRead> plan_read(const ChunkReader& reader, const UnitRun& run, Op* op);
  Status check_read(const StagedRead& done, const ChunkReader& reader, const UnitRun& run);
  Status read_device(ChunkReader* reader, UnitRun run, ReadBuffer* into, Op* op);
  Status take_units(const StagedRead& done, ChunkReader* reader, const UnitRun& run,
                    ReadBuffer* into);
  bool read_kept(ChunkReader* reader, UnitRun run, ReadBuffer* into);
  Status check_run(const ChunkReader& reader, const UnitRun& run,
                   std::span<const uint32_t> computed);
  void pass_on(ChunkReader* reader, const UnitRun& run, ReadBuffer* into);
  bool on_nvme(uint32_t id) const {
    const IndexEntry& entry = store_.index[id];
    return entry.has(IndexEntry::on_nvme) && !entry.has(IndexEntry::unlinked);
  }

  // reader_group.cc
  Status open_nvme_copy(ChunkReader* reader, Op* op);
  static void open_like(const ChunkReader& open, ChunkReader* reader);
  Status read_header(ChunkReader* reader, Op* op);
  Status take_header(const StagedRead& done, ChunkReader* reader);
  void begin_promotion(const ChunkReader& reader, std::span<const std::byte> stored);
  void leave_group(ChunkReader* reader);

  StoreParts& store_;
  KeptObjects kept_;
  TransientCopies transient_{store_};
  std::unordered_map<uint32_t, ReaderGroup> groups_;  // by object
};
}  // namespace terrace
