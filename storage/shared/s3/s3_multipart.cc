// Multipart uploads of large objects. An object appears when its upload is completed. A failed
// upload is aborted, so that its parts do not stay.
#include <algorithm>
#include <array>
#include <utility>
#include <vector>

#include "storage/shared/s3/s3_client.h"
#include "storage/shared/s3/s3_medium.h"
#include "storage/shared/s3/s3_object.h"
#include "storage/shared/s3/s3_xml.h"

namespace terrace {
namespace {

/// Divides gathered memory into parts.
class Parts {
 public:
  explicit Parts(std::span<const iovec> pieces) : left_(pieces.begin(), pieces.end()) {}
  std::vector<iovec> next(uint64_t bytes) {
    std::vector<iovec> out;
    while (bytes > 0 && at_ < left_.size()) {
      iovec& piece = left_[at_];
      const size_t part = std::min<size_t>(bytes, piece.iov_len);
      if (part > 0) out.push_back({piece.iov_base, part});
      piece = {static_cast<std::byte*>(piece.iov_base) + part, piece.iov_len - part};
      bytes -= part;
      if (piece.iov_len == 0) ++at_;
    }
    return out;
  }

 private:
  std::vector<iovec> left_;
  size_t at_ = 0;
};

/// Escapes the characters that XML text may not contain.
std::string escaped(const std::string& text) {
  std::string out;
  for (const char c : text) {
    if (c == '"') out += "&quot;";
    if (c == '&') out += "&amp;";
    if (c == '<') out += "&lt;";
    if (c == '>') out += "&gt;";
    if (c != '"' && c != '&' && c != '<' && c != '>') out += c;
  }
  return out;
}
}  // namespace

Status S3Medium::put_in_parts(const std::string& name, std::span<const iovec> pieces, Nanos until) {
  S3Request begin;
  begin.kind = S3Kind::multipart;
  begin.method = "POST";
  begin.key = name;
  begin.query = {{"uploads", ""}};
  const std::string id = fresh_id();
  begin.headers = {{kS3IdHeader, id}};
  std::string upload;
  begin.check = [&upload](const HttpAnswer& answer) -> Status {
    TERRACE_ASSIGN_OR_RETURN(
        upload, parse_s3_field(answer.text, "InitiateMultipartUploadResult", "UploadId"));
    return ok_status();
  };
  TERRACE_RETURN_IF_ERROR(client_->call(begin, until).status());
  const StatusOr<std::vector<std::string>> etags = put_parts(name, upload, pieces, until);
  Status done = etags.ok() ? complete(name, upload, *etags, id, until) : etags.status();
  if (done.ok()) return done;
  S3Request abort;
  abort.kind = S3Kind::multipart;
  abort.method = "DELETE";
  abort.key = name;
  abort.query = {{"uploadId", upload}};
  // After a completed upload there is nothing to abort: 404.
  const Status aborted = client_->call(abort, this->until(0)).status();
  if (!aborted.ok() && aborted.code() != StatusCode::kNotFound) {
    uploads_log_.warning("event=s3_upload_left name={} error=\"{}\"", name, aborted);
  }
  return done;
}

StatusOr<std::vector<std::string>> S3Medium::put_parts(const std::string& name,
                                                       const std::string& upload,
                                                       std::span<const iovec> pieces, Nanos until) {
  Parts parts(pieces);
  std::vector<std::vector<iovec>> bodies((bytes_of(pieces) - 1) / options_.part_bytes + 1);
  for (std::vector<iovec>& body : bodies) body = parts.next(options_.part_bytes);
  std::vector<std::string> etags;
  while (etags.size() < bodies.size()) {
    std::vector<S3Request> requests(std::min(kRequestsAtOnce, bodies.size() - etags.size()));
    size_t part = etags.size();
    for (S3Request& request : requests) {
      request.kind = S3Kind::multipart;
      request.method = "PUT";
      request.key = name;
      request.query = {{"partNumber", std::to_string(part + 1)}, {"uploadId", upload}};
      request.body = bodies[part++];
      request.check = s3_has_etag;
    }
    for (const StatusOr<HttpAnswer>& answer : client_->call_all(requests, until)) {
      if (!answer.ok()) return answer.status();
      etags.push_back(answer->headers.at("etag"));
    }
  }
  return etags;
}

Status S3Medium::complete(const std::string& name, const std::string& upload,
                          const std::vector<std::string>& etags, const std::string& id,
                          Nanos until) {
  std::string body = "<CompleteMultipartUpload>";
  for (size_t i = 0; i < etags.size(); ++i) {
    body += "<Part><PartNumber>" + std::to_string(i + 1) + "</PartNumber><ETag>" +
            escaped(etags[i]) + "</ETag></Part>";
  }
  body += "</CompleteMultipartUpload>";
  const iovec piece{body.data(), body.size()};
  S3Request request;
  request.kind = S3Kind::multipart;
  request.method = "POST";
  request.key = name;
  request.query = {{"uploadId", upload}};
  request.body = {&piece, 1};
  request.works_silently = true;
  request.once_silent = true;
  request.check = [](const HttpAnswer& answer) {
    return parse_s3_field(answer.text, "CompleteMultipartUploadResult", "ETag").status();
  };
  Status done = client_->call(request, until).status();
  if (done.code() != StatusCode::kNotFound) return done;
  // The upload has ended. This request may have completed it: an earlier attempt whose answer got
  // lost, or a request that libcurl sent twice.
  const StatusOr<S3Head> there = head(name, until);
  return there.ok() && there->id == id ? ok_status() : done;
}
}  // namespace terrace
