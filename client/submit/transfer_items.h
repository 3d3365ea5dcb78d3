// Checks the items of fetches and puts and finds their memory, once and on the engine's thread. The
// operation on each node is made from the result. kInvalidArgument names the item.
#pragma once
#include <string>

#include "client/memory/item_fragments.h"
#include "client/ops/fetch_op.h"
#include "client/ops/put_op.h"

namespace terrace {

/// What all parts of a fetch have in common.
struct FetchSetting {
  std::shared_ptr<const ObjectShape> shape;
  std::string packed_pool;
  std::shared_ptr<const RegionUses> memory;
  LeaseId lease = kNoLease;
  bool uncounted = false;
  bool verify = true;
  bool by_object = false;
  std::atomic<uint64_t>* bytes_arrived = nullptr;
  Redirection redirection{};
};

StatusOr<std::vector<DeliveryCheck::Item>> fetch_items(const NamespaceInfo& ns,
                                                       std::span<const FetchItem> items,
                                                       ItemFragments* item_fragments);
/// `looked_up`: as in TransferWork.
ClientFetch::Parts fetch_parts(const FetchSetting& setting, std::vector<DeliveryCheck::Item> items,
                               bool looked_up);
StatusOr<ClientPut::Parts> put_parts(const NamespaceInfo& ns, std::span<const PutItem> items,
                                     const PutOptions& options, MemoryTable* regions);
}  // namespace terrace
