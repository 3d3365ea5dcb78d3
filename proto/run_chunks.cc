#include "proto/run_chunks.h"

#include <string>

#include "base/bytes.h"
#include "base/limits.h"
#include "proto/data.pb.h"
#include "proto/message_kind.h"
#include "proto/raw_key.h"

namespace terrace {
namespace {

Status malformed_chunks(const std::string& what) {
  return error(StatusCode::kInvalidArgument, "lookup of the chunks behind runs: " + what);
}

StatusOr<std::vector<std::string_view>> names_of_run(const proto::ChunksBehindRuns& message,
                                                     size_t run) {
  const size_t first = run * message.run_chunks();
  std::vector<std::string_view> names;
  ByteReader in(message.names());
  for (size_t chunk = 0; chunk < first + message.run_chunks(); ++chunk) {
    const std::string_view name = in.text(kRawKeyBytesMax);
    if (!in.ok()) return malformed_chunks("name " + std::to_string(chunk) + " is missing or long");
    if (chunk >= first) names.push_back(name);
  }
  return names;
}
}  // namespace

StatusOr<std::vector<ChunkKey>> keys_of_run(const proto::ChunksBehindRuns& message, size_t run) {
  const std::string key_limit = "; 1 to " + std::to_string(kKeysPerRequestMax) + " in all shards";
  if (message.run_chunks() == 0 || message.run_chunks() > kKeysPerRequestMax) {
    return malformed_chunks(std::to_string(message.run_chunks()) + " chunks" + key_limit);
  }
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
    if (keys.size() + names.size() > kKeysPerRequestMax) {
      return malformed_chunks("too many chunks" + key_limit);
    }
    for (const std::string_view name : names) {
      const std::string raw_key = std::string(name).append(suffix);
      keys.push_back(raw_key_of(fingerprint[0], message.salt(), raw_key));
    }
  }
  return keys;
}
}  // namespace terrace
