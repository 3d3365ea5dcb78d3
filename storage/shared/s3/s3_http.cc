#include "storage/shared/s3/s3_http.h"

#include <curl/curl.h>

#include <algorithm>
#include <cctype>
#include <cstring>
#include <list>
#include <mutex>
#include <string_view>
#include <utility>

#include "base/text/ascii.h"

namespace terrace {
namespace {

constexpr size_t kHeadersMax = 64;
constexpr size_t kHttpHeaderBytesMax = 4096;
constexpr long kConnectionIdleSeconds = 50;  // many servers close idle ones after 60
constexpr long kBufferBytes = 256L << 10;
constexpr long kIdleConnectionsMax = 32;  // of one multi handle
constexpr int kPollMs = 1000;             // libcurl waits less if one of its timers is due

/// The state that the callbacks of one exchange share.
struct Exchange {
  const HttpRequest* request = nullptr;
  HttpAnswer answer;
  size_t piece = 0;  // position in the request's body
  size_t at = 0;
  size_t into_piece = 0;
  size_t into_at = 0;
  bool too_long = false;
};

/// Copies from gathered memory and advances the position.
size_t take(std::span<const iovec> from, size_t* piece, size_t* at, char* into, size_t max) {
  size_t done = 0;
  while (done < max && *piece < from.size()) {
    const iovec& run = from[*piece];
    const size_t bytes = std::min(max - done, run.iov_len - *at);
    if (bytes > 0) std::memcpy(into + done, static_cast<const char*>(run.iov_base) + *at, bytes);
    done += bytes;
    *at += bytes;
    if (*at == run.iov_len) ++*piece, *at = 0;
  }
  return done;
}

size_t on_read(char* into, size_t size, size_t count, void* self) {
  auto* const exchange = static_cast<Exchange*>(self);
  return take(exchange->request->body, &exchange->piece, &exchange->at, into, size * count);
}

/// When the server has closed an idle connection, libcurl sends the body again from the start.
int on_seek(void* self, curl_off_t offset, int origin) {
  auto* const exchange = static_cast<Exchange*>(self);
  if (offset != 0 || origin != SEEK_SET) return CURL_SEEKFUNC_CANTSEEK;
  exchange->piece = exchange->at = 0;
  return CURL_SEEKFUNC_OK;
}

size_t on_header(char* data, size_t size, size_t count, void* self) {
  auto* const exchange = static_cast<Exchange*>(self);
  const std::string_view line(data, size * count);
  std::map<std::string, std::string>& headers = exchange->answer.headers;
  if (line.starts_with("HTTP/")) headers.clear();  // those of an earlier 100 Continue
  const size_t colon = line.find(':');
  if (colon == std::string_view::npos) return line.size();
  if (line.size() > kHttpHeaderBytesMax || headers.size() >= kHeadersMax) return 0;
  const std::string name = lower_case(line.substr(0, colon));
  std::string_view value = line.substr(colon + 1);
  while (!value.empty() && std::isspace(static_cast<unsigned char>(value.front()))) {
    value.remove_prefix(1);
  }
  while (!value.empty() && std::isspace(static_cast<unsigned char>(value.back()))) {
    value.remove_suffix(1);
  }
  headers[name] = value;
  return line.size();
}

size_t place(Exchange* exchange, const char* data, size_t bytes) {
  size_t done = 0;
  const std::span<const iovec> into = exchange->request->into;
  while (done < bytes && exchange->into_piece < into.size()) {
    const iovec& run = into[exchange->into_piece];
    const size_t part = std::min(bytes - done, run.iov_len - exchange->into_at);
    if (part > 0) {
      std::memcpy(static_cast<char*>(run.iov_base) + exchange->into_at, data + done, part);
    }
    done += part;
    exchange->into_at += part;
    if (exchange->into_at == run.iov_len) ++exchange->into_piece, exchange->into_at = 0;
  }
  exchange->answer.placed += done;
  if (done < bytes) exchange->too_long = true;
  return done;
}

struct Sink {
  Exchange* exchange;
  CURL* curl;
};

size_t on_body(char* data, size_t size, size_t count, void* self) {
  const auto* const sink = static_cast<Sink*>(self);
  Exchange* const exchange = sink->exchange;
  long status = 0;
  ::curl_easy_getinfo(sink->curl, CURLINFO_RESPONSE_CODE, &status);
  const size_t bytes = size * count;
  const bool data_wanted = !exchange->request->into.empty() && (status == 200 || status == 206);
  if (data_wanted) return place(exchange, data, bytes);
  std::string& text = exchange->answer.text;
  if (text.size() + bytes > exchange->request->text_max) {
    exchange->too_long = true;
    return 0;
  }
  text.append(data, bytes);
  return bytes;
}

/// The host name of a URL.
std::string host_of(const std::string& url) {
  const size_t scheme = url.find("://");
  const size_t from = scheme == std::string::npos ? 0 : scheme + 3;
  return url.substr(from, url.find_first_of(":/?", from) - from);
}

Status transfer_status(CURLcode code, const Exchange& exchange) {
  const std::string what = std::string("s3: ") + ::curl_easy_strerror(code);
  switch (code) {
    case CURLE_OPERATION_TIMEDOUT:
    case CURLE_COULDNT_CONNECT:
      return error(StatusCode::kDeadlineExceeded, what);
    case CURLE_COULDNT_RESOLVE_HOST:
      return error(StatusCode::kDeadlineExceeded,
                   "s3: the host name " + host_of(exchange.request->url) +
                       " cannot be looked up: check shared_s3, shared_s3_path_style and this "
                       "host's DNS");
    case CURLE_PEER_FAILED_VERIFICATION:
    case CURLE_SSL_CACERT_BADFILE:
    case CURLE_SSL_ISSUER_ERROR:
      return error(StatusCode::kFailedPrecondition,
                   what + ": is the server who it says? see shared_s3_ca_file");
    case CURLE_WRITE_ERROR:
      return error(StatusCode::kUnavailable,
                   exchange.too_long ? "s3: more bytes came than were asked for" : what);
    default:
      return error(StatusCode::kUnavailable, what);
  }
}

using Headers = std::unique_ptr<curl_slist, void (*)(curl_slist*)>;

/// Null: libcurl is out of memory.
Headers headers_of(const HttpRequest& request) {
  Headers headers(::curl_slist_append(nullptr, "Expect:"), ::curl_slist_free_all);  // send at once
  for (const std::string& line : request.headers) {
    if (headers == nullptr) break;
    curl_slist* const longer = ::curl_slist_append(headers.get(), line.c_str());
    if (longer == nullptr) headers.reset();
  }
  return headers;
}

/// Sets the options of one exchange. libcurl may refuse an option because of its build, its memory
/// or the state of the handle, so a refusal fails the exchange and not the process.
class Setup {
 public:
  explicit Setup(CURL* curl) : curl_(curl) {}
  /// The first refusal.
  const Status& status() const { return status_; }

