#include "base/purge/purge_log.h"

#include <algorithm>
#include <iterator>
#include <utility>

#include "base/identity.h"
#include "base/retention.h"

namespace terrace {
namespace {
constexpr uint8_t kPurgeLogVersion = 1;
constexpr size_t kPurgedNameBytesMax = 128;  // of a tenant or a namespace, as on a node
constexpr uint64_t kPurgeNumberMax = uint64_t{1} << 62;
constexpr uint8_t kPurgeKeepsPinned = 1;
constexpr uint8_t kPurgeOverwrites = 2;

size_t encoded_bytes(const Purge& purge) {
  constexpr size_t kFixedBytes = 3 * sizeof(uint32_t) + 2 * sizeof(uint64_t) + 1;
  return kFixedBytes + purge.tenant.size() + purge.ns.size() + purge.session.size();
}
}  // namespace

Status Purge::validate() const {
  const auto wrong = [](const std::string& why) {
    return error(StatusCode::kInvalidArgument, "purge: " + why);
  };
  if (tenant.empty() || std::max(tenant.size(), ns.size()) > kPurgedNameBytesMax) {
    return wrong("the name of a tenant or a namespace has 1 to 128 bytes");
  }
  if (session.size() > kRetentionSessionBytesMax) return wrong("a session has at most 32 bytes");
  if (number == 0 || number > kPurgeNumberMax) return wrong("its number is not 1 to 2^62");
  if (int{!session.empty()} + int{salt_tag != 0} + int{keeps_pinned} > 1) {
    return wrong("it selects a session or a cache_salt, with its pinned objects");
  }
  return ok_status();
}

void Purge::write(ByteWriter* out) const {
  out->text(tenant);
  out->u64(number);
  out->text(ns);
  out->text(session);
  out->u64(salt_tag);
  out->u8((keeps_pinned ? kPurgeKeepsPinned : 0) | (overwrite ? kPurgeOverwrites : 0));
}

Purge Purge::read(ByteReader* in) {
  Purge purge;
  purge.tenant = in->text(kPurgedNameBytesMax);
  purge.number = in->u64();
  purge.ns = in->text(kPurgedNameBytesMax);
  purge.session = in->text(kRetentionSessionBytesMax);
  purge.salt_tag = in->u64();
  const uint8_t flags = in->u8();
  purge.keeps_pinned = (flags & kPurgeKeepsPinned) != 0;
  purge.overwrite = (flags & kPurgeOverwrites) != 0;
  return purge;
}

uint64_t next_purge_number(uint64_t highest, int64_t unix_s) {
  return std::max(highest, static_cast<uint64_t>(std::max<int64_t>(unix_s, 0)) * 1'000'000) + 1;
}

bool PurgeLog::merge(const PurgeLog& other) {
  bool changed = false;
  for (const auto& [tenant, floor] : other.floors_) {
    if (floor <= floor_of(tenant)) continue;
    drop_up_to(tenant, floor);
    changed = true;
  }
  for (const Purge& purge : other.purges_) {
    if (purge.number > floor_of(purge.tenant)) changed |= purges_.insert(purge).second;
  }
  if (changed) fit();
  return changed;
}

uint64_t PurgeLog::floor_of(const std::string& tenant) const {
  const auto found = floors_.find(tenant);
  return found == floors_.end() ? 0 : found->second;
}

void PurgeLog::drop_up_to(const std::string& tenant, uint64_t number) {
  floors_[tenant] = number;
  purges_.erase(purges_.lower_bound({tenant, 0}), purges_.lower_bound({tenant, number + 1}));
}

void PurgeLog::fit() {
  std::map<std::string, size_t> by_tenant;
  size_t bytes = 0;
  for (const Purge& purge : purges_) {
    by_tenant[purge.tenant] += encoded_bytes(purge);
    bytes += encoded_bytes(purge);
  }
  while (bytes > kBytesMax) {
    auto& [tenant, its] =
        *std::ranges::max_element(by_tenant, {}, &decltype(by_tenant)::value_type::second);
    auto oldest = purges_.lower_bound({tenant, 0});
    const uint64_t number = oldest->number;
    for (; oldest != purges_.end() && oldest->tenant == tenant && oldest->number == number;
         ++oldest) {
      its -= encoded_bytes(*oldest);
      bytes -= encoded_bytes(*oldest);
    }
    drop_up_to(tenant, number);
  }
}

uint64_t PurgeLog::newest(const std::string& tenant) const {
  const auto end = purges_.lower_bound({tenant, ~uint64_t{0}});
  const bool has_one = end != purges_.begin() && std::prev(end)->tenant == tenant;
  return has_one ? std::prev(end)->number : floor_of(tenant);
}

PurgeLog PurgeLog::of_tenant(const std::string& tenant) const {
  PurgeLog its;
  its.purges_.insert(purges_.lower_bound({tenant, 0}), purges_.lower_bound({tenant, ~uint64_t{0}}));
  if (floor_of(tenant) > 0) its.floors_[tenant] = floor_of(tenant);
  return its;
}

std::string PurgeLog::encode() const {
  if (purges_.empty() && floors_.empty()) return {};
  ByteWriter out;
  out.u8(kPurgeLogVersion);
  out.u32(static_cast<uint32_t>(floors_.size()));
  for (const auto& [tenant, floor] : floors_) {
    out.text(tenant);
    out.u64(floor);
  }
  for (const Purge& purge : purges_) purge.write(&out);
  return out.take();
}

StatusOr<PurgeLog> PurgeLog::decode(std::string_view bytes) {
  PurgeLog read;
  if (bytes.empty()) return read;
  ByteReader in(bytes);
  const bool known = in.u8() == kPurgeLogVersion;
  for (uint32_t floors = in.u32(); known && in.ok() && floors > 0; --floors) {
    Purge floor;
    floor.tenant = in.text(kPurgedNameBytesMax);
    floor.number = in.u64();
    TERRACE_RETURN_IF_ERROR(floor.validate());
    read.floors_[floor.tenant] = floor.number;
  }
  while (known && in.ok() && in.left() > 0) {
    const Purge purge = Purge::read(&in);
    if (in.ok()) TERRACE_RETURN_IF_ERROR(purge.validate());
    read.purges_.insert(purge);
  }
  if (!known || !in.ok()) {
    return error(StatusCode::kInvalidArgument, "the purges are damaged, or of a newer version");
  }
  PurgeLog log;
  log.merge(read);
  return log;
}

uint64_t PurgeLog::digest() const {
  const std::string bytes = encode();
  return bytes.empty() ? 0 : ChunkKeyHash()(sha256(bytes));
}
}  // namespace terrace
