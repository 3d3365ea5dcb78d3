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
constexpr uint64_t kPurgeNumberStep = 1000;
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
  return (std::max(highest, purge_stamp_at(unix_s)) / kPurgeNumberStep + 1) * kPurgeNumberStep;
}

uint64_t purge_stamp_at(int64_t unix_s) {
  return static_cast<uint64_t>(std::max<int64_t>(unix_s, 0)) * 1'000'000;
}

bool PurgeLog::merge(const PurgeLog& other, Changes* changes) {
  bool changed = false;
  for (const auto& [tenant, floor] : other.floors_) {
    if (floor <= floor_of(tenant)) continue;
    drop_up_to(tenant, floor, changes);
    changed = true;
  }
  for (const Purge& purge : other.purges_) {
    if (!add(purge)) continue;
    changed = true;
    if (changes != nullptr) changes->added.push_back(purge);
  }
  fit(changes);
  return changed;
}

uint64_t PurgeLog::floor_of(const std::string& tenant) const {
  const auto found = floors_.find(tenant);
  return found == floors_.end() ? 0 : found->second;
}

bool PurgeLog::add(const Purge& purge) {
  if (purge.number <= floor_of(purge.tenant) || !purges_.insert(purge).second) return false;
  bytes_by_tenant_[purge.tenant] += encoded_bytes(purge);
  bytes_ += encoded_bytes(purge);
  return true;
}

void PurgeLog::drop_up_to(const std::string& tenant, uint64_t number, Changes* changes) {
  floors_[tenant] = number;
  const auto end = purges_.lower_bound({tenant, number + 1});
  size_t bytes = 0;
  for (auto at = purges_.lower_bound({tenant, 0}); at != end; at = purges_.erase(at)) {
    bytes += encoded_bytes(*at);
    if (changes != nullptr) changes->dropped.push_back(*at);
  }
  bytes_ -= bytes;
  if ((bytes_by_tenant_[tenant] -= bytes) == 0) bytes_by_tenant_.erase(tenant);
}

void PurgeLog::fit(Changes* changes) {
  while (bytes_ > kBytesMax) {
    const auto most = std::ranges::max_element(bytes_by_tenant_, {},
                                               &decltype(bytes_by_tenant_)::value_type::second);
    const Purge oldest = *purges_.lower_bound({most->first, 0});
    drop_up_to(oldest.tenant, oldest.number, changes);
  }
}

uint64_t PurgeLog::newest(const std::string& tenant) const {
  const auto end = purges_.lower_bound({tenant, ~uint64_t{0}});
  const bool has_one = end != purges_.begin() && std::prev(end)->tenant == tenant;
  return has_one ? std::prev(end)->number : floor_of(tenant);
}

PurgeLog::Numbers PurgeLog::newest() const {
  Numbers numbers = floors_;
  for (const auto& [tenant, bytes] : bytes_by_tenant_) numbers[tenant] = newest(tenant);
  return numbers;
}

PurgeLog PurgeLog::of_tenant(const std::string& tenant) const {
  PurgeLog its;
  const auto end = purges_.lower_bound({tenant, ~uint64_t{0}});
  for (auto at = purges_.lower_bound({tenant, 0}); at != end; ++at) its.add(*at);
  if (floor_of(tenant) > 0) its.floors_[tenant] = floor_of(tenant);
  return its;
}

PurgeLog PurgeLog::after(const Numbers& numbers) const {
  PurgeLog later;
  later.floors_ = floors_;
  for (const auto& [tenant, bytes] : bytes_by_tenant_) {
    const auto given = numbers.find(tenant);
    const uint64_t last = given == numbers.end() ? 0 : std::min(given->second, kPurgeNumberMax);
    const auto end = purges_.lower_bound({tenant, ~uint64_t{0}});
    for (auto at = purges_.lower_bound({tenant, last + 1}); at != end; ++at) later.add(*at);
  }
  return later;
}

std::string PurgeLog::encode() const {
  if (empty()) return {};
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

StatusOr<PurgeLog> PurgeLog::decode(std::string_view bytes,
                                    std::initializer_list<const PurgeLog*> known) {
  PurgeLog read;
  if (bytes.empty()) return read;
  ByteReader in(bytes);
  const bool readable = in.u8() == kPurgeLogVersion;
  for (uint32_t floors = in.u32(); readable && in.ok() && floors > 0; --floors) {
    Purge floor;
    floor.tenant = in.text(kPurgedNameBytesMax);
    floor.number = in.u64();
    TERRACE_RETURN_IF_ERROR(floor.validate());
    const auto has = [&](const PurgeLog* log) {
      return floor.number <= log->floor_of(floor.tenant);
    };
    if (std::ranges::none_of(known, has)) read.floors_[floor.tenant] = floor.number;
  }
  while (readable && in.ok() && in.left() > 0) {
    const Purge purge = Purge::read(&in);
    if (in.ok()) TERRACE_RETURN_IF_ERROR(purge.validate());
    const auto has = [&](const PurgeLog* log) {
      return purge.number <= log->floor_of(purge.tenant) || log->purges_.contains(purge);
    };
    if (std::ranges::none_of(known, has)) read.add(purge);
  }
  if (!readable || !in.ok()) {
    return error(StatusCode::kInvalidArgument, "the purges are damaged, or of a newer version");
  }
  read.fit(nullptr);
  return read;
}

uint64_t PurgeLog::digest() const {
  const std::string bytes = encode();
  return bytes.empty() ? 0 : ChunkKeyHash()(sha256(bytes));
}
}  // namespace terrace
