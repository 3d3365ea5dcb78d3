// Replaces web_client.cc in a build without libcurl.
#include <utility>

#include "tools/cli/try/web_client.h"

namespace terrace {
WebClient::WebClient(WebClientConfig config) : config_(std::move(config)) {}

StatusOr<WebReply> WebClient::call(const std::string& /*path*/,
                                   const std::optional<std::string>& /*json*/, Nanos /*timeout*/) {
  return error(StatusCode::kFailedPrecondition,
               "this program was built without libcurl; run tools/setup, and build it again");
}
}  // namespace terrace
