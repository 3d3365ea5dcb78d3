// One object of a bucket: its attributes and its bytes. Only this folder includes the header.
#pragma once
#include <functional>
#include <memory>
#include <string>

#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/s3/s3_client.h"

namespace terrace {

/// Metadata that identifies the write that made an object. Copies keep the value of their source.
inline constexpr const char* kS3IdHeader = "x-amz-meta-terrace-id";

struct S3Head {
  uint64_t bytes = 0;
  Nanos age{0};
  std::string etag;  // with the server's quotes
  std::string id;    // empty: another program wrote the object
};
/// Parses the answer to a HEAD, or to a GET of a range. kUnavailable: a header is missing.
Status parse_s3_head(const HttpAnswer& answer, S3Head* out);
/// kUnavailable: the answer has no ETag, so it does not describe an object.
Status s3_has_etag(const HttpAnswer& answer);
/// The date in a header, in seconds since 1970; -1: none.
int64_t s3_time_of(const HttpAnswer& answer, const std::string& header);

/// One GET for these bytes of whatever object has the name. `into` outlives the request.
S3Request s3_range_request(const std::string& name, uint64_t offset, std::span<const iovec> into);
/// The result of that request. kOutOfRange: the object ends early.
Status s3_range_result(const S3Request& request, const StatusOr<HttpAnswer>& answer);

/// Opens an object with a GET of its first 64 KiB. Later reads use If-Match, so they return bytes
/// of the same object. When a touch or a move has changed the ETag, the id identifies the object.
/// `until` returns the deadline of a request for so many bytes. Errors: those of S3Client::call().
StatusOr<std::unique_ptr<SharedBytes>> open_s3_object(std::shared_ptr<S3Client> client,
                                                      const std::string& name,
                                                      std::function<Nanos(uint64_t)> until);
}  // namespace terrace
