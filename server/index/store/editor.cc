#include "server/index/store/editor.h"

#include <algorithm>
#include <limits>
#include <unordered_set>
#include <utility>

#include "base/text/printable.h"
#include "proto/index_limits.h"

namespace terrace::vectors {
namespace {
constexpr size_t kExpiredAtOnce = 1024;

/// Null if there is none.
const Entry* find_entry(const ScopeRef& scope, uint64_t id) {
  if (!scope) return nullptr;
  const auto found = scope->books.entries.find(id);
  return found == scope->books.entries.end() ? nullptr : found->second.get();
}

/// Without serials. Of entries with one id, the last counts.
std::vector<EntryFields> fields_of(const proto::IndexAddRequest& request,
                                   std::span<const float> vectors, int64_t now_ms) {
  constexpr uint64_t kTtlMsMax = uint64_t{1} << 62;
  std::vector<EntryFields> fields;
  std::unordered_set<uint64_t, IdHash> ids;
  for (int i = request.entries_size(); i-- > 0;) {
    const proto::IndexEntry& entry = request.entries(i);
    if (!ids.insert(entry.id()).second) continue;
    const auto ttl_ms = static_cast<int64_t>(std::min(entry.ttl_ms(), kTtlMsMax));
    fields.push_back({.id = entry.id(),
                      .expires_ms = ttl_ms == 0 ? 0 : now_ms + ttl_ms,
                      .worth = entry.worth() == 0 ? 1 : entry.worth(),
                      .key = entry.key(),
                      .data = entry.data(),
                      .vector = &vectors[static_cast<size_t>(i) * request.dimensions()]});
  }
  std::reverse(fields.begin(), fields.end());
  return fields;
}
}  // namespace

Editor::Editor(const IndexStoreOptions& options)
    : memory_bytes_(options.memory_bytes),
      quota_bytes_(options.quota_bytes),
      default_quota_bytes_(options.default_quota_bytes) {}

void Editor::set_quotas(std::map<std::string, uint64_t> quota_bytes, uint64_t default_quota_bytes) {
  const MutexLock lock(&mutex);
  quota_bytes_ = std::move(quota_bytes);
  default_quota_bytes_ = default_quota_bytes;
}

void Editor::set_max_ages(std::map<std::string, std::chrono::seconds> by_tenant) {
  const MutexLock lock(&mutex);
  max_ages_ = std::move(by_tenant);
}

uint64_t Editor::quota(const std::string& tenant) const {
  const auto own = quota_bytes_.find(tenant);
  if (own != quota_bytes_.end() && own->second != 0) return own->second;
  return default_quota_bytes_ != 0 ? default_quota_bytes_ : memory_bytes_;
}

uint64_t Editor::limit(const std::string& tenant) {
  const auto own = catalog.tenants().find(tenant);
  const uint64_t others =
      catalog.bytes() - (own == catalog.tenants().end() ? 0 : own->second.bytes);
  return std::min(quota(tenant), memory_bytes_ - std::min(others, memory_bytes_));
}

void Editor::add_stats(IndexStoreStats* stats) {
  const MutexLock lock(&mutex);
  stats->bytes = catalog.bytes();
  for (const auto& [name, of] : catalog.tenants()) {
    stats->tenants.push_back(
        {name, of.entries.size(), of.scopes, of.bytes, quota(name), of.evicted, of.expired});
  }
}

Status Editor::grow(const Growth& growth, Removals* removals,
                    const std::function<void(uint64_t, Change*)>& write) {
  const uint64_t added =
      growth.added + (growth.scope ? 0 : scope_cost(growth.tenant, growth.scope_name));
  const uint64_t allowed = limit(growth.tenant);
  Tenant& owner = catalog.tenant(growth.tenant);
  const uint64_t wanted = owner.bytes + added - growth.freed;
  const uint64_t excess = added > growth.freed ? wanted - std::min(wanted, allowed) : 0;
  const uint64_t evicted =
      added > allowed ? 0 : removals->evict(catalog, owner, excess, growth.spared);
  if (removals->freed() < excess) {
    const bool by_quota = allowed == quota(growth.tenant);
    return error(StatusCode::kResourceExhausted,
                 "the request needs " + std::to_string(added) + " bytes beside its scope's notes" +
                     ", but tenant " + printable(growth.tenant) +
                     (by_quota ? " has a quota of " : " is left by the others with ") +
                     std::to_string(allowed) + " bytes in the index: add less at once, or raise " +
                     (by_quota ? "the quota" : "the memory of the service"));
  }
  Change change;
  removals->write(&change);
  const uint64_t log = growth.scope ? growth.scope->log() : random_id();
  if (!growth.scope) change.scope(log, growth.tenant, growth.scope_name);
  write(log, &change);
  TERRACE_RETURN_IF_ERROR(commit(&change));
  owner.evicted += evicted;
  return ok_status();
}

Status Editor::add(const std::string& tenant, const proto::IndexAddRequest& request,
                   std::span<const float> vectors, int64_t now_ms) {
  std::vector<EntryFields> fields = fields_of(request, vectors, now_ms);
  if (fields.empty()) return ok_status();
  uint64_t bytes = 0;
  for (const EntryFields& entry : fields) {
    bytes += entry_cost(request.dimensions(), entry.key.size() + entry.data.size());
  }
  const std::string& name = request.scope().name();
  const MutexLock lock(&mutex);
  expire_for(tenant, bytes + scope_cost(tenant, name), now_ms);
  const ScopeRef scope = names.find(tenant, name);
  if (scope) TERRACE_RETURN_IF_ERROR(scope->check_dimensions(request.dimensions()));
  // A replaced entry gets a record of its own, so that damage to the new one cannot bring it back.
  Removals removals(scope.get());
  uint64_t serial = catalog.next_serial();
  const auto max_age = max_ages_.find(tenant);
  for (EntryFields& entry : fields) {
    entry.serial = serial++;
    if (max_age != max_ages_.end()) {
      const int64_t end_ms = now_ms + milliseconds(max_age->second).count();
      if (entry.expires_ms == 0 || entry.expires_ms > end_ms) entry.expires_ms = end_ms;
    }
    if (const Entry* old = find_entry(scope, entry.id)) removals.add(*old);
  }
  return grow({tenant, name, scope.get(), bytes}, &removals, [&](uint64_t log, Change* change) {
    const std::string& owner = request.scope().owner();
    if (!owner.empty() && (!scope || scope->books.owner.empty()))
      change->scope(log, tenant, name, owner);
    change->add(log, request.dimensions(), fields);
  });
}

Status Editor::update(const std::string& tenant, const proto::IndexUpdateRequest& request,
                      int64_t now_ms) {
  const std::string& name = request.scope().name();
  const std::string_view entry_note = request.entry_note();
  const std::string_view scope_note = request.scope_note();
  const MutexLock lock(&mutex);
  expire_for(tenant, scope_cost(tenant, name) + 2 * scope_note_cost({}) + 2 * kIndexNoteBytesMax,
             now_ms);
  const ScopeRef scope = names.find(tenant, name);
  const Entry* entry = find_entry(scope, request.id());
  if (entry && (entry->expired(now_ms) || (!request.used() && entry_note.empty()))) entry = nullptr;
  if (!entry && scope_note.empty()) return ok_status();

  Growth growth{.tenant = tenant, .scope_name = name, .scope = scope.get(), .spared = entry};
  EntryNotes notes = entry ? entry->notes : EntryNotes();
  if (entry && !entry_note.empty()) {
    growth.freed += notes.packed.size();
    notes.append(entry_note);
    growth.added += notes.packed.size();
  }
  if (!scope_note.empty()) {
    growth.added += scope_note_cost(scope_note);
    const std::optional<std::string> dropped = scope ? scope->note_to_drop() : std::nullopt;
    if (dropped) growth.freed += scope_note_cost(*dropped);
  }
  Removals removals(scope.get());
  return grow(growth, &removals, [&](uint64_t log, Change* change) {
    if (entry) {
      const bool counts = request.used() && entry->uses < std::numeric_limits<uint32_t>::max();
      change->history(log, entry->id, entry->uses + (counts ? 1 : 0), notes.appended,
                      {&entry_note, entry_note.empty() ? 0U : 1U});
    }
    if (!scope_note.empty()) change->notes(log, scope ? scope->next_note() : 0, {&scope_note, 1});
  });
}

StatusOr<uint64_t> Editor::remove(const std::string& tenant,
                                  const proto::IndexRemoveRequest& request, int64_t now_ms) {
  const MutexLock lock(&mutex);
  const ScopeRef scope = names.find(tenant, request.scope().name());
  uint64_t removed = 0;
  if (!scope) return removed;
  Change change;
  if (request.all()) {
    for (const auto& [id, entry] : scope->books.entries) removed += entry->live(now_ms) ? 1 : 0;
    change.drop(scope->log());
  } else {
    Removals removals(nullptr);
    for (const uint64_t id : request.ids()) {
      const Entry* entry = find_entry(scope, id);
      if (entry && removals.add(*entry) && entry->live(now_ms)) ++removed;
    }
    removals.write(&change);
  }
  TERRACE_RETURN_IF_ERROR(commit(&change));
  return removed;
}

Status Editor::purge(const std::string& tenant, const std::string& owner,
                     proto::IndexPurgeReply* reply) {
  const MutexLock lock(&mutex);
  Change change;
  for (const auto& [log, scope] : catalog.scopes()) {
    if (scope->tenant() != tenant) continue;
    const Scope::Books& books = scope->books;
    if (owner.empty() || books.owner == owner) {
      reply->set_removed(reply->removed() + books.entries.size());
      change.drop(log);
    } else if (books.owner.empty() && !books.entries.empty()) {
      reply->set_unowned_scopes(reply->unowned_scopes() + 1);
    }
  }
  change.mark();  // so that the next snapshot begins a new log, and replaces all files
  return commit(&change);
}

bool Editor::expire(int64_t now_ms) {
  const MutexLock lock(&mutex);
  return expire_some(now_ms);
}

void Editor::expire_for(const std::string& tenant, uint64_t bytes, int64_t now_ms) {
  while (expire_some(now_ms) && catalog.tenant(tenant).bytes + bytes > limit(tenant)) {
  }
}

/// Expiry is logged too, so that a clock that goes back brings no entry back.
bool Editor::expire_some(int64_t now_ms) {
  Removals removals(nullptr);
  std::vector<Tenant*> owners;
  for (const Entry* entry : catalog.expiring()) {
    if (!entry->expired(now_ms) || owners.size() == kExpiredAtOnce) break;
    removals.add(*entry);
    owners.push_back(&catalog.tenant(entry->scope->tenant()));
  }
  Change change;
  removals.write(&change);
  if (owners.empty() || !commit(&change).ok()) return false;
  for (Tenant* owner : owners) ++owner->expired;
  return true;
}
}  // namespace terrace::vectors
