// The end of a PublishPass, after its files are written. Thread-confined.
#pragma once
#include <memory>

#include "storage/catalog/store_parts.h"
#include "storage/types/admin_jobs.h"

namespace terrace {

/// Counts the objects that the shared tier lacks, over several turns of the loop. The pass is over
/// when a manifest names the new files, because other nodes find them only then.
void conclude_pass(StoreParts& store, const std::shared_ptr<PublishPass>& pass);
}  // namespace terrace