  template <class T>
  void set(CURLoption option, T value) {
    const CURLcode code = ::curl_easy_setopt(curl_, option, value);
    if (code == CURLE_OK || !status_.ok()) return;
    const curl_easyoption* const known = ::curl_easy_option_by_id(option);
    status_ = error(StatusCode::kUnavailable,
                    std::string("s3: libcurl refuses the option ") +
                        (known == nullptr ? std::to_string(option) : known->name) + ": " +
                        ::curl_easy_strerror(code));
  }

  /// Options that all exchanges share.
  void common(const std::string& ca_file) {
    set(CURLOPT_NOSIGNAL, 1L);
    set(CURLOPT_PROTOCOLS_STR, "http,https");
    set(CURLOPT_HTTP_VERSION, static_cast<long>(CURL_HTTP_VERSION_1_1));
    set(CURLOPT_PROXY, "");  // no proxy, even if the environment names one
    set(CURLOPT_FOLLOWLOCATION, 0L);
    set(CURLOPT_SSL_VERIFYPEER, 1L);
    set(CURLOPT_SSL_VERIFYHOST, 2L);
    set(CURLOPT_TCP_NODELAY, 1L);
    set(CURLOPT_MAXAGE_CONN, kConnectionIdleSeconds);
    set(CURLOPT_BUFFERSIZE, kBufferBytes);
    set(CURLOPT_UPLOAD_BUFFERSIZE, kBufferBytes);
    if (ca_file.empty()) return;
    set(CURLOPT_CAINFO, ca_file.c_str());
    set(CURLOPT_CAPATH, nullptr);  // else libcurl accepts the system's certificates as well
  }

