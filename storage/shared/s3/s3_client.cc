#include "storage/shared/s3/s3_client.h"

#include <algorithm>
#include <charconv>
#include <cstdlib>
#include <utility>

#include "base/digest.h"
#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/s3/s3_xml.h"

namespace terrace {
namespace {

constexpr Nanos kPauseLongest = seconds(5);
constexpr int64_t kSkewWorthS = 60;

bool throttled(int status) {
  return status == 429 || status == 503;
}

/// The seconds of Retry-After; 0: absent, or a date, which S3 does not send.
Nanos retry_after(const HttpAnswer& answer) {
  const auto found = answer.headers.find("retry-after");
  if (found == answer.headers.end()) return Nanos(0);
  uint16_t wanted = 0;
  const std::string& text = found->second;
  const auto [end, failed] = std::from_chars(text.data(), text.data() + text.size(), wanted);
  return failed == std::errc() && end == text.data() + text.size() ? seconds(wanted) : Nanos(0);
}

/// Error codes of a wrong configuration. (A wrong secret key is a 403.)
bool misconfigured(const std::string& code) {
  return code == "NoSuchBucket" || code == "InvalidBucketName" || code == "InvalidRegion" ||
         code == "AuthorizationHeaderMalformed" || code == "IllegalLocationConstraintException";
}

S3Outcome outcome_of(int status) {
  if (status / 100 == 2) return S3Outcome::ok;
  if (status == 404) return S3Outcome::not_found;
  if (status == 412 || status == 409 || status == 304) return S3Outcome::condition;
  if (throttled(status)) return S3Outcome::throttled;
  return status / 100 == 5 ? S3Outcome::failed : S3Outcome::refused;
}

uint64_t seed() {
  uint64_t out = 0;
  secure_random(std::as_writable_bytes(std::span(&out, 1)));
  return out;
}
}  // namespace

S3Client::S3Client(Options options, S3Place place, const Clock* clock)
    : options_(std::move(options)),
      place_(std::move(place)),
      clock_(clock),
      http_(options_.config.ca_file),
      credentials_(options_.config, clock),
      chance_(seed()) {}

StatusOr<std::unique_ptr<S3Client>> S3Client::make(const Options& options, const Clock* clock) {
  TERRACE_RETURN_IF_ERROR(options.config.validate());
  TERRACE_ASSIGN_OR_RETURN(S3Place place, parse_s3_url(options.config.url));
  std::unique_ptr<S3Client> client(new S3Client(options, std::move(place), clock));
  TERRACE_RETURN_IF_ERROR(client->credentials_.check());
  return StatusOr<std::unique_ptr<S3Client>>(std::move(client));
}

std::string S3Client::source_of(const std::string& key) const {
  return "/" + place_.bucket + "/" + s3_encode(place_.prefix + key, true);
}

HttpRequest S3Client::sign(const S3Request& request, const S3Credentials& who) {
  const bool path_style = options_.config.path_style;
  S3ToSign signed_part;
  signed_part.method = request.method;
  signed_part.path = path_style ? "/" + place_.bucket : "";
  if (!request.bucket || !path_style) signed_part.path += "/";
  if (!request.bucket) signed_part.path += s3_encode(place_.prefix + request.key, true);
  signed_part.query = request.query;
  signed_part.headers = request.headers;
  signed_part.payload = sha256_of(request.body).hex();
  const std::string host = path_style ? place_.host : place_.bucket + "." + place_.host;
  signed_part.headers.emplace_back("host", host);
  signed_part.headers.emplace_back("x-amz-content-sha256", signed_part.payload);
  signed_part.headers.emplace_back("x-amz-date", s3_date(unix_seconds() + skew_s_));
  if (!who.session_token.empty()) {
    signed_part.headers.emplace_back("x-amz-security-token", who.session_token);
  }
  HttpRequest out;
  out.method = request.method;
  out.url = place_.scheme + "://" + host + signed_part.path;
  if (!request.query.empty()) out.url += "?" + s3_query(request.query);
  for (const auto& [name, value] : signed_part.headers) out.headers.push_back(name + ": " + value);
  out.headers.push_back("authorization: " +
                        s3_authorization(signed_part, who, options_.config.region));
  out.body = request.body;
  out.into = request.into;
  out.text_max = request.text_max;
  return out;
}

Status S3Client::judge(const S3Request& request, const HttpAnswer& answer, Retry* retry) {
  const int status = answer.status;
  if (status / 100 == 2) return request.check ? request.check(answer) : ok_status();
  const S3Error said = parse_s3_error(answer.text);
  const std::string what = "s3 " + std::string(name_of(request.kind)) + " " + place_.bucket + "/" +
                           place_.prefix + request.key + ": " + std::to_string(status) + " " +
                           said.code + (said.message.empty() ? "" : ": " + said.message);
  retry->busy = throttled(status);
  retry->after = retry_after(answer);
  retry->wanted = retry->busy || status / 100 == 5 || status == 409 || status == 408 ||
                  said.code == "RequestTimeout";
  if (said.code == "ExpiredToken") {
    retry->wanted = credentials_.renew();
    return error(StatusCode::kPermissionDenied, what);
  }
  if (said.code == "RequestTimeTooSkewed" || said.code == "RequestExpired") {
    // Sign with the server's clock from now on.
    const auto date = answer.headers.find("date");
    const int64_t there = date == answer.headers.end() ? -1 : parse_http_date(date->second);
    const int64_t skew = there - unix_seconds();
    retry->wanted = there >= 0 && std::abs(skew - skew_s_) > kSkewWorthS;
    if (retry->wanted) skew_s_ = skew;
  }
  if (status / 100 == 3 || misconfigured(said.code)) {
    return error(StatusCode::kFailedPrecondition,
                 what + " (check the endpoint, the region and the bucket)");
  }
  if (status == 404) return error(StatusCode::kNotFound, what);
  if (status == 412) return error(StatusCode::kAborted, what);
  if (status == 416) return error(StatusCode::kOutOfRange, what);
  if (said.code == "QuotaExceeded" || status == 507) {
    retry->wanted = false;
    return error(StatusCode::kResourceExhausted, what);
  }
  if (status == 401 || status == 403) return error(StatusCode::kPermissionDenied, what);
  return error(StatusCode::kUnavailable, what);
}

void S3Client::attempt(std::span<Call> calls, Nanos until) {
  const StatusOr<S3Credentials> who = credentials_.get(until);
  if (!who.ok()) {
    for (Call& call : calls) {
      call.retry = {.wanted = who.status().code() == StatusCode::kUnavailable};
      *call.answer = who.status();
    }
    return;
  }
  std::vector<HttpRequest> requests;
  requests.reserve(calls.size());
  for (const Call& call : calls) {
    HttpRequest& http = requests.emplace_back(sign(*call.request, *who));
    http.patience = options_.patience;
    http.works_silently = call.request->works_silently;
  }
  const Nanos timeout = std::max<Nanos>(until - clock_->now(), milliseconds(1));
  for (HttpRequest& http : requests) http.timeout = timeout;
  std::vector<StatusOr<HttpAnswer>> answers = http_.send_all(requests);
  for (size_t i = 0; i < calls.size(); ++i) {
    calls[i].retry = {};
    *calls[i].answer = accept(*calls[i].request, std::move(answers[i]), &calls[i].retry);
  }
}

StatusOr<HttpAnswer> S3Client::accept(const S3Request& request, StatusOr<HttpAnswer> answer,
                                      Retry* retry) {
  if (!answer.ok()) {
    const StatusCode code = answer.status().code();
    const bool silent = code == StatusCode::kDeadlineExceeded;
    retry->wanted = code != StatusCode::kFailedPrecondition && !(silent && request.once_silent);
    metrics_.count(request.kind, silent ? S3Outcome::silent : S3Outcome::broken);
    return answer;
  }
  const Status judged = judge(request, *answer, retry);
  const bool nonsense = answer->status / 100 == 2 && !judged.ok();
  if (nonsense) retry->wanted = true;
  metrics_.count(request.kind, nonsense ? S3Outcome::broken : outcome_of(answer->status));
  if (!judged.ok()) return judged;
  metrics_.sent_bytes.fetch_add(bytes_of(request.body), std::memory_order_relaxed);
  metrics_.received_bytes.fetch_add(answer->placed + answer->text.size(),
                                    std::memory_order_relaxed);
  return answer;
}

Nanos S3Client::pause_before(int attempt, const Retry& retry) {
  constexpr int kDoublingsMax = 16;
  const Nanos first = retry.busy ? 4 * options_.pause : options_.pause;
  const Nanos longest =
      std::min(kPauseLongest, first * (int64_t{1} << std::min(attempt, kDoublingsMax)));
  const std::lock_guard lock(mutex_);
  const Nanos pause =
      longest / 2 +
      Nanos(static_cast<int64_t>(chance_.below(static_cast<uint64_t>(longest.count()) / 2 + 1)));
  return std::max(pause, retry.after);
}

void S3Client::rest(Nanos pause) {
  std::unique_lock lock(mutex_);
  never_.wait_for(lock, pause, [] { return false; });
}

std::optional<Nanos> S3Client::pause_after(Call* call, int attempt, bool is_short, Nanos until) {
  if (call->answer->ok()) return std::nullopt;
  // A short retry does not show that the server is silent, and its error would hide the cause.
  const bool is_late = call->answer->status().code() == StatusCode::kDeadlineExceeded;
  const bool has_failed_before = call->earlier.code() == StatusCode::kUnavailable;
  if (is_short && is_late && has_failed_before && !call->request->once_silent) {
    *call->answer = call->earlier;
    return std::nullopt;
  }
  call->earlier = call->answer->status();
  if (!call->retry.busy) ++call->failures;
  const Nanos pause = pause_before(attempt, call->retry);
  const bool last = call->failures >= options_.attempts_max || clock_->now() + pause >= until;
  if (!call->retry.wanted || last) return std::nullopt;
  return pause;
}

StatusOr<HttpAnswer> S3Client::call(const S3Request& request, Nanos until) {
  return std::move(call_all({&request, 1}, until).front());
}

std::vector<StatusOr<HttpAnswer>> S3Client::call_all(std::span<const S3Request> requests,
                                                     Nanos until) {
  std::vector<StatusOr<HttpAnswer>> answers(requests.size(), StatusCode::kUnavailable);
  std::vector<Call> calls;
  calls.reserve(requests.size());
  for (size_t i = 0; i < requests.size(); ++i) calls.push_back({&requests[i], &answers[i]});
  for (int number = 0; !calls.empty(); ++number) {
    const bool is_short = until - clock_->now() < options_.patience;
    attempt(calls, until);
    Nanos longest{0};
    std::vector<Call> again;
    for (Call& call : calls) {
      const std::optional<Nanos> pause = pause_after(&call, number, is_short, until);
      if (!pause) continue;
      longest = std::max(longest, *pause);
      again.push_back(std::move(call));
    }
    calls = std::move(again);
    metrics_.retries.fetch_add(calls.size(), std::memory_order_relaxed);
    if (!calls.empty()) rest(longest);
  }
  return answers;
}
}  // namespace terrace
