// Sends HTTP requests and receives the answers, over connections that stay open. The only file
// that uses libcurl is s3_http.cc. Blocking; any thread, several at once.
#pragma once
#include <sys/uio.h>

#include <cstdint>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/status.h"

namespace terrace {

struct HttpRequest {
  std::string method;  // GET, HEAD, PUT, POST, DELETE
  std::string url;
  std::vector<std::string> headers;  // "Name: value"
  std::span<const iovec> body;       // sent without a copy
  /// Receives the body of an answer 200 or 206. Empty: HttpAnswer::text does.
  std::span<const iovec> into;
  size_t text_max = 0;          // bytes; a longer text fails the exchange
  Nanos timeout{0};             // for the whole exchange
  Nanos patience{0};            // the longest time without a byte in either direction
  bool works_silently = false;  // `patience` counts until the connection is there, not after
};

struct HttpAnswer {
  int status = 0;
  std::map<std::string, std::string> headers;  // names in lower case; of repeated ones the last
  std::string text;
  uint64_t placed = 0;  // bytes in HttpRequest::into
};

/// "Fri, 24 May 2013 00:00:00 GMT" as seconds since 1970; -1: not such a date.
int64_t parse_http_date(const std::string& text);

class S3Http {
 public:
  /// `ca_file`: see S3Config.
  explicit S3Http(std::string ca_file);
  ~S3Http();
  S3Http(const S3Http&) = delete;
  S3Http& operator=(const S3Http&) = delete;
  /// Returns a complete answer of any status. kDeadlineExceeded: no answer in time, no server to
  /// connect to, or the host name does not resolve. kUnavailable: the answer ended early, was too
  /// long or not HTTP, or libcurl could not start the exchange. kFailedPrecondition: the server's
  /// certificate is not trusted.
  StatusOr<HttpAnswer> send(const HttpRequest& request);
  /// The same for several requests. They run at once on this thread, each on its own connection.
  std::vector<StatusOr<HttpAnswer>> send_all(std::span<const HttpRequest> requests);

 private:
  class Connections;
  const std::string ca_file_;
  const std::unique_ptr<Connections> connections_;
};
}  // namespace terrace
