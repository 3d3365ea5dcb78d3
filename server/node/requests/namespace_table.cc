#include "server/node/requests/namespace_table.h"

#include <algorithm>

#include "base/limits.h"
#include "base/system/log.h"
#include "storage/chunk_store.h"
#include "storage/index/namespace_file.h"
#include "storage/maintenance/purger.h"

namespace terrace {
namespace {

constexpr size_t kNameMax = 128;
/// Of the empty namespace that has the user's name of a model. `terrace ls --models` reads it.
constexpr std::string_view kLabelLayout = "vllm, label";

std::string path_of(const std::string& tenant, const std::string& name) {
  return tenant + '\0' + name;
}

NamespaceRow row_of(const Namespace& ns) {
  return {ns.id, ns.tenant, ns.name, canonical_bytes(ns.fingerprint)};
}

std::string describe(const std::vector<SectionSpec>& sections) {
  return std::to_string(sections.size()) + " sections of " + std::to_string(total_bytes(sections)) +
         " bytes";
}

std::shared_ptr<const Namespace> make(NamespaceId id, DomainId domain, std::string tenant,
                                      std::string name, Fingerprint fingerprint) {
  auto ns = std::make_shared<Namespace>();
  ns->id = id;
  ns->domain = domain;
  ns->tenant = std::move(tenant);
  ns->name = std::move(name);
  ns->asked.id = id;
  const uint32_t tokens = fingerprint.geometry.tokens_per_chunk;
  if (!fingerprint.raw()) ns->sections = sections_of(fingerprint.geometry, tokens);
  // Each group has an object of its own for the same tokens. Raw objects may be KV, too.
  ns->asked.tokens = static_cast<double>(tokens) / std::max<uint16_t>(fingerprint.groups, 1);
  ns->shared_digest = shared_namespace_digest(ns->tenant, ns->name, digest_of(fingerprint));
  ns->fingerprint = std::move(fingerprint);
  return ns;
}
}  // namespace

Status Namespace::check_sections(const std::vector<SectionSpec>& offered) const {
  if (fingerprint.raw() || offered == sections) return ok_status();
  const uint32_t tokens = fingerprint.geometry.tokens_per_chunk;
  const std::vector<SectionSpec> inputs = layer_input_sections(sections, offered.front().bytes);
  if (offered == inputs && offered.front().bytes % tokens == 0) return ok_status();
  return error(StatusCode::kInvalidArgument,
               "put: namespace \"" + name + "\" stores chunks of " + describe(sections) +
                   ", and layer inputs in " + std::to_string(inputs.size()) + " sections that " +
                   std::to_string(tokens) + " tokens divide; offered " + describe(offered) +
                   " (layer, dtype or length differs)");
}

DomainId NamespaceTable::domain_of(const std::string& tenant) {
  const std::lock_guard lock(mutex_);
  return tenant_locked(tenant).domain;
}

/// Domain numbers are valid as long as the process, because no stored data contains them. Needs
/// mutex_.
NamespaceTable::Tenant& NamespaceTable::tenant_locked(const std::string& tenant) {
  const auto number = static_cast<uint32_t>(tenants_.size() + 1);
  return tenants_.try_emplace(tenant, Tenant{.domain = DomainId{number}}).first->second;
}

/// Whether the tenant may create another namespace. Needs mutex_.
Status NamespaceTable::check_room_locked(const std::string& tenant) {
  const uint32_t has = tenant_locked(tenant).namespaces;
  if (has >= per_tenant_max_) {
    return error(
        StatusCode::kResourceExhausted,
        "tenant \"" + tenant + "\" has " + std::to_string(has) +
            " namespaces; at most namespaces-per-tenant-max = " + std::to_string(per_tenant_max_) +
            ", and those are open or hold files, pins or shared copies: purge retired models, "
            // The engine adapters of all releases replace this text.
            "open one of them again (one per model, not one per run), or raise it");
  }
  if (by_id_.size() >= kNamespacesMax) {
    return error(StatusCode::kResourceExhausted,
                 "node holds " + std::to_string(by_id_.size()) +
                     " namespaces of all tenants, the limit: open one that is there");
  }
  return ok_status();
}

void NamespaceTable::insert(std::shared_ptr<const Namespace> ns, Nanos now) {
  next_ = std::max(next_, static_cast<uint32_t>(ns->id) + 1);
  ++tenant_locked(ns->tenant).namespaces;
  const auto id = static_cast<uint32_t>(ns->id);
  by_name_[path_of(ns->tenant, ns->name)] = id;
  by_id_[id] = {std::move(ns), now};
}

Status NamespaceTable::recover() {
  if (metadata_ == nullptr) return ok_status();
  TERRACE_ASSIGN_OR_RETURN(std::vector<NamespaceRow> rows, metadata_->namespaces());
  const auto copy = read_namespaces(directory_);
  // An index that was lost or created anew lacks namespaces that the copy has. Their ids must not
  // go to other namespaces.
  for (const NamespaceRow& row : copy.ok() ? *copy : std::vector<NamespaceRow>()) {
    const bool taken = std::any_of(rows.begin(), rows.end(), [&](const NamespaceRow& known) {
      return known.id == row.id || (known.tenant == row.tenant && known.name == row.name);
    });
    if (taken) continue;
    TERRACE_RETURN_IF_ERROR(metadata_->put_namespace(row));
    rows.push_back(row);
  }
  if (!rows.empty() && (!copy.ok() || *copy != rows)) {
    TERRACE_RETURN_IF_ERROR(write_namespaces(directory_, rows));
  }
  const std::lock_guard lock(mutex_);
  const Nanos now = clock_.now();
  for (const NamespaceRow& row : rows) {
    if (row.tenant.empty()) {
      marker_ = row.id;
      next_ = std::max(next_, static_cast<uint32_t>(row.id) + 1);
      continue;
    }
    StatusOr<Fingerprint> fingerprint = parse_fingerprint(row.fingerprint);
    if (!fingerprint.ok()) {
      return error(fingerprint.status().code(), "namespace " + row.tenant + "/" + row.name + ": " +
                                                    fingerprint.status().message());
    }
    insert(make(row.id, tenant_locked(row.tenant).domain, row.tenant, row.name,
                *std::move(fingerprint)),
           now);
  }
  return ok_status();
}

StatusOr<std::shared_ptr<const Namespace>> NamespaceTable::open(const std::string& tenant,
                                                                const std::string& name,
                                                                const Fingerprint& fingerprint,
                                                                bool* created) {
  if (name.empty() || name.size() > kNameMax || tenant.empty() || tenant.size() > kNameMax) {
    return error(StatusCode::kInvalidArgument, "namespace \"" + name + "\" of tenant \"" + tenant +
                                                   "\": names have 1 to " +
                                                   std::to_string(kNameMax) + " bytes");
  }
  TERRACE_RETURN_IF_ERROR(fingerprint.validate());
  const std::lock_guard making(create_mutex_);
  *created = false;
  if (const auto found = open_existing(tenant, name); found != nullptr) {
    const std::string difference = first_difference(found->fingerprint, fingerprint);
    if (difference.empty()) return found;
    return error(StatusCode::kFailedPrecondition,
                 "namespace \"" + name + "\" holds KV of another model: " + difference +
                     "; use another namespace name");
  }
  NamespaceId id{};
  {
    const std::lock_guard lock(mutex_);
    TERRACE_RETURN_IF_ERROR(check_room_locked(tenant));
    id = NamespaceId{next_};
  }
  if (metadata_ != nullptr) {
    TERRACE_RETURN_IF_ERROR(make_durable({id, tenant, name, canonical_bytes(fingerprint)}));
  }
  *created = true;
  const std::lock_guard lock(mutex_);
  std::shared_ptr<const Namespace> ns =
      make(id, tenant_locked(tenant).domain, tenant, name, fingerprint);
  insert(ns, clock_.now());
  return ns;
}

std::shared_ptr<const Namespace> NamespaceTable::open_existing(const std::string& tenant,
                                                               const std::string& name) {
  const std::lock_guard lock(mutex_);
  const auto found = by_name_.find(path_of(tenant, name));
  if (found == by_name_.end()) return nullptr;
  Entry& entry = by_id_.at(found->second);
  entry.last_open = clock_.now();
  ++entry.opens;
  return entry.ns;
}

std::vector<NamespaceTable::Use> NamespaceTable::uses() {
  const std::lock_guard lock(mutex_);
  const Nanos now = clock_.now();
  std::vector<Use> out;
  for (auto& [id, entry] : by_id_) {
    const Namespace& ns = *entry.ns;
    const bool open = entry.ns.use_count() > 1;
    if (open) entry.last_open = now;
    // Some engines put their weights into the name instead.
    const bool by_name = ns.fingerprint.weights_digest.empty() && ns.asked.tokens > 0;
    out.push_back({ns.id, ns.tenant, by_name ? ns.name : ns.fingerprint.weights_digest,
                   ns.fingerprint.engine_layout == kLabelLayout, open, now - entry.last_open,
                   entry.opens});
  }
  std::ranges::sort(out, {}, &Use::id);
  return out;
}

/// Writes the index first. If the copy is not written then, the next start restores the empty
/// namespaces from it.
StatusOr<std::vector<std::shared_ptr<const Namespace>>> NamespaceTable::drop(
    std::span<const Use> unused) {
  const std::lock_guard dropping(create_mutex_);
  std::vector<std::shared_ptr<const Namespace>> dropped;
  std::vector<NamespaceId> erased;
  {
    const std::lock_guard lock(mutex_);
    for (const Use& use : unused) {
      const auto found = by_id_.find(static_cast<uint32_t>(use.id));
      if (use.open || found == by_id_.end() || found->second.opens != use.opens) continue;
      dropped.push_back(found->second.ns);
      erased.push_back(use.id);
    }
  }
  if (dropped.empty()) return dropped;
  if (metadata_ != nullptr) {
    if (marker_) erased.push_back(*marker_);
    std::ranges::sort(erased);
    Fingerprint any;  // so that earlier releases can read the row
    any.model_id = "dropped";
    const NamespaceRow marker{erased.back(), "", "", canonical_bytes(any)};
    TERRACE_RETURN_IF_ERROR(metadata_->replace_namespaces(erased, marker));
    marker_ = marker.id;
    std::vector<NamespaceRow> rows{marker};
    for (const auto& ns : all()) {
      if (!std::ranges::binary_search(erased, ns->id)) rows.push_back(row_of(*ns));
    }
    std::ranges::sort(rows, {}, &NamespaceRow::id);
    // The index has decided. The next creation writes the copy again.
    if (const Status copied = write_namespaces(directory_, rows); !copied.ok())
      log_warning("event=namespace_file_not_written reason=\"{}\"", copied.message());
  }
  const std::lock_guard lock(mutex_);
  for (const auto& ns : dropped) {
    --tenant_locked(ns->tenant).namespaces;
    by_name_.erase(path_of(ns->tenant, ns->name));
    by_id_.erase(static_cast<uint32_t>(ns->id));
  }
  return dropped;
}

/// Writes the copy first. If the index is not written then, the copy has a namespace too many. That
/// does no harm: its id is used again.
Status NamespaceTable::make_durable(const NamespaceRow& row) {
  std::vector<NamespaceRow> rows;
  for (const auto& ns : all()) rows.push_back(row_of(*ns));
  rows.push_back(row);
  TERRACE_RETURN_IF_ERROR(write_namespaces(directory_, rows));
  return metadata_->put_namespace(row);
}

void NamespaceTable::never_reuse(uint32_t highest) {
  const std::lock_guard lock(mutex_);
  next_ = std::max(next_, highest + 1);
}

std::shared_ptr<const Namespace> NamespaceTable::find(const std::string& tenant,
                                                      const std::string& name) const {
  const std::lock_guard lock(mutex_);
  const auto found = by_name_.find(path_of(tenant, name));
  return found == by_name_.end() ? nullptr : by_id_.at(found->second).ns;
}

std::shared_ptr<const Namespace> NamespaceTable::find(NamespaceId id) const {
  const std::lock_guard lock(mutex_);
  const auto found = by_id_.find(static_cast<uint32_t>(id));
  return found == by_id_.end() ? nullptr : found->second.ns;
}

std::vector<std::shared_ptr<const Namespace>> NamespaceTable::all() const {
  const std::lock_guard lock(mutex_);
  std::vector<std::shared_ptr<const Namespace>> out;
  for (const auto& [id, entry] : by_id_) out.push_back(entry.ns);
  std::sort(out.begin(), out.end(), [](const auto& a, const auto& b) { return a->id < b->id; });
  return out;
}

size_t NamespaceTable::size() const {
  const std::lock_guard lock(mutex_);
  return by_id_.size();
}

bool NamespaceTable::has_room(const std::string& tenant) {
  const std::lock_guard lock(mutex_);
  return check_room_locked(tenant).ok();
}

size_t NamespaceTable::tenants_without_room() const {
  const std::lock_guard lock(mutex_);
  if (by_id_.size() >= kNamespacesMax) return tenants_.size();
  return static_cast<size_t>(std::ranges::count_if(
      tenants_, [this](const auto& each) { return each.second.namespaces >= per_tenant_max_; }));
}

void introduce_namespace(const Namespace& ns, const NamespaceTable& table, ChunkStore* store) {
  store->assign_domain(ns.id, ns.domain);
  NamespaceOwner owner{ns.tenant, ns.name};
  // As info_of_runs() of the client names them.
  const size_t suffix = ns.name.rfind("-runs-");
  if (suffix != std::string::npos && ns.fingerprint.engine_layout.starts_with("runs of ")) {
    owner.blocks_name = ns.name.substr(0, suffix);
    if (const auto blocks = table.find(ns.tenant, owner.blocks_name))
      store->assign_runs(blocks->id, ns.id);
  }
  store->purger().guard().set_owner(ns.id, owner);
  store->name_namespace(ns.id, ns.shared_digest);
}
}  // namespace terrace
