#include "storage/shared/medium/shared_owners.h"

#include "base/bytes.h"
#include "base/identity.h"
#include "base/system/crc32c.h"

namespace terrace {
namespace {
constexpr size_t kOwnerPrefixDigits = 16;
constexpr size_t kOwnerRecordBytesMax = 1024;
}  // namespace

std::string owner_record_prefix(std::string_view tenant) {
  return sha256(tenant).hex().substr(0, kOwnerPrefixDigits) + ".";
}

std::string owner_record_path(std::string_view tenant, const NamespaceDigest& ns) {
  return std::string(kSharedOwners) + "/" + owner_record_prefix(tenant) + ns.hex();
}

std::optional<NamespaceDigest> namespace_of_record(std::string_view name) {
  if (name.find('.') != kOwnerPrefixDigits) return std::nullopt;
  return parse_shared_namespace(name.substr(kOwnerPrefixDigits + 1));
}

StatusOr<NamespaceOwner> read_owner_record(SharedMedium* medium, const std::string& name) {
  const std::string path = std::string(kSharedOwners) + "/" + name;
  TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<SharedBytes> file, medium->open(path));
  std::string bytes(std::min<uint64_t>(file->size(), kOwnerRecordBytesMax), '\0');
  if (!bytes.empty()) {
    TERRACE_RETURN_IF_ERROR(file->read(0, std::as_writable_bytes(std::span(bytes))));
  }
  ByteReader in(bytes);
  const uint32_t crc = in.u32();
  NamespaceOwner owner;
  for (std::string* text : {&owner.tenant, &owner.name, &owner.blocks_name}) {
    *text = in.text(bytes.size());
  }
  if (in.ok() && crc == crc32c(std::string_view(bytes).substr(sizeof(crc)))) return owner;
  return error(StatusCode::kDataLoss, path + " is damaged");
}

Status remove_unused_owner_record(SharedMedium* medium, const std::string& name) {
  constexpr Nanos kUnusedRecordAge = 24 * kOwnerRecordPeriod;
  const std::string path = std::string(kSharedOwners) + "/" + name;
  TERRACE_ASSIGN_OR_RETURN(const SharedMedium::Facts record, medium->facts(path));
  return record.age > kUnusedRecordAge ? medium->remove(path) : ok_status();
}

Status OwnerRecord::write(SharedMedium* medium, Nanos now) {
  const uint64_t ended_before = writes_ended_.load();
  const MutexLock lock(&mutex_);
  if (now < due_) return ok_status();
  if (writes_ended_.load() != ended_before) return last_result_;
  ByteWriter out;
  for (const std::string* text : {&owner_.tenant, &owner_.name, &owner_.blocks_name}) {
    out.text(*text);
  }
  std::string names = out.take();
  uint32_t crc = crc32c(names);
  const iovec pieces[] = {{&crc, sizeof(crc)}, {names.data(), names.size()}};
  last_result_ = medium->publish(owner_record_path(owner_.tenant, ns_), pieces);
  if (last_result_.ok()) due_ = now + kOwnerRecordPeriod;
  ++writes_ended_;
  return last_result_;
}
}  // namespace terrace
