// The messages between a node and its keeper process: one packet per request, and one per reply.
// docs/reference/formats.md specifies them. Pure functions.
#pragma once
#include <array>
#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>

#include "base/status.h"

namespace terrace {

enum class KeeperVerb : uint8_t {
  hello = 1,   // first request, with owner and linger time
  keep = 2,    // holds the packet's descriptor under a name
  forget = 3,  // releases the file of that name
  take = 4,    // returns name and descriptor of file `index`, from 0; kNotFound past the end
  clear = 5,   // releases all files
};

struct KeeperRequest {
  KeeperVerb verb = KeeperVerb::hello;
  std::array<std::byte, 16> owner{};  // hello: the data directory
  uint32_t linger_s = 0;              // hello
  uint32_t index = 0;                 // take
  std::string name;                   // keep, forget
  bool operator==(const KeeperRequest&) const = default;
};

struct KeeperReply {
  StatusCode code = StatusCode::kOk;
  std::string text;  // take: the name; errors: the message
  bool operator==(const KeeperReply&) const = default;
};

inline constexpr size_t kKeptNameBytesMax = 128;
inline constexpr size_t kKeeperTextBytesMax = 256;
inline constexpr size_t kKeeperPacketBytesMax = 512;
inline constexpr uint32_t kKeptFilesMax = 65536;

std::string encode(const KeeperRequest& request);
std::string encode(const KeeperReply& reply);
/// kInvalidArgument: not a request of this version, or the name is invalid. A name has 1 to
/// kKeptNameBytesMax characters of a-z, 0-9 and '-'.
StatusOr<KeeperRequest> decode_keeper_request(std::string_view packet);
/// kInvalidArgument: not a reply of this version.
StatusOr<KeeperReply> decode_keeper_reply(std::string_view packet);
}  // namespace terrace
