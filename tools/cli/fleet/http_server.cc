#include "tools/cli/fleet/http_server.h"

#include <microhttpd.h>
#include <netdb.h>

#include <cerrno>
#include <cstring>

#include "transport/frames/socket_address.h"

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
  const std::string name = join_host_port(address.host, address.port);
  addrinfo* found = nullptr;
  const int unknown =
      ::getaddrinfo(address.host.c_str(), std::to_string(address.port).c_str(), nullptr, &found);
  if (unknown != 0) {
    return error(StatusCode::kInvalidArgument,
                 "cannot listen on " + name + ": " + ::gai_strerror(unknown));
  }
  const std::unique_ptr<addrinfo, decltype(&::freeaddrinfo)> owned(found, &::freeaddrinfo);
  SocketAddress own;
  std::memcpy(&own.storage, found->ai_addr, found->ai_addrlen);
  own.length = found->ai_addrlen;
  const auto cannot_listen = [&name](int failed) {
    const Status cause = errno_status(failed, "cannot listen on " + name);
    return error(StatusCode::kUnavailable, cause.message());
  };
  Fd bound;
  if (const int failed = bind_tcp_socket(own, &bound); failed != 0) return cannot_listen(failed);
  if (::listen(bound.get(), SOMAXCONN) != 0) return cannot_listen(errno);
  std::unique_ptr<HttpServer> server(new HttpServer(std::move(handler)));
  TERRACE_ASSIGN_OR_RETURN(server->port_, port_of(bound.get()));
  constexpr unsigned kFlags = MHD_USE_THREAD_PER_CONNECTION | MHD_USE_POLL_INTERNAL_THREAD;
  server->daemon_ = MHD_start_daemon(
      kFlags, 0, nullptr, nullptr, &on_http_request, &server->handler_, MHD_OPTION_LISTEN_SOCKET,
      bound.get(), MHD_OPTION_NOTIFY_COMPLETED, &on_http_end, nullptr, MHD_OPTION_CONNECTION_LIMIT,
      kHttpConnectionsMax, MHD_OPTION_CONNECTION_TIMEOUT, kHttpIdleS, MHD_OPTION_END);
  if (server->daemon_ == nullptr) return cannot_listen(errno);
  (void)bound.release();  // the daemon's now
  return server;
}

HttpServer::~HttpServer() {
  if (daemon_ != nullptr) MHD_stop_daemon(daemon_);
}
}  // namespace terrace
