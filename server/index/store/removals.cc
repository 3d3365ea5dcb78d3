#include "server/index/store/removals.h"

namespace terrace::vectors {

bool Removals::add(const Entry& entry) {
  if (!entries_.insert(&entry).second) return false;
  const uint64_t bytes = entry_cost(entry.scope->dimensions(), entry);
  OfScope& of = scopes_[entry.scope];
  of.ids.push_back(entry.id);
  of.bytes += bytes;
  freed_ += bytes;
  return true;
}

void Removals::drop(const Scope& scope) {
  if (&scope == target_) return;
  OfScope& of = scopes_[&scope];
  of.dropped = true;
  freed_ += scope.books.bytes - of.bytes;
}

uint64_t Removals::evict(const Catalog& catalog, const Tenant& tenant, uint64_t bytes,
                         const Entry* spared) {
  for (const uint64_t log : tenant.empty_scopes) {
    if (freed_ >= bytes) break;
    drop(*catalog.scopes().at(log));
  }
  uint64_t evicted = 0;
  for (const Entry* entry : tenant.entries) {
    if (freed_ >= bytes) break;
    if (entry == spared || !add(*entry)) continue;
    ++evicted;
    const Scope& scope = *entry->scope;
    if (scopes_[&scope].ids.size() == scope.books.entries.size()) drop(scope);
  }
  return evicted;
}

void Removals::write(Change* change) const {
  for (const auto& [scope, of] : scopes_) {
    const bool bare = of.ids.size() == scope->books.entries.size() && scope->next_note() == 0;
    if (of.dropped || (bare && scope != target_)) {
      change->drop(scope->log());
    } else {
      change->remove(scope->log(), of.ids);
    }
  }
}
}  // namespace terrace::vectors
