// Sends requests to one bucket: signs, retries and counts them. Blocking; any thread, several at
// once.
#pragma once
#include <sys/uio.h>

#include <atomic>
#include <condition_variable>
#include <cstdint>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "base/system/prng.h"
#include "storage/shared/medium/s3_metrics.h"
#include "storage/shared/s3/s3_config.h"
#include "storage/shared/s3/s3_credential_source.h"
#include "storage/shared/s3/s3_http.h"
#include "storage/shared/s3/s3_sign.h"

namespace terrace {

struct S3Request {
  S3Kind kind = S3Kind::get;
  std::string method = "GET";
  std::string key;      // below the prefix; empty with `bucket`
  bool bucket = false;  // the request names the bucket, not an object: a listing
  S3Fields query;
  S3Fields headers;  // names in lower case
  std::span<const iovec> body;
  std::span<const iovec> into;  // as HttpRequest::into
  size_t text_max = size_t{64} << 10;
  bool works_silently = false;  // no bytes until the server is done: only `until` ends it
  /// Do not retry after an attempt without an answer: the server may still execute that attempt
  /// later.
  bool once_silent = false;
  /// Checks the content of a 2xx answer. An error counts as a failed exchange, and is retried.
  std::function<Status(const HttpAnswer&)> check;
};

class S3Client {
 public:
  struct Options {
    S3Config config;
    Nanos patience = seconds(2);     // how long a server may neither send nor receive
    Nanos pause = milliseconds(50);  // longest pause before the second attempt; doubles
    int attempts_max = 8;            // failed ones; throttled ones (429, 503) go on until `until`
  };
  /// `clock` is thread-safe and outlives this. kInvalidArgument (the configuration, the
  /// credentials file), kNotFound (no such file).
  static StatusOr<std::unique_ptr<S3Client>> make(const Options& options, const Clock* clock);

  /// Returns a 2xx answer that `check` accepts. Retries 429, 5xx and broken exchanges until
  /// `until`, with growing random pauses. Errors: kNotFound (404), kAborted (412: a condition does
  /// not hold), kOutOfRange (416), kPermissionDenied (403), kResourceExhausted (quota, 507),
  /// kFailedPrecondition (wrong configuration: redirect, no such bucket, certificate), kUnavailable
  /// (the server fails, or sends an invalid answer), kDeadlineExceeded (no answer: the server may
  /// still execute the request). Without `once_silent`, it may also do so after another error.
  StatusOr<HttpAnswer> call(const S3Request& request, Nanos until);
  /// The same for several requests, which run at once. Those that fail are retried together.
  std::vector<StatusOr<HttpAnswer>> call_all(std::span<const S3Request> requests, Nanos until);

  const S3Place& place() const { return place_; }
  /// "/BUCKET/KEY", encoded: the source of a copy.
  std::string source_of(const std::string& key) const;
  const S3Metrics& metrics() const { return metrics_; }
  Nanos now() const { return clock_->now(); }

 private:
  S3Client(Options options, S3Place place, const Clock* clock);
  HttpRequest sign(const S3Request& request, const S3Credentials& who);
  /// What to do after an attempt that failed.
  struct Retry {
    bool wanted = false;
    bool busy = false;  // the server throttles: the attempt does not count
    Nanos after{0};     // the server's Retry-After; 0: none
  };
  /// A request that has not ended, and its latest attempt.
  struct Call {
    const S3Request* request = nullptr;
    StatusOr<HttpAnswer>* answer = nullptr;
    Retry retry{};
    int failures = 0;
    Status earlier{};  // of the attempt before
  };
  /// Makes one attempt of each call, and sets its answer and its `retry`.
  void attempt(std::span<Call> calls, Nanos until);
  StatusOr<HttpAnswer> accept(const S3Request& request, StatusOr<HttpAnswer> answer, Retry* retry);
  /// Nullopt: the call has ended. `is_short`: the attempt had less time than the patience.
  std::optional<Nanos> pause_after(Call* call, int attempt, bool is_short, Nanos until);
  Status judge(const S3Request& request, const HttpAnswer& answer, Retry* retry);
  /// A random time between half of a pause and all of it, so that clients that failed together do
  /// not retry together. The pause doubles with each attempt. `busy`: four times as long.
  Nanos pause_before(int attempt, const Retry& retry);
  void rest(Nanos pause);

  const Options options_;
  const S3Place place_;
  const Clock* const clock_;
  S3Http http_;
  S3Metrics metrics_;
  S3CredentialSource credentials_;
  std::atomic<int64_t> skew_s_{0};  // the server's clock minus the local one
  std::condition_variable never_;   // never notified: waits with a limit are pauses
  std::mutex mutex_;
  Prng chance_;  // guarded by mutex_
};
}  // namespace terrace
