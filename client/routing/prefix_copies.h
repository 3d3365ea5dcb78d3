// The jobs that copy a found prefix to another node. No I/O.
#pragma once
#include <span>
#include <vector>

#include "client/routing/cluster_search.h"
#include "client/routing/copy_job.h"
#include "cluster/placement.h"

namespace terrace {

/// For the parts of the search, except those with checkpoints.
std::vector<CopyJob> prefix_copies(const ClusterSearch& search, const PrefixCopy& copy);
/// For checkpoints of the search's prompt. Other searches may have found them, so `places` names
/// their holders.
std::vector<CopyJob> checkpoint_copies(const ClusterSearch& search, const PrefixCopy& copy,
                                       std::span<const SearchPart> checkpoints,
                                       const KeyPlaces& places);
}  // namespace terrace
