// The namespaces of a node, with their tenants and fingerprints. Thread-safe: control threads open
// namespaces, and the loop looks them up.
#pragma once
#include <cstdint>
#include <memory>
#include <mutex>
#include <optional>
#include <span>
#include <string>
#include <unordered_map>
#include <vector>

#include "base/chunk_key.h"
#include "base/clock.h"
#include "base/identity.h"
#include "base/status.h"
#include "server/node/accounting/client_account.h"
#include "storage/index/metadata_store.h"
#include "storage/shared/medium/shared_names.h"
#include "storage/types/tenant_domain.h"

namespace terrace {

class ChunkStore;

/// Immutable.
struct Namespace {
  NamespaceId id{};
  DomainId domain{};  // the tenant's sharing domain: its namespaces share slabs
  std::string tenant;
  std::string name;
  Fingerprint fingerprint;
  NamespaceDigest shared_digest;      // its name in a shared tier
  std::vector<SectionSpec> sections;  // of a full chunk; empty for raw namespaces
  AskedNamespace asked;               // how its objects count

  /// Whether an object may have these sections, at least one: in a raw namespace any, else those of
  /// a full chunk, or those of its layer inputs, with a whole number of bytes per token.
  /// kInvalidArgument: the message names what the namespace stores and what was offered.
  Status check_sections(const std::vector<SectionSpec>& offered) const;
};

class NamespaceTable;
/// Makes the namespace known to the store, before a client can use it. Loop thread.
void introduce_namespace(const Namespace& ns, const NamespaceTable& table, ChunkStore* store);

class NamespaceTable {
 public:
  /// `metadata` may be null: then namespaces last as long as the process. `directory` has their
  /// second copy, for when the index is lost (storage/index/namespace_file.h); it is empty without
  /// `metadata`. A tenant may create at most `per_tenant_max` namespaces, so that no tenant uses up
  /// the node's limit.
  NamespaceTable(MetadataStore* metadata, std::string directory, uint32_t per_tenant_max)
      : metadata_(metadata), directory_(std::move(directory)), per_tenant_max_(per_tenant_max) {}
  /// Reads the namespaces of earlier runs from the index and from the second copy. kDataLoss: a
  /// stored fingerprint is damaged. kFailedPrecondition: its version is unknown.
  Status recover();
  /// New namespaces get ids above `highest`, because objects of removed namespaces may still have
  /// the lower ones.
  void never_reuse(uint32_t highest);
  /// Opens a namespace, or creates it; it is durable on return. kFailedPrecondition: it exists with
  /// another fingerprint; the message names the field and both values. kInvalidArgument.
  /// kResourceExhausted: the tenant has its maximum, or the node has kNamespacesMax.
  StatusOr<std::shared_ptr<const Namespace>> open(const std::string& tenant,
                                                  const std::string& name,
                                                  const Fingerprint& fingerprint, bool* created);
  /// The sharing domain of all namespaces of the tenant, present and future.
  DomainId domain_of(const std::string& tenant);
  /// Null: there is no such namespace.
  std::shared_ptr<const Namespace> find(NamespaceId id) const;
  std::shared_ptr<const Namespace> find(const std::string& tenant, const std::string& name) const;
  std::vector<std::shared_ptr<const Namespace>> all() const;
  size_t size() const;
  bool has_room(const std::string& tenant);
  /// How many of the known tenants cannot create another namespace.
  size_t tenants_without_room() const;

  /// A namespace is open while a pointer to it exists outside this table.
  struct Use {
    NamespaceId id{};
    std::string tenant;
    std::string weights;  // as in NamespaceState
    bool label = false;
    bool open = false;
    Nanos idle{0};       // since it was opened, or since a call of uses() found it open
    uint64_t opens = 0;  // calls of open() so far
  };
  std::vector<Use> uses();
  /// Drops those of these empty namespaces that no client has opened since uses(), and returns
  /// them. That is durable on return. Their ids are never used again. After an error all remain.
  StatusOr<std::vector<std::shared_ptr<const Namespace>>> drop(std::span<const Use> unused);

 private:
  void insert(std::shared_ptr<const Namespace> ns, Nanos now);
  /// State that all namespaces of a tenant share.
  struct Tenant {
    DomainId domain{};
    uint32_t namespaces = 0;
  };
  struct Entry {
    std::shared_ptr<const Namespace> ns;
    Nanos last_open{0};
    uint64_t opens = 0;
  };
  std::shared_ptr<const Namespace> open_existing(const std::string& tenant,
                                                 const std::string& name);
  Tenant& tenant_locked(const std::string& tenant);
  Status check_room_locked(const std::string& tenant);
  Status make_durable(const NamespaceRow& row);
  MetadataStore* const metadata_;
  const std::string directory_;
  const uint32_t per_tenant_max_;
  std::mutex create_mutex_;   // held during open() and drop(), including their writes
  mutable std::mutex mutex_;  // never held during a write, because the loop locks it too
  const SystemClock clock_;
  /// The id of a row without a tenant, which keeps dropped ids from being used again.
  std::optional<NamespaceId> marker_;                  // guarded by create_mutex_
  std::unordered_map<uint32_t, Entry> by_id_;          // guarded by mutex_
  std::unordered_map<std::string, uint32_t> by_name_;  // guarded by mutex_
  std::unordered_map<std::string, Tenant> tenants_;    // guarded by mutex_
  uint32_t next_ = 1;                                  // guarded by mutex_
};
}  // namespace terrace
