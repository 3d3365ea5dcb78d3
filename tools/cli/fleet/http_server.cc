#include "tools/cli/fleet/http_server.h"

#include <microhttpd.h>
#include <netdb.h>

#include <cerrno>

namespace terrace {
namespace {
// Each connection has a thread, so that a request that waits for a silent node delays no other.
constexpr unsigned kHttpConnectionsMax = 256;
constexpr unsigned kHttpIdleS = 120;

// libmicrohttpd defines the parameters. NOLINTNEXTLINE(readability-function-size)
MHD_Result on_http_request(void* handler, MHD_Connection* connection, const char* path,
                           const char* method, const char*, const char* data, size_t* data_bytes,
                           void** state) {
  if (*state == nullptr) {  // the headers have arrived
    const char* const authorization =
        MHD_lookup_connection_value(connection, MHD_HEADER_KIND, MHD_HTTP_HEADER_AUTHORIZATION);
    *state =
        new ServedRequest{method, path, authorization == nullptr ? "" : authorization, "", false};
    return MHD_YES;
  }
  auto* const request = static_cast<ServedRequest*>(*state);
  if (*data_bytes != 0) {
    request->too_large |= request->body.size() + *data_bytes > kHttpBodyBytesMax;
    if (request->too_large) {
      request->body = std::string();
    } else {
      request->body.append(data, *data_bytes);
    }
    *data_bytes = 0;
    return MHD_YES;
  }
  ServedAnswer answer = (*static_cast<HttpServer::Handler*>(handler))(*request);
  answer.json += '\n';
  const std::unique_ptr<MHD_Response, decltype(&MHD_destroy_response)> response(
      MHD_create_response_from_buffer(answer.json.size(), answer.json.data(),
                                      MHD_RESPMEM_MUST_COPY),
      &MHD_destroy_response);
  if (response == nullptr) return MHD_NO;
  (void)MHD_add_response_header(response.get(), MHD_HTTP_HEADER_CONTENT_TYPE, "application/json");
  return MHD_queue_response(connection, answer.code, response.get());
}

void on_http_end(void*, MHD_Connection*, void** state, MHD_RequestTerminationCode) {
  delete static_cast<ServedRequest*>(*state);
}
}  // namespace

StatusOr<std::unique_ptr<HttpServer>> HttpServer::start(const HostPort& address, Handler handler) {
  if (address.host == "0.0.0.0") {
    StatusOr<std::unique_ptr<HttpServer>> both_families = start({"::", address.port}, handler);
    if (both_families.ok()) return both_families;
  }
  const std::string name = join_host_port(address.host, address.port);
  addrinfo* found = nullptr;
  const int unknown =
      ::getaddrinfo(address.host.c_str(), std::to_string(address.port).c_str(), nullptr, &found);
  if (unknown != 0) {
    return error(StatusCode::kInvalidArgument,
                 "cannot listen on " + name + ": " + ::gai_strerror(unknown));
  }
  const std::unique_ptr<addrinfo, decltype(&::freeaddrinfo)> owned(found, &::freeaddrinfo);
  unsigned flags = MHD_USE_THREAD_PER_CONNECTION | MHD_USE_POLL_INTERNAL_THREAD;
  if (found->ai_family == AF_INET6) flags |= MHD_USE_DUAL_STACK;
  std::unique_ptr<HttpServer> server(new HttpServer(std::move(handler)));
  server->daemon_ =
      MHD_start_daemon(flags, 0, nullptr, nullptr, &on_http_request, &server->handler_,
                       MHD_OPTION_SOCK_ADDR, found->ai_addr, MHD_OPTION_NOTIFY_COMPLETED,
                       &on_http_end, nullptr, MHD_OPTION_CONNECTION_LIMIT, kHttpConnectionsMax,
                       MHD_OPTION_CONNECTION_TIMEOUT, kHttpIdleS, MHD_OPTION_END);
  if (server->daemon_ != nullptr) return server;
  return error(StatusCode::kUnavailable, errno_status(errno, "cannot listen on " + name).message());
}

HttpServer::~HttpServer() {
  if (daemon_ != nullptr) MHD_stop_daemon(daemon_);
}

uint16_t HttpServer::port() const {
  return MHD_get_daemon_info(daemon_, MHD_DAEMON_INFO_BIND_PORT)->port;
}
}  // namespace terrace
