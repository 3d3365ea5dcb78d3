// The checks before a put begins, and the messages of its refusals.
#include <string>

#include "storage/index/row_queue.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/evictor.h"
#include "storage/placement/namespace_quota.h"
#include "storage/placement/retention_table.h"
#include "storage/placement/slab_balancer.h"
#include "storage/requests/puts.h"
#include "storage/shared/shared_tier.h"

namespace terrace {
namespace {

Status invalid(const std::string& what) {
  return error(StatusCode::kInvalidArgument, "put: " + what);
}
}  // namespace

Status Puts::validate(const PutSpec& spec) const {
  if (spec.sections.empty() || spec.sections.size() > kSectionsMax) {
    return invalid(std::to_string(spec.sections.size()) + " sections; 1 to " +
                   std::to_string(kSectionsMax));
  }
  uint64_t bytes = 0;
  for (size_t i = 0; i < spec.sections.size(); ++i) {
    const SectionSpec& section = spec.sections[i];
    if (section.bytes == 0 || section.bytes > kObjectBytesMax) {
      return invalid("section " + std::to_string(i) + " has " + std::to_string(section.bytes) +
                     " bytes; 1 to " + std::to_string(kObjectBytesMax));
    }
    if (section.codec != Codec::identity) return invalid("section with an unknown codec");
    bytes += section.bytes;
  }
  if (bytes > kObjectBytesMax) {
    return invalid(std::to_string(bytes) + " bytes; at most " + std::to_string(kObjectBytesMax));
  }
  if (spec.raw_key.size() > kRawKeyBytesMax) return invalid("raw key over 1 KiB");
  if (spec.user_meta.size() > kUserMetaBytesMax) return invalid("user metadata over 4 KiB");
  if (const Status good = spec.retention.validate(); !good.ok()) return invalid(good.message());
  return ok_status();
}

Status Puts::check_durability(const PutSpec& spec) const {
  if (spec.durability == Durability::nvme && !store_.nvme->works()) {
    return error(StatusCode::kUnavailable, store_.nvme->present()
                                               ? "put: the nvme device hangs"
                                               : "put: durability nvme on a node without nvme");
  }
  if (spec.durability == Durability::nvme) {
    const Status index = store_.rows->failure();
    if (!index.ok()) return error(index.code(), "put: " + index.message());
  }
  if (spec.durability == Durability::shared) {
    if (!store_.shared->present()) {
      return error(StatusCode::kUnavailable,
                   "put: durability shared on a node without a shared tier");
    }
    // If the tier does not answer, the put fails later, and its object stays on this node.
    if (!store_.shared->knows(spec.ns)) {
      return error(StatusCode::kUnavailable, "put: the shared tier has no name for the namespace");
    }
  }
  return ok_status();
}

Status Puts::check_quotas(const Put& put) const {
  const PutSpec& spec = put.spec;
  if (spec.retention.pin) {
    TERRACE_RETURN_IF_ERROR(
        store_.retention->check_quota(spec.ns, put.logical_bytes, spec.pinned_bytes_max));
  }
  const Status room = store_.quota->make_room({spec.ns, spec.key}, put.stored_bytes);
  return room.ok() ? ok_status() : error(room.code(), "put: " + room.message());
}

std::shared_ptr<void> Puts::reserve(const Put& put) {
  const NamespaceId ns = put.spec.ns;
  const uint64_t pinned = put.spec.retention.pin ? put.logical_bytes : 0;
  if (pinned == 0) return store_.quota->reserve(ns, put.stored_bytes);
  store_.retention->reserve(ns, pinned);
  return std::shared_ptr<void>(
      nullptr, [this, ns, pinned, stored = store_.quota->reserve(ns, put.stored_bytes)](void*) {
        store_.retention->release(ns, pinned);
      });
}

Status Puts::no_room(const Put& put) const {
  const Arena& arena = *store_.arena;
  const DomainId domain = store_.domains.of(put.spec.ns);
  const size_t held = store_.balancer->held(domain);
  const size_t share = store_.balancer->share();
  std::string what = "put of " + put.spec.key.hex() + ": no room in dram for " +
                     std::to_string(put.stored_bytes) +
                     " bytes; dram_bytes=" + std::to_string(arena.capacity_bytes());
  if (put.stored_bytes > arena.capacity_bytes()) {
    what += ": raise it";
  } else if (held == 0 && share == 0) {
    what += ", and its " + std::to_string(arena.slab_count()) + " slabs of " +
            std::to_string(arena.slab_bytes()) +
            " bytes belong to other tenants, one each: raise dram_bytes or lower slab_bytes";
  } else {
    what += "; the tenant has " + std::to_string(held) + " of " +
            std::to_string(arena.slab_count()) + " slabs of " + std::to_string(arena.slab_bytes()) +
            " bytes, its fair share is " + std::to_string(share) + "; " +
            store_.evictor->why_full(domain, put.stored_bytes);
  }
  return error(StatusCode::kResourceExhausted, what);
}
}  // namespace terrace
