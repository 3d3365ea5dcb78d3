#include "server/index/store/records.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstring>

#include "base/system/crc32c.h"
#include "proto/index_limits.h"
#include "server/index/store/vector_math.h"

namespace terrace::vectors {
namespace {
constexpr size_t kMoreAt = 5;
constexpr size_t kHeaderCrcAt = kRecordHeaderBytes - 4;
constexpr size_t kIdsPerRecord = 65536;
constexpr size_t kAddBytesPerRecord = size_t{256} << 10;  // what one damaged byte can lose

void write_notes(std::span<const std::string_view> notes, ByteWriter* out) {
  for (const std::string_view note : notes) {
    out->u8(static_cast<uint8_t>(note.size()));
    out->raw(note);
  }
}
}  // namespace

std::optional<RecordHeader> parse_record_header(std::string_view bytes) {
  ByteReader in(bytes);
  RecordHeader header;
  header.body_bytes = in.u32();
  header.kind = static_cast<RecordKind>(in.u8());
  header.more = in.u8() != 0;
  in.u16();
  header.scope = in.u64();
  header.body_crc = in.u32();
  if (in.u32() != crc32c(bytes.substr(0, kHeaderCrcAt)) || !in.ok()) return std::nullopt;
  if (header.body_bytes > kRecordBodyBytesMax) return std::nullopt;
  return header;
}

void Change::append(RecordKind kind, uint64_t scope, ByteWriter body) {
  const std::string bytes = body.take();
  TERRACE_CHECK(bytes.size() <= kRecordBodyBytesMax);
  seal_last(!alone_);
  ByteWriter header;
  header.u32(static_cast<uint32_t>(bytes.size()));
  header.u32(static_cast<uint8_t>(kind));
  header.u64(scope);
  header.u32(crc32c(bytes));
  header.u32(0);
  last_at_ = bytes_.size();
  bytes_.append(header.take()).append(bytes);
  ++records_;
}

void Change::seal_last(bool more) {
  if (records_ == 0) return;
  bytes_[last_at_ + kMoreAt] = more ? 1 : 0;
  const uint32_t crc = crc32c(std::string_view(bytes_).substr(last_at_, kHeaderCrcAt));
  std::memcpy(&bytes_[last_at_ + kHeaderCrcAt], &crc, sizeof crc);
}

std::string_view Change::finish() {
  seal_last(false);
  return bytes_;
}

void Change::mark() {
  append(RecordKind::mark, 0, {});
}

void Change::scope(uint64_t scope, std::string_view tenant, std::string_view name,
                   std::string_view owner) {
  ByteWriter out;
  out.text(tenant);
  out.text(name);
  if (!owner.empty()) out.text(owner);
  append(RecordKind::scope, scope, std::move(out));
}

void Change::add(uint64_t scope, uint32_t dimensions, std::span<const EntryFields> entries) {
  for (size_t at = 0; at < entries.size();) {
    ByteWriter out;
    out.u32(dimensions);
    for (; at < entries.size() && out.size() < kAddBytesPerRecord; ++at) {
      const EntryFields& entry = entries[at];
      out.u64(entry.id);
      out.u64(entry.serial);
      out.u64(static_cast<uint64_t>(entry.expires_ms));
      out.u32(std::bit_cast<uint32_t>(entry.worth));
      out.text(entry.key);
      out.text(entry.data);
      out.raw(entry.vector, dimensions * sizeof(float));
    }
    append(RecordKind::add, scope, std::move(out));
  }
}

void Change::history(uint64_t scope, uint64_t id, uint32_t uses, uint32_t appended,
                     std::span<const std::string_view> notes) {
  ByteWriter out;
  out.u64(id);
  out.u32(uses);
  out.u32(appended);
  write_notes(notes, &out);
  append(RecordKind::history, scope, std::move(out));
}

void Change::notes(uint64_t scope, uint64_t first_sequence,
                   std::span<const std::string_view> notes) {
  ByteWriter out;
  out.u64(first_sequence);
  write_notes(notes, &out);
  append(RecordKind::notes, scope, std::move(out));
}

void Change::remove(uint64_t scope, std::span<const uint64_t> ids) {
  for (size_t at = 0; at < ids.size(); at += kIdsPerRecord) {
    ByteWriter out;
    out.raw(&ids[at], std::min(kIdsPerRecord, ids.size() - at) * sizeof(uint64_t));
    append(RecordKind::remove, scope, std::move(out));
  }
}

void Change::drop(uint64_t scope) {
  append(RecordKind::drop, scope, {});
}

void Change::index(uint64_t scope, const BinaryIndex& index) {
  const Centroids& centroids = index.centroids();
  ByteWriter out;
  out.u64(index.next_serial());
  out.u64(index.trained_on());
  out.u32(std::bit_cast<uint32_t>(index.border_share()));
  out.u32(static_cast<uint32_t>(centroids.lists()));
  out.raw(centroids.points().data(), centroids.points().size() * sizeof(float));
  append(RecordKind::centroids, scope, std::move(out));
  for (size_t list = 0; list < centroids.lists(); ++list) {
    const std::vector<EntryRef> members = index.members(list);
    lists(scope, index, members, std::vector(members.size(), static_cast<uint16_t>(list)));
  }
}

void Change::lists(uint64_t scope, const BinaryIndex& index, std::span<const EntryRef> entries,
                   std::span<const uint16_t> lists) {
  for (size_t at = 0; at < entries.size();) {
    ByteWriter out;
    out.u64(index.next_serial());
    out.u64(index.trained_on());
    for (const size_t end = std::min(at + kIdsPerRecord, entries.size()); at < end; ++at) {
      out.u64(entries[at]->id);
      out.u64(entries[at]->serial);
      out.u16(lists[at]);
    }
    append(RecordKind::lists, scope, std::move(out));
  }
}

EntryRef read_entry(ByteReader* in, uint32_t dimensions) {
  auto entry = std::make_shared<Entry>();
  entry->id = in->u64();
  entry->serial = in->u64();
  entry->expires_ms = static_cast<int64_t>(in->u64());
  entry->worth = std::bit_cast<float>(in->u32());
  const std::string_view key = in->text(kIndexKeyBytesMax);
  const std::string_view data = in->text(kIndexDataBytesMax);
  entry->key_bytes = static_cast<uint8_t>(key.size());
  entry->key_and_data.reserve(key.size() + data.size());
  entry->key_and_data.append(key).append(data);
  entry->vector = std::make_unique_for_overwrite<float[]>(dimensions);
  in->raw(entry->vector.get(), dimensions * sizeof(float));
  if (!in->ok() || !std::isfinite(entry->worth) || entry->worth <= 0) return nullptr;
  const float square = dot(entry->vector.get(), entry->vector.get(), dimensions);
  return std::abs(square - 1) < 0.01F ? entry : nullptr;
}

std::optional<std::vector<std::string_view>> read_notes(ByteReader* in) {
  std::vector<std::string_view> notes;
  while (in->left() > 0) {
    notes.push_back(in->raw(in->u8()));
    if (notes.back().size() > kIndexNoteBytesMax) return std::nullopt;
  }
  if (!in->ok()) return std::nullopt;
  return notes;
}

std::shared_ptr<BinaryIndex> read_centroids(ByteReader* in, uint32_t dimensions) {
  const uint64_t next_serial = in->u64();
  const uint64_t trained_on = in->u64();
  const auto border_share = std::bit_cast<float>(in->u32());
  const size_t lists = in->u32();
  const size_t values = (lists + 1) * dimensions;
  if (lists == 0 || lists > kListsMax || values == 0 || in->left() != values * sizeof(float)) {
    return nullptr;
  }
  std::vector<float> points(values);
  in->raw(points.data(), values * sizeof(float));
  const auto in_range = [](float value) { return std::abs(value) < 1.01F; };
  if (!in_range(border_share) || !std::all_of(points.begin(), points.end(), in_range))
    return nullptr;
  auto index = std::make_shared<BinaryIndex>(Centroids(dimensions, std::move(points)), next_serial,
                                             trained_on);
  index->set_border_share(border_share);
  return index;
}
}  // namespace terrace::vectors
