// The state of a running listing of the shared tier. Private to SharedTier.
#pragma once
#include <vector>

#include "storage/shared/shared_tier.h"

namespace terrace {

struct SharedTier::Listing {
  std::vector<NamespaceId> namespaces;  // remaining ones; the last one is being listed
  std::vector<uint32_t> folders;        // remaining ones of that namespace
  std::vector<std::function<void()>> waiting;
};
}  // namespace terrace
