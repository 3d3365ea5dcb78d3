// The shared tier's medium in a bucket of an S3 server that supports If-None-Match on PUT. Names
// are keys. The requests of each call, and why they are safe: docs/design/shared-tier.md, "On an
// S3 bucket".
//
// Every call ends within three quarters of `timeout`, plus the time that its bytes need, with
// kDeadlineExceeded when the server did not answer. Ages follow the server's clock, in seconds.
#pragma once
#include <atomic>
#include <memory>
#include <string>

#include "base/system/log.h"
#include "storage/shared/medium/s3_metrics.h"
#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/s3/s3_config.h"

namespace terrace {

class S3Client;
struct HttpAnswer;
struct S3Head;
struct S3Request;

struct S3Options {
  S3Config config;
  Nanos timeout = seconds(5);
  uint64_t single_put_max = uint64_t{64} << 20;  // larger objects use a multipart upload
  uint64_t part_bytes = uint64_t{16} << 20;      // the protocol's minimum is 5 MiB
};

/// Sends no request yet. `clock` is thread-safe and outlives the medium. kInvalidArgument: the
/// configuration is wrong. kNotFound: no credentials file. kFailedPrecondition: this build has no
/// S3 support.
StatusOr<std::shared_ptr<SharedMedium>> open_s3_medium(const S3Options& options,
                                                       const Clock* clock);

class S3Medium final : public SharedMedium {
 public:
  /// See open_s3_medium().
  static StatusOr<std::shared_ptr<S3Medium>> make(const S3Options& options, const Clock* clock);
  ~S3Medium() override;
  /// Checks that the bucket exists, that the credentials may use it, and that concurrent
  /// conditional puts create a name only once. kFailedPrecondition, kPermissionDenied: the bucket
  /// cannot be a shared tier.
  Status check() override;
  Status probe() override;
  Status publish(const std::string& name, std::span<const iovec> pieces) override;
  /// Calls check() first, until that has succeeded once.
  Status create(const std::string& name, std::string_view bytes) override;
  StatusOr<std::unique_ptr<SharedBytes>> open(const std::string& name) override;
  StatusOr<Facts> facts(const std::string& name) override;
  Status touch(const std::string& name) override;
  Status move(const std::string& from, const std::string& to) override;
  Status remove(const std::string& name) override;
  StatusOr<std::vector<std::string>> list(const std::string& folder, size_t max) override;
  StatusOr<std::vector<Listed>> list_facts(const std::string& folder, size_t max) override;
  StatusOr<std::unique_ptr<SharedPages>> list_pages(const std::string& folder) override;
  void run(std::span<SharedRequest> requests) override;
  size_t requests_at_once() const override { return kRequestsAtOnce; }
  /// Suspended versioning fails too, because the bucket keeps its earlier versions.
  Status check_unversioned() override;
  bool copies() const override { return true; }
  const S3Metrics* requests() const override;

 private:
  static constexpr size_t kRequestsAtOnce = 16;
  class Pages;
  struct Page {
    std::vector<Listed> listed;
    std::string next_token;  // empty: this is the last page
  };
  S3Medium(const S3Options& options, std::unique_ptr<S3Client> client);
  Nanos until(uint64_t bytes) const;
  std::string fresh_id();
  Status create_once(const std::string& name, std::string_view bytes, Nanos until);
  Status put(const std::string& name, std::span<const iovec> pieces, Nanos until);
  StatusOr<S3Head> head(const std::string& name, Nanos until);
  /// Copies `from` to `to` if `from` still has the ETag of `head`. `anew`: sends the metadata
  /// again, which S3 requires when an object is copied onto itself.
  Status copy(const std::string& from, const S3Head& head, const std::string& to, bool anew,
              Nanos until);
  Status erase(const std::string& name, Nanos until);
  /// Asks for `max` names with one request. `token` is empty for the first page.
  StatusOr<Page> list_page(const std::string& folder, const std::string& token, size_t max);
  /// The same request. Its answer fills `page`.
  S3Request page_request(const std::string& folder, const std::string& token, size_t max,
                         Page* page) const;
  /// At most kRequestsAtOnce.
  void run_at_once(std::span<SharedRequest> requests);
  Status finish_listing(SharedRequest* request, Page first);
  Status removal_result(const StatusOr<HttpAnswer>& answer);
  /// False also if the server does not say, for example without s3:GetBucketVersioning.
  bool reports_versioning();
  void note_versioning();
  Status check_races();
  // s3_multipart.cc
  Status put_in_parts(const std::string& name, std::span<const iovec> pieces, Nanos until);
  /// Returns the ETags of the parts.
  StatusOr<std::vector<std::string>> put_parts(const std::string& name, const std::string& upload,
                                               std::span<const iovec> pieces, Nanos until);
  Status complete(const std::string& name, const std::string& upload,
                  const std::vector<std::string>& etags, const std::string& id, Nanos until);

  const S3Options options_;
  const std::shared_ptr<S3Client> client_;  // shared with open objects
  const std::string self_;                  // random; names this instance
  std::atomic<uint64_t> next_{0};
  std::atomic<bool> creates_once_{false};  // the result of check()
  std::atomic<bool> versioned_{false};     // a bucket cannot become unversioned again
  FaultLog uploads_log_;
};
}  // namespace terrace
