// Writes the whole state to one file, while searches and changes go on.
#pragma once
#include "base/status.h"
#include "server/index/store/store_state.h"

namespace terrace::vectors {

/// Blocking; one at a time. Needs a journal. kCancelled if the store stops meanwhile.
/// `overwrite`: as in Journal::adopt_snapshot().
Status write_snapshot(StoreState* state, bool overwrite = false);
}  // namespace terrace::vectors
