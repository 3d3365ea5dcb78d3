// The keys that a ChunksBehindRuns of data.proto stands for. Pure.
#pragma once
#include <cstddef>
#include <vector>

#include "base/chunk_key.h"
#include "base/status.h"

namespace terrace {
namespace proto {
class ChunksBehindRuns;
}  // namespace proto

/// The keys of the chunks of the message's run number `run`, shard after shard. kInvalidArgument:
/// the message is malformed, has no such run, or stands for more than kKeysPerRequestMax keys.
StatusOr<std::vector<ChunkKey>> keys_of_run(const proto::ChunksBehindRuns& message, size_t run);
}  // namespace terrace
