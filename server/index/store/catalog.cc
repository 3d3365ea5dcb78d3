#include "server/index/store/catalog.h"

#include <algorithm>
#include <cmath>

#include "proto/index_limits.h"

namespace terrace::vectors {
namespace {
double eviction_rank(const Entry& entry) {
  return entry.worth * std::log(2.0 + entry.uses);
}
}  // namespace

ScopeRef ScopeNames::find(std::string_view tenant, std::string_view name) const {
  const ReadLock lock(&mutex_);
  const auto found = scopes_.find({tenant, name});
  return found == scopes_.end() ? nullptr : found->second;
}

void ScopeNames::insert(const ScopeRef& scope) {
  const WriteLock lock(&mutex_);
  scopes_.emplace(Name(scope->tenant(), scope->name()), scope);
}

void ScopeNames::erase(const Scope& scope) {
  const WriteLock lock(&mutex_);
  scopes_.erase({scope.tenant(), scope.name()});
}

void Catalog::apply(std::string_view change) {
  while (!change.empty()) {
    const std::optional<RecordHeader> header = parse_record_header(change);
    TERRACE_CHECK(header.has_value());
    TERRACE_CHECK(apply(*header, change.substr(kRecordHeaderBytes, header->body_bytes)));
    change.remove_prefix(kRecordHeaderBytes + header->body_bytes);
  }
}

bool Catalog::apply(const RecordHeader& header, std::string_view body) {
  ByteReader in(body);
  if (header.kind == RecordKind::scope) return create(header.scope, &in);
  const auto found = scopes_.find(header.scope);
  if (found == scopes_.end()) return true;
  Scope* scope = found->second.get();
  switch (header.kind) {
    case RecordKind::add:
      return add(scope, &in);
    case RecordKind::history:
      return set_history(scope, &in);
    case RecordKind::notes:
      return append_notes(scope, &in);
    case RecordKind::centroids:
      return set_centroids(scope, &in);
    case RecordKind::lists:
      return set_lists(scope, &in);
    case RecordKind::remove:
      while (in.left() >= sizeof(uint64_t)) remove(scope, in.u64());
      return in.left() == 0;
    case RecordKind::drop:
      drop(header.scope);
      return true;
    default:
      return false;
  }
}

void Catalog::apply_damaged(const RecordHeader& header) {
  if (header.kind == RecordKind::remove || header.kind == RecordKind::drop) drop(header.scope);
}

void Catalog::clear() {
  while (!scopes_.empty()) drop(scopes_.begin()->first);
}

void Catalog::charge(Scope* scope, uint64_t added, uint64_t freed) {
  scope->books.bytes += added - freed;
  tenant(scope->tenant()).bytes += added - freed;
  bytes_ += added - freed;
}

bool Catalog::create(uint64_t log, ByteReader* in) {
  const std::string owner(in->text(kRecordBodyBytesMax));
  const std::string name(in->text(kIndexScopeBytesMax));
  const std::string ns(in->left() > 0 ? in->text(kIndexScopeBytesMax) : "");
  if (!in->ok() || log == 0) return false;
  if (const auto known = scopes_.find(log); known != scopes_.end()) {
    if (!ns.empty()) known->second->books.owner = ns;
    return !ns.empty();
  }
  if (const ScopeRef earlier = names_->find(owner, name)) drop(earlier->log());
  const auto scope = std::make_shared<Scope>(log, owner, name);
  scope->books.owner = ns;
  scopes_.emplace(log, scope);
  names_->insert(scope);
  ++tenant(owner).scopes;
  tenant(owner).empty_scopes.insert(log);
  charge(scope.get(), scope_cost(owner, name), 0);
  return true;
}

bool Catalog::add(Scope* scope, ByteReader* in) {
  const uint32_t dimensions = in->u32();
  if (dimensions == 0 || dimensions > kIndexDimensionsMax) return false;
  if (!scope->check_dimensions(dimensions).ok()) return false;
  Tenant& owner = tenant(scope->tenant());
  while (in->left() > 0) {
    const EntryRef entry = read_entry(in, dimensions);
    if (!entry) return false;
    remove(scope, entry->id);
    if (scope->books.entries.empty()) owner.empty_scopes.erase(scope->log());
    entry->rank = eviction_rank(*entry);
    scope->add(entry, dimensions);
    owner.entries.insert(owner.entries.end(), entry.get());
    if (entry->expires_ms != 0) expiring_.insert(expiring_.end(), entry.get());
    charge(scope, entry_cost(dimensions, *entry), 0);
    next_serial_ = std::max(next_serial_, entry->serial + 1);
  }
  return true;
}

void Catalog::remove(Scope* scope, uint64_t id) {
  const auto found = scope->books.entries.find(id);
  if (found == scope->books.entries.end()) return;
  Entry* entry = found->second.get();
  Tenant& owner = tenant(scope->tenant());
  owner.entries.erase(entry);
  if (entry->expires_ms != 0) expiring_.erase(entry);
  charge(scope, 0, entry_cost(scope->dimensions(), *entry));
  scope->remove(entry);
  if (!scope->books.entries.empty()) return;
  owner.empty_scopes.insert(scope->log());
  loading_.erase(scope->log());
}

void Catalog::drop(uint64_t log) {
  const auto held = scopes_.extract(log);
  if (!held) return;
  Scope* scope = held.mapped().get();
  names_->erase(*scope);
  while (!scope->books.entries.empty()) remove(scope, scope->books.entries.begin()->first);
  charge(scope, 0, scope->books.bytes);
  --tenant(scope->tenant()).scopes;
  tenant(scope->tenant()).empty_scopes.erase(log);
}

bool Catalog::set_history(Scope* scope, ByteReader* in) {
  const auto found = scope->books.entries.find(in->u64());
  const uint32_t uses = in->u32();
  const uint32_t appended = in->u32();
  const auto notes = read_notes(in);
  if (!notes || notes->size() > appended) return false;
  if (found == scope->books.entries.end()) return true;
  Entry* entry = found->second.get();
  EntryNotes next = entry->notes;
  if (appended > next.appended) {
    const size_t fresh = std::min<size_t>(notes->size(), appended - next.appended);
    for (const std::string_view note : std::span(*notes).last(fresh)) next.append(note);
    next.appended = appended;
  }
  charge(scope, next.packed.size(), entry->notes.packed.size());
  scope->set_history(entry, std::max(uses, entry->uses), std::move(next));
  auto& order = tenant(scope->tenant()).entries;
  auto node = order.extract(entry);
  entry->rank = eviction_rank(*entry);
  order.insert(std::move(node));
  return true;
}

bool Catalog::append_notes(Scope* scope, ByteReader* in) {
  uint64_t sequence = in->u64();
  const auto notes = read_notes(in);
  if (!notes || sequence >= uint64_t{1} << 63) return false;
  for (const std::string_view note : *notes) {
    if (sequence++ < scope->next_note()) continue;
    const std::optional<std::string> dropped = scope->note_to_drop();
    charge(scope, scope_note_cost(note), dropped ? scope_note_cost(*dropped) : 0);
    scope->append_note(sequence - 1, note);
  }
  return true;
}

bool Catalog::set_centroids(Scope* scope, ByteReader* in) {
  if (scope->books.entries.empty()) return true;
  std::shared_ptr<BinaryIndex> index = read_centroids(in, scope->dimensions());
  if (!index) return false;
  loading_[scope->log()] = {std::move(index), {}};
  return true;
}

bool Catalog::set_lists(Scope* scope, ByteReader* in) {
  const auto loading = loading_.find(scope->log());
  if (loading == loading_.end()) return true;
  const BinaryIndex& index = *loading->second.index;
  if (in->u64() != index.next_serial() || in->u64() != index.trained_on()) return true;
  while (in->left() > 0) {
    const uint64_t id = in->u64();
    const uint64_t serial = in->u64();
    const uint16_t list = in->u16();
    if (!in->ok() || list >= index.centroids().lists()) return false;
    loading->second.lists.emplace_back(serial, id, list);
  }
  return true;
}

void Catalog::finish_loading() {
  for (auto& [log, loading] : std::exchange(loading_, {})) {
    Scope& scope = *scopes_.at(log);
    auto& [index, known] = loading;
    std::sort(known.begin(), known.end());
    std::vector<EntryRef> listed;
    std::vector<uint16_t> lists;
    std::vector<EntryRef> others;
    for (EntryRef& entry : scope.some_unindexed(scope.unindexed())) {
      const auto at = std::lower_bound(known.begin(), known.end(),
                                       std::tuple(entry->serial, entry->id, uint16_t{0}));
      const bool found =
          at != known.end() && std::get<0>(*at) == entry->serial && std::get<1>(*at) == entry->id;
      if (found) lists.push_back(std::get<2>(*at));
      (found ? listed : others).push_back(std::move(entry));
    }
    known = {};
    index->insert(listed, lists);
    scope.set_index(index, others);
  }
}
}  // namespace terrace::vectors