  void method(const HttpRequest& request, Exchange* exchange) {
    uint64_t bytes = 0;
    for (const iovec& piece : request.body) bytes += piece.iov_len;
    if (request.method == "HEAD") {
      set(CURLOPT_NOBODY, 1L);
    } else if (request.method == "PUT" || request.method == "POST") {
      set(CURLOPT_UPLOAD, 1L);
      set(CURLOPT_INFILESIZE_LARGE, static_cast<curl_off_t>(bytes));
      set(CURLOPT_READFUNCTION, on_read);
      set(CURLOPT_READDATA, exchange);
      set(CURLOPT_SEEKFUNCTION, on_seek);
      set(CURLOPT_SEEKDATA, exchange);
    }
    set(CURLOPT_CUSTOMREQUEST, request.method.c_str());
  }

  void times(const HttpRequest& request) {
    const auto ms = [](Nanos time) {
      return std::max<long>(
          1, static_cast<long>(std::chrono::duration_cast<milliseconds>(time).count()));
    };
    set(CURLOPT_TIMEOUT_MS, ms(request.timeout));
    set(CURLOPT_CONNECTTIMEOUT_MS, ms(std::min(request.timeout, request.patience)));
    if (request.works_silently) return;
    set(CURLOPT_LOW_SPEED_LIMIT, 1L);
    set(CURLOPT_LOW_SPEED_TIME, std::max(1L, ms(request.patience) / 1000));
  }

 private:
  CURL* const curl_;
  Status status_;
};

Status out_of_memory() {
  return error(StatusCode::kUnavailable, "s3: libcurl cannot start a request: out of memory?");
}

/// One request in a multi handle. It has a new easy handle, because a failed exchange can leave a
/// handle in a state in which libcurl refuses options. It must not move.
class HttpTransfer {
 public:
  HttpTransfer(CURLM* multi, const HttpRequest& request, const std::string& ca_file)
      : multi_(multi), headers_(headers_of(request)) {
    exchange_.request = &request;
    started_ = start(ca_file);
  }
  ~HttpTransfer() {
    if (started_.ok()) ::curl_multi_remove_handle(multi_, curl_);
    ::curl_easy_cleanup(curl_);
  }
  HttpTransfer(const HttpTransfer&) = delete;
  HttpTransfer& operator=(const HttpTransfer&) = delete;

  void note(const CURLMsg& message) {
    if (message.msg == CURLMSG_DONE && message.easy_handle == curl_) code_ = message.data.result;
  }
  StatusOr<HttpAnswer> take_answer() {
    if (!started_.ok()) return started_;
    long status = 0;
    ::curl_easy_getinfo(curl_, CURLINFO_RESPONSE_CODE, &status);
    // The server sent an error before it received the whole body, and closed the connection.
    const bool said = code_ == CURLE_SEND_ERROR && status >= 400;
    if (code_ != CURLE_OK && !said) return transfer_status(code_, exchange_);
    exchange_.answer.status = static_cast<int>(status);
    return std::move(exchange_.answer);
  }

