#include "storage/publishing/shared_publisher.h"

#include <string>
#include <utility>

#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/device/sector_memory.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/retention_table.h"
#include "storage/shared/shared_tier.h"

namespace terrace {

/// Objects that go to the tier together, when all have their bytes.
struct SharedPublisher::Group {
  SharedPriority priority = SharedPriority::foreground;
  size_t missing = 0;
  std::vector<std::shared_ptr<Sharing>> members;
};

struct SharedPublisher::Sharing {
  uint32_t id = 0;  // pinned by a hold of the source
  Tier from = Tier::dram;
  std::shared_ptr<Group> group;  // until the object has its bytes
  Status result;                 // of finding them
  SharedSource source;
  std::shared_ptr<SectorMemory> memory;  // of an object that is only on NVMe
  Then then;
};

void SharedPublisher::add(uint32_t id, const std::shared_ptr<Group>& group, Then then) {
  const auto sharing = std::make_shared<Sharing>();
  sharing->id = id;
  sharing->group = group;
  sharing->then = std::move(then);
  store_.catalog->pin(id);
  sharing->source.holds.push_back(std::shared_ptr<void>(
      nullptr, [catalog = store_.catalog, id](void*) { catalog->unpin(id); }));
  sharing->source.ns = store_.index[id].ns;
  sharing->source.object.header.key = store_.index[id].key;
  sharing->source.object.position = store_.catalog->position_of(id);
  group->members.push_back(sharing);
  ++group->missing;
}

void SharedPublisher::share(uint32_t id, Then then) {
  const auto group = std::make_shared<Group>();
  add(id, group, std::move(then));
  const std::shared_ptr<Sharing> sharing = group->members.front();
  const IndexEntry& entry = store_.index[id];
  const std::optional<SharedCopy> fresh = store_.shared->fresh_copy(entry.ns, entry.key);
  if (!fresh || !lasts(*fresh, id)) return find_source(sharing);
  // Another node may have erased the copy, or set it aside.
  const Status asked = store_.shared->look_for(*fresh, [this, sharing](bool there) {
    if (!there) return find_source(sharing);
    std::exchange(sharing->group, nullptr)->members.clear();
    end(sharing, ok_status());
  });
  if (!asked.ok()) arrive(sharing, asked);
}

void SharedPublisher::share_together(std::span<const uint32_t> ids,
                                     const std::function<void(uint32_t id, const Status&)>& each) {
  const auto group = std::make_shared<Group>();
  group->priority = SharedPriority::background;
  for (const uint32_t id : ids) add(id, group, std::bind_front(each, id));
  // A copy, because the last object to arrive empties the group.
  for (const std::shared_ptr<Sharing>& sharing : std::vector(group->members)) find_source(sharing);
}

/// Whether the copy expires no earlier than the object on this node.
bool SharedPublisher::lasts(const SharedCopy& copy, uint32_t id) const {
  const RetentionRecord* const kept = store_.retention->find(id);
  const uint32_t here = kept == nullptr ? 0 : kept->expires_s;
  const uint32_t there = copy.segment->members[copy.member].expires_s;
  return there == 0 || (here != 0 && here <= there);
}

void SharedPublisher::find_source(const std::shared_ptr<Sharing>& sharing) {
  const IndexEntry& entry = store_.index[sharing->id];
  // The object joins a running publish, so its bytes are not needed.
  const bool is_alone = sharing->group->members.size() == 1;
  if (is_alone && store_.shared->publishing_durably(entry.ns, entry.key)) {
    return arrive(sharing, ok_status());
  }
  const std::shared_ptr<ArenaSpace>& space = store_.dram_copy(sharing->id);
  if (space == nullptr) return read_nvme(sharing);
  StatusOr<ObjectHeader> header = read_arena_header(*space, entry);
  if (!header.ok()) return arrive(sharing, header.status());
  const uint64_t header_bytes = uint64_t{entry.header_blocks} * kSectorBytes;
  space->memory(header_bytes, space->bytes() - header_bytes, &sharing->source.object.data);
  sharing->source.object.header = std::move(*header);
  sharing->source.holds.push_back(space);
  arrive(sharing, ok_status());
}

void SharedPublisher::read_nvme(const std::shared_ptr<Sharing>& sharing) {
  const IndexEntry& entry = store_.index[sharing->id];
  if (!entry.has(IndexEntry::on_nvme) || !store_.nvme->works()) {
    return arrive(sharing, error(StatusCode::kUnavailable, "nothing to publish it from"));
  }
  const uint64_t stored = entry.stored_bytes();
  const SharedPriority priority = sharing->group->priority;
  const bool is_foreground = priority == SharedPriority::foreground;
  uint64_t& running = source_bytes_[static_cast<size_t>(priority)];
  if (is_foreground && running > 0 && running + stored > kSourceBytesMax) {
    return arrive(sharing, error(StatusCode::kResourceExhausted,
                                 "put: " + std::to_string(running) +
                                     " bytes from nvme are being published, the limit is " +
                                     std::to_string(kSourceBytesMax) + ": try again"));
  }
  running += stored;
  sharing->from = Tier::nvme;
  sharing->memory = std::make_shared<SectorMemory>(stored);
  // Counts the bytes as long as the memory may be in use, even by a thread that hangs.
  sharing->source.holds.push_back(std::shared_ptr<void>(
      nullptr, [&running, memory = sharing->memory, stored](void*) { running -= stored; }));
  TransferSpec transfer;
  transfer.kind = IoKind::read;
  transfer.priority = is_foreground ? IoPriority::foreground : IoPriority::background;
  const std::span<std::byte> bytes = sharing->memory->span();
  const iovec whole{bytes.data(), bytes.size()};
  add_pieces(store_.index.extents(sharing->id), 0, {&whole, 1}, &transfer.pieces);
  transfer.holds = {sharing->memory};
  transfer.done = [this, sharing](const Status& result) {
    if (!result.ok()) return arrive(sharing, result);
    nvme_read(sharing);
  };
  store_.nvme->transfer(std::move(transfer));
}

void SharedPublisher::nvme_read(const std::shared_ptr<Sharing>& sharing) {
  const IndexEntry& entry = store_.index[sharing->id];
  const uint64_t header_bytes = uint64_t{entry.header_blocks} * kSectorBytes;
  const std::span<std::byte> all = sharing->memory->span();
  StatusOr<ObjectHeader> header = decode_nvme_header(all.first(header_bytes), entry);
  if (!header.ok()) return arrive(sharing, header.status());
  sharing->source.object.header = std::move(*header);
  const std::span<std::byte> data = all.subspan(header_bytes);
  sharing->source.object.data.push_back({data.data(), data.size()});
  arrive(sharing, ok_status());
}

void SharedPublisher::arrive(const std::shared_ptr<Sharing>& sharing, const Status& result) {
  sharing->result = result;
  sharing->memory.reset();  // the source owns it, and frees it early if it joins another publish
  const std::shared_ptr<Group> group = std::move(sharing->group);
  if (--group->missing > 0) return;
  std::vector<SharedSource> sources;
  for (const std::shared_ptr<Sharing>& member : std::exchange(group->members, {})) {
    if (store_.index[member->id].has(IndexEntry::unlinked)) {
      member->result.update(
          error(StatusCode::kAborted, "put: the copy that was there is gone: again"));
    }
    if (!member->result.ok()) {
      store_.later([this, member] { end(member, member->result); });
      continue;
    }
    // The tier releases the source when its thread ends, but end() needs the object.
    std::shared_ptr<void> pin = member->source.holds.front();
    sources.push_back(std::exchange(member->source, {}));
    sources.back().then = [this, member](const Status& published) { end(member, published); };
    member->source.holds.push_back(std::move(pin));
  }
  store_.shared->publish(std::move(sources), group->priority);
}

void SharedPublisher::end(const std::shared_ptr<Sharing>& sharing, const Status& result) {
  // kDataLoss means that the local copy is damaged. Errors of the medium have other codes.
  if (result.code() == StatusCode::kDataLoss) {
    store_.catalog->quarantine(sharing->id, sharing->from);
  }
  sharing->source.holds.clear();
  std::exchange(sharing->then, nullptr)(result);
}
}  // namespace terrace
