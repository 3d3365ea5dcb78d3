#include "proto/run_chunks.h"

#include <string>

#include "base/bytes.h"
#include "base/cold_key.h"
#include "base/limits.h"
#include "proto/data.pb.h"
#include "proto/message_kind.h"
#include "proto/raw_key.h"

namespace terrace {
namespace {
constexpr size_t kRangeBytes = 2 * sizeof(uint32_t);

Status malformed_chunks(const std::string& what) {
  return error(StatusCode::kInvalidArgument, "lookup of the chunks behind runs: " + what);
}

Status too_many_chunks() {
  return malformed_chunks("more than " + std::to_string(kKeysPerRequestMax) + " in all shards");
}

StatusOr<std::vector<std::string_view>> names_of_run(const proto::ChunksBehindRuns& message,
                                                     size_t run) {
  ByteReader ranges(message.ranges());
  ranges.raw(run * kRangeBytes);
  const size_t first = ranges.u32();
  const size_t count = ranges.u32();
  if (!ranges.ok()) return malformed_chunks("run " + std::to_string(run) + " has no range");
  if (count > kKeysPerRequestMax) return too_many_chunks();
  std::vector<std::string_view> names;
  ByteReader in(message.names());
  for (size_t chunk = 0; chunk < first + count; ++chunk) {
    const std::string_view name = in.text(kRawKeyBytesMax);
    if (!in.ok()) return malformed_chunks("name " + std::to_string(chunk) + " is missing or long");
    if (chunk >= first) names.push_back(name);
  }
  return names;
}
}  // namespace

StatusOr<std::vector<ChunkKey>> keys_of_run(const proto::ChunksBehindRuns& message, size_t run) {
  TERRACE_ASSIGN_OR_RETURN(const auto fingerprint, view_keys(message.fingerprint(), 1));
  if (fingerprint.empty()) return malformed_chunks("the fingerprint is missing");
  if (message.salt().size() > kRawKeyBytesMax) {
    return malformed_chunks("the salt has more than " + std::to_string(kRawKeyBytesMax) + " bytes");
  }
  TERRACE_ASSIGN_OR_RETURN(const auto names, names_of_run(message, run));
  std::vector<ChunkKey> keys;
  for (ByteReader in(message.suffixes()); in.left() > 0;) {
    const std::string_view suffix = in.text(kRawKeyBytesMax);
    if (!in.ok()) return malformed_chunks("a suffix is cut off or long");
    const size_t first = keys.size();
    const size_t shard_keys = names.size() * (message.with_cold() ? 2 : 1);
    if (first + shard_keys > kKeysPerRequestMax) return too_many_chunks();
    for (const std::string_view name : names) {
      const std::string raw_key = std::string(name).append(suffix);
      keys.push_back(raw_key_of(fingerprint[0], message.salt(), raw_key));
    }
    for (size_t hot = first; keys.size() < first + shard_keys; ++hot) {
      keys.push_back(cold_key(keys[hot]));
    }
  }
  return keys;
}
}  // namespace terrace
