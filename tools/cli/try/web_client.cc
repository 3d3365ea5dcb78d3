#include "tools/cli/try/web_client.h"

#include <curl/curl.h>

#include <algorithm>
#include <array>
#include <utility>

namespace terrace {
namespace {
constexpr size_t kWebReplyBytesMax = size_t{32} << 20;

struct ArrivingReply {
  Nanos began = SystemClock().now();
  WebReply reply;
};

size_t take_reply_bytes(char* bytes, size_t /*one*/, size_t count, void* context) {
  auto* const arriving = static_cast<ArrivingReply*>(context);
  WebReply& reply = arriving->reply;
  if (reply.body.size() + count > kWebReplyBytesMax) return 0;
  reply.body.append(bytes, count);
  reply.line_times.insert(reply.line_times.end(),
                          static_cast<size_t>(std::count(bytes, bytes + count, '\n')),
                          SystemClock().now() - arriving->began);
  return count;
}

/// Only some requests need a new connection, so the times leave it out. libcurl takes its own
/// time of the transfer's start after it has sent the request, when the server may have answered.
void begin_times_when_connected([[maybe_unused]] CURL* handle,
                                [[maybe_unused]] ArrivingReply* arriving) {
#if CURL_AT_LEAST_VERSION(7, 80, 0)
  const curl_prereq_callback connected = [](void* context, char*, char*, int, int) {
    static_cast<ArrivingReply*>(context)->began = SystemClock().now();
    return CURL_PREREQFUNC_OK;
  };
  curl_easy_setopt(handle, CURLOPT_PREREQFUNCTION, connected);
  curl_easy_setopt(handle, CURLOPT_PREREQDATA, arriving);
#endif
}

Status status_of_transfer(CURLcode code, const std::string& what) {
  switch (code) {
    case CURLE_COULDNT_CONNECT:
    case CURLE_GOT_NOTHING:
    case CURLE_PARTIAL_FILE:
    case CURLE_RECV_ERROR:
    case CURLE_SEND_ERROR:
      return error(StatusCode::kUnavailable, what);
    case CURLE_OPERATION_TIMEDOUT:
      return error(StatusCode::kDeadlineExceeded, what);
    case CURLE_PEER_FAILED_VERIFICATION:
    case CURLE_SSL_CACERT_BADFILE:
      return error(StatusCode::kFailedPrecondition, what + "; name the CA with --server-ca");
    default:
      return error(StatusCode::kFailedPrecondition,
                   what + "; give the engine's URL, such as localhost:8000 or http://[::1]:8000");
  }
}
}  // namespace

WebClient::WebClient(WebClientConfig config)
    : config_(std::move(config)), handle_(curl_easy_init(), curl_easy_cleanup) {}

StatusOr<WebReply> WebClient::call(const std::string& path, const std::optional<std::string>& json,
                                   Nanos timeout) {
  CURL* const handle = handle_.get();
  if (handle == nullptr) return error(StatusCode::kInternal, "libcurl does not start");
  const std::string url = config_.url + path;
  curl_slist* headers = curl_slist_append(nullptr, "Content-Type: application/json");
  if (!config_.api_key.empty()) {
    headers = curl_slist_append(headers, ("Authorization: Bearer " + config_.api_key).c_str());
  }
  std::array<char, CURL_ERROR_SIZE> problem{};
  ArrivingReply arriving;
  begin_times_when_connected(handle, &arriving);
  curl_easy_setopt(handle, CURLOPT_URL, url.c_str());
  curl_easy_setopt(handle, CURLOPT_PROXY, "");
  curl_easy_setopt(handle, CURLOPT_NOSIGNAL, 1L);
  curl_easy_setopt(handle, CURLOPT_HTTPHEADER, headers);
  curl_easy_setopt(handle, CURLOPT_TIMEOUT_MS, static_cast<long>(timeout / milliseconds(1)));
  curl_easy_setopt(handle, CURLOPT_ERRORBUFFER, problem.data());
  curl_easy_setopt(handle, CURLOPT_WRITEFUNCTION, take_reply_bytes);
  curl_easy_setopt(handle, CURLOPT_WRITEDATA, &arriving);
  if (json) curl_easy_setopt(handle, CURLOPT_POSTFIELDS, json->c_str());
  if (!config_.ca_file.empty()) curl_easy_setopt(handle, CURLOPT_CAINFO, config_.ca_file.c_str());
  const CURLcode code = curl_easy_perform(handle);
  long status = 0;
  curl_easy_getinfo(handle, CURLINFO_RESPONSE_CODE, &status);
  const std::string why = problem[0] != 0 ? problem.data() : curl_easy_strerror(code);
  curl_easy_reset(handle);
  curl_slist_free_all(headers);
  if (code != CURLE_OK) return status_of_transfer(code, url + ": " + why);
  arriving.reply.status = static_cast<int>(status);
  return std::move(arriving.reply);
}
}  // namespace terrace
