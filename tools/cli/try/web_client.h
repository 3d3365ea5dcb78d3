// Calls an HTTP server, and notes when each line of its reply arrives. Blocking; single-threaded.
#pragma once
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/status.h"

namespace terrace {

struct WebReply {
  int status = 0;
  std::string body;
  std::vector<Nanos> line_times;  // for each '\n' of the body: from the request until its arrival
};

struct WebClientConfig {
  std::string url;      // without a slash at its end
  std::string api_key;  // empty: none
  std::string ca_file;  // empty: the system's certificates
};

/// Uses no proxy, and follows no redirect.
class WebClient {
 public:
  explicit WebClient(WebClientConfig config);
  const std::string& url() const { return config_.url; }
  void set_api_key(const std::string& key) { config_.api_key = key; }

  /// POST with `json`, else GET. Returns a reply of any status. kUnavailable: the server refuses or
  /// drops the connection. kDeadlineExceeded: no complete reply within `timeout`.
  /// kFailedPrecondition: a fault that waiting does not cure, such as an unknown host.
  StatusOr<WebReply> call(const std::string& path, const std::optional<std::string>& json,
                          Nanos timeout);

 private:
  WebClientConfig config_;
  std::shared_ptr<void> handle_;  // keeps the connection open
};
}  // namespace terrace
