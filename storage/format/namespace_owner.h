// Whose objects a namespace has. Values.
#pragma once
#include <string>

#include "base/purge/purge_rules.h"
#include "storage/format/retention_record.h"

namespace terrace {

struct NamespaceOwner {
  std::string tenant;
  std::string name;
  std::string blocks_name{};  // as PurgeTags::blocks_ns

  /// The result points into the owner and into `kept`.
  PurgeTags tags(const RetentionRecord& kept, bool pinned = false) const {
    return {tenant, name, blocks_name, kept.session, kept.salt_tag, pinned};
  }
  /// Whether the purge may select objects of the namespace.
  bool concerns(const Purge& purge) const {
    return purge.tenant == tenant &&
           (purge.ns.empty() || purge.ns == name || purge.ns == blocks_name);
  }
};
}  // namespace terrace