 private:
  Status start(const std::string& ca_file) {
    if (multi_ != nullptr && headers_ != nullptr) curl_ = ::curl_easy_init();
    if (curl_ == nullptr) return out_of_memory();
    const HttpRequest& request = *exchange_.request;
    sink_ = {&exchange_, curl_};
    Setup setup(curl_);
    setup.common(ca_file);
    setup.method(request, &exchange_);
    setup.times(request);
    setup.set(CURLOPT_URL, request.url.c_str());
    setup.set(CURLOPT_HEADERFUNCTION, on_header);
    setup.set(CURLOPT_HEADERDATA, &exchange_);
    setup.set(CURLOPT_WRITEFUNCTION, on_body);
    setup.set(CURLOPT_WRITEDATA, &sink_);
    setup.set(CURLOPT_HTTPHEADER, headers_.get());
    TERRACE_RETURN_IF_ERROR(setup.status());
    return ::curl_multi_add_handle(multi_, curl_) == CURLM_OK ? ok_status() : out_of_memory();
  }

  CURLM* const multi_;
  const Headers headers_;
  CURL* curl_ = nullptr;
  Exchange exchange_;
  Sink sink_{};
  Status started_;
  CURLcode code_ = CURLE_OUT_OF_MEMORY;  // stays if the multi handle fails
};

/// Each transfer has a timeout, so this ends.
void run_transfers(CURLM* multi, std::list<HttpTransfer>* transfers) {
  int running = 0;
  while (::curl_multi_perform(multi, &running) == CURLM_OK && running > 0) {
    if (::curl_multi_poll(multi, nullptr, 0, kPollMs, nullptr) != CURLM_OK) break;
  }
  int left = 0;
  while (const CURLMsg* const message = ::curl_multi_info_read(multi, &left)) {
    for (HttpTransfer& transfer : *transfers) transfer.note(*message);
  }
}
}  // namespace

int64_t parse_http_date(const std::string& text) {
  return static_cast<int64_t>(::curl_getdate(text.c_str(), nullptr));
}

/// libcurl's multi handles: one for each thread that sends now. Each keeps its connections open.
class S3Http::Connections {
 public:
  Connections() {
    static const bool ready = ::curl_global_init(CURL_GLOBAL_DEFAULT) == CURLE_OK;
    ready_ = ready;
  }
  ~Connections() {
    for (CURLM* const each : free_) ::curl_multi_cleanup(each);
  }
  /// Null: libcurl is out of memory, or its initialisation failed.
  CURLM* take() {
    {
      const std::lock_guard lock(mutex_);
      if (!free_.empty()) {
        CURLM* const last = free_.back();
        free_.pop_back();
        return last;
      }
    }
    CURLM* const multi = ready_ ? ::curl_multi_init() : nullptr;
    if (multi != nullptr) ::curl_multi_setopt(multi, CURLMOPT_MAXCONNECTS, kIdleConnectionsMax);
    return multi;
  }
  void give_back(CURLM* multi) {
    const std::lock_guard lock(mutex_);
    free_.push_back(multi);
  }

 private:
  bool ready_ = false;
  std::mutex mutex_;
  std::vector<CURLM*> free_;  // guarded by mutex_
};

S3Http::S3Http(std::string ca_file)
    : ca_file_(std::move(ca_file)), connections_(std::make_unique<Connections>()) {}

S3Http::~S3Http() = default;

StatusOr<HttpAnswer> S3Http::send(const HttpRequest& request) {
  return std::move(send_all({&request, 1}).front());
}

std::vector<StatusOr<HttpAnswer>> S3Http::send_all(std::span<const HttpRequest> requests) {
  CURLM* const multi = connections_->take();
  std::list<HttpTransfer> transfers;
  for (const HttpRequest& request : requests) transfers.emplace_back(multi, request, ca_file_);
  if (multi != nullptr) run_transfers(multi, &transfers);
  std::vector<StatusOr<HttpAnswer>> answers;
  answers.reserve(requests.size());
  for (HttpTransfer& transfer : transfers) answers.push_back(transfer.take_answer());
  transfers.clear();  // before another thread takes the handle
  if (multi != nullptr) connections_->give_back(multi);
  return answers;
}
}  // namespace terrace
