// A small HTTP server for requests and answers in JSON, over libmicrohttpd. It has its own threads.
#pragma once
#include <cstdint>
#include <functional>
#include <memory>
#include <string>

#include "base/host_port.h"
#include "base/status.h"

struct MHD_Daemon;

namespace terrace {

inline constexpr size_t kHttpBodyBytesMax = size_t{16} << 20;

struct ServedRequest {
  std::string method, path;
  std::string authorization;  // the header; empty: none
  std::string body;
  bool too_large = false;  // over kHttpBodyBytesMax; `body` is empty then
};
struct ServedAnswer {
  unsigned code = 200;
  std::string json;
};

class HttpServer {
 public:
  /// Runs on several threads at once.
  using Handler = std::function<ServedAnswer(const ServedRequest&)>;
  /// Port 0 picks a free one. kInvalidArgument: the host is unknown. kUnavailable: the port is
  /// taken, or the address is not of this machine. 0.0.0.0 includes IPv6, if the machine has it.
  static StatusOr<std::unique_ptr<HttpServer>> start(const HostPort& address, Handler handler);
  /// Waits for running requests.
  ~HttpServer();
  uint16_t port() const;

 private:
  explicit HttpServer(Handler handler) : handler_(std::move(handler)) {}
  Handler handler_;
  MHD_Daemon* daemon_ = nullptr;
};
}  // namespace terrace
