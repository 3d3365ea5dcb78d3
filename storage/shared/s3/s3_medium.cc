#include "storage/shared/s3/s3_medium.h"

#include <algorithm>
#include <array>
#include <charconv>
#include <cstring>
#include <utility>

#include "base/chunk_key.h"
#include "base/limits.h"
#include "base/system/prng.h"
#include "storage/shared/medium/shared_calls.h"
#include "storage/shared/s3/s3_client.h"
#include "storage/shared/s3/s3_object.h"
#include "storage/shared/s3/s3_xml.h"

namespace terrace {
namespace {

constexpr const char* kTemporaryPrefix = "tmp";
constexpr size_t kPageMax = 1000;     // the maximum of S3
constexpr size_t kEmptyPagesMax = 8;  // some servers send empty pages before the last one
constexpr size_t kRaces = 5;

Status no_conditions(const std::string& what) {
  return error(StatusCode::kFailedPrecondition,
               "shared_s3: this server " + what +
                   ": without conditional puts a bucket cannot be a shared tier");
}

Status versioned_bucket(const S3Place& place) {
  return error(
      StatusCode::kFailedPrecondition,
      "shared_s3: bucket " + place.bucket +
          " has versioning, enabled or suspended, so erased objects can remain as old "
          "versions: restart the nodes with a bucket that never had versioning, and delete "
          "all versions below " +
          place.bucket + "/" + place.prefix);
}

/// Whether the answer to a DELETE comes from a bucket with versioning.
bool shows_versioning(const HttpAnswer& answer) {
  const auto marker = answer.headers.find("x-amz-delete-marker");
  if (marker != answer.headers.end() && marker->second == "true") return true;
  const auto version = answer.headers.find("x-amz-version-id");
  return version != answer.headers.end() && !version->second.empty() && version->second != "null";
}

/// Whether SharedMedium allows this name. Other objects in the bucket are not the shared tier's.
bool is_name(std::string_view text) {
  return !text.empty() && std::all_of(text.begin(), text.end(), [](char c) {
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '.' ||
           c == '-' || c == '_';
  });
}

/// `piece` outlives the request.
S3Request creation_of(const std::string& name, const std::string& id, const iovec& piece) {
  S3Request request;
  request.kind = S3Kind::put;
  request.method = "PUT";
  request.key = name;
  request.headers = {{"if-none-match", "*"}, {kS3IdHeader, id}};
  request.body = {&piece, 1};
  request.check = s3_has_etag;
  return request;
}

S3Request removal_of(const std::string& name) {
  S3Request request;
  request.kind = S3Kind::remove;
  request.method = "DELETE";
  request.key = name;
  return request;
}

/// `now_s`: by the server's clock.
std::vector<SharedMedium::Listed> names_below(const std::string& prefix, const S3Listing& listing,
                                              int64_t now_s) {
  std::vector<SharedMedium::Listed> listed;
  const auto add = [&](std::string_view key, std::optional<SharedMedium::Facts> facts) {
    if (!key.starts_with(prefix)) return;
    const std::string_view name = key.substr(prefix.size());
    if (is_name(name)) listed.push_back({std::string(name), facts});
  };
  for (const S3Listing::Object& each : listing.objects) {
    const Nanos age = milliseconds(std::max<int64_t>(0, now_s * 1000 - each.modified_ms));
    add(each.key, SharedMedium::Facts{each.bytes, age});
  }
  for (const std::string& each : listing.prefixes) {
    if (each.ends_with('/')) add(std::string_view(each).substr(0, each.size() - 1), std::nullopt);
  }
  return listed;
}

std::string random_name() {
  std::array<std::byte, 32> random{};
  secure_random(random);
  return ChunkKey{random}.hex().substr(0, 16);
}
}  // namespace

StatusOr<std::shared_ptr<SharedMedium>> open_s3_medium(const S3Options& options,
                                                       const Clock* clock) {
  TERRACE_ASSIGN_OR_RETURN(std::shared_ptr<S3Medium> medium, S3Medium::make(options, clock));
  return std::shared_ptr<SharedMedium>(std::move(medium));
}

S3Medium::S3Medium(const S3Options& options, std::unique_ptr<S3Client> client)
    : options_(options), client_(std::move(client)), self_(random_name()) {}

S3Medium::~S3Medium() = default;

StatusOr<std::shared_ptr<S3Medium>> S3Medium::make(const S3Options& options, const Clock* clock) {
  S3Client::Options of_client;
  of_client.config = options.config;
  of_client.patience = options.timeout / 2;
  TERRACE_ASSIGN_OR_RETURN(std::unique_ptr<S3Client> client, S3Client::make(of_client, clock));
  return std::shared_ptr<S3Medium>(new S3Medium(options, std::move(client)));
}

const S3Metrics* S3Medium::requests() const {
  return &client_->metrics();
}

/// The deadline of a request. It ends before SharedCalls gives up on the call that sent it.
Nanos S3Medium::until(uint64_t bytes) const {
  const uint64_t extra_ms = bytes * 1000 / SharedCalls::kBytesPerSecondMin;
  return client_->now() + options_.timeout * 3 / 4 + milliseconds(static_cast<int64_t>(extra_ms));
}

std::string S3Medium::fresh_id() {
  return self_ + "." + std::to_string(next_.fetch_add(1));
}

Status S3Medium::put(const std::string& name, std::span<const iovec> pieces, Nanos until) {
  S3Request request;
  request.kind = S3Kind::put;
  request.method = "PUT";
  request.key = name;
  request.headers = {{kS3IdHeader, fresh_id()}};
  request.body = pieces;
  request.once_silent = true;
  request.check = s3_has_etag;
  return client_->call(request, until).status();
}

Status S3Medium::publish(const std::string& name, std::span<const iovec> pieces) {
  const uint64_t bytes = bytes_of(pieces);
  if (bytes <= options_.single_put_max) return put(name, pieces, until(bytes));
  return put_in_parts(name, pieces, until(bytes));
}

Status S3Medium::create_once(const std::string& name, std::string_view bytes, Nanos until) {
  std::string copy(bytes);
  const iovec piece{copy.data(), copy.size()};
  const std::string id = fresh_id();
  Status made = client_->call(creation_of(name, id, piece), until).status();
  if (made.code() != StatusCode::kAborted) return made;
  // This request may have created the object itself: an earlier attempt whose answer got lost, or a
  // request that libcurl sent twice because the server had closed the connection.
  const StatusOr<S3Head> there = head(name, until);
  if (there.ok() && there->id == id) return ok_status();
  return error(StatusCode::kAlreadyExists, "s3 " + name + ": exists");
}

Status S3Medium::create(const std::string& name, std::string_view bytes) {
  if (!creates_once_) TERRACE_RETURN_IF_ERROR(check());
  return create_once(name, bytes, until(0));
}

StatusOr<S3Head> S3Medium::head(const std::string& name, Nanos until) {
  S3Request request;
  request.kind = S3Kind::head;
  request.method = "HEAD";
  request.key = name;
  S3Head out;
  request.check = [&out](const HttpAnswer& answer) { return parse_s3_head(answer, &out); };
  TERRACE_RETURN_IF_ERROR(client_->call(request, until).status());
  return out;
}

StatusOr<std::unique_ptr<SharedBytes>> S3Medium::open(const std::string& name) {
  return open_s3_object(client_, name, [this](uint64_t bytes) { return until(bytes); });
}

StatusOr<SharedMedium::Facts> S3Medium::facts(const std::string& name) {
  TERRACE_ASSIGN_OR_RETURN(const S3Head found, head(name, until(0)));
  return Facts{found.bytes, found.age};
}

Status S3Medium::copy(const std::string& from, const S3Head& head, const std::string& to, bool anew,
                      Nanos until) {
  S3Request request;
  request.kind = S3Kind::copy;
  request.method = "PUT";
  request.key = to;
  request.headers = {{"x-amz-copy-source", client_->source_of(from)},
                     {"x-amz-copy-source-if-match", head.etag}};
  request.works_silently = true;
  if (anew) {
    request.headers.emplace_back("x-amz-metadata-directive", "REPLACE");
    if (!head.id.empty()) request.headers.emplace_back(kS3IdHeader, head.id);
  }
  // The server may send 200 first and an error in the body.
  request.check = [](const HttpAnswer& answer) {
    return parse_s3_field(answer.text, "CopyObjectResult", "ETag").status();
  };
  return client_->call(request, until).status();
}

Status S3Medium::touch(const std::string& name) {
  Status copied;
  for (int tries = 0; tries < 2; ++tries) {  // another node may have touched it in between
    const Nanos end = until(0);
    TERRACE_ASSIGN_OR_RETURN(const S3Head found, head(name, end));
    copied = copy(name, found, name, true, std::max(end, until(found.bytes)));
    if (copied.code() != StatusCode::kAborted) return copied;
  }
  return error(StatusCode::kUnavailable,
               "s3 touch " + name + ": other nodes change it all the time");
}

Status S3Medium::move(const std::string& from, const std::string& to) {
  const Nanos end = until(0);
  TERRACE_ASSIGN_OR_RETURN(const S3Head found, head(from, end));
  const Nanos late = std::max(end, until(found.bytes));
  const Status copied = copy(from, found, to, false, late);
  if (copied.code() == StatusCode::kAborted) {
    return error(StatusCode::kUnavailable, "s3 move " + from + ": it changed meanwhile");
  }
  TERRACE_RETURN_IF_ERROR(copied);
  return erase(from, late);
}

Status S3Medium::erase(const std::string& name, Nanos until) {
  return removal_result(client_->call(removal_of(name), until));
}

Status S3Medium::removal_result(const StatusOr<HttpAnswer>& answer) {
  if (answer.ok() && shows_versioning(*answer)) note_versioning();
  return answer.status();
}

void S3Medium::note_versioning() {
  const bool known = versioned_.exchange(true);
  if (known) return;
  log_error("event=shared_s3_versioned error=\"{}\"", versioned_bucket(client_->place()));
}

bool S3Medium::reports_versioning() {
  S3Request request;
  request.bucket = true;
  request.query = {{"versioning", ""}};
  const StatusOr<HttpAnswer> answer = client_->call(request, until(0));
  if (!answer.ok()) return false;
  const StatusOr<std::string> state =
      parse_s3_field(answer->text, "VersioningConfiguration", "Status");
  return state.ok() && (*state == "Enabled" || *state == "Suspended");
}

/// The answer to a DELETE shows versioning without a further permission.
Status S3Medium::check_unversioned() {
  if (!versioned_ && reports_versioning()) note_versioning();
  if (!versioned_) {
    // A full bucket would refuse a PUT, so the name does not exist.
    const std::string name = std::string(kTemporaryPrefix) + "/versioning." + fresh_id();
    Status erased = erase(name, until(0));
    if (!erased.ok() && erased.code() != StatusCode::kNotFound) return erased;
  }
  return versioned_ ? versioned_bucket(client_->place()) : ok_status();
}

Status S3Medium::remove(const std::string& name) {
  const Nanos end = until(0);  // a DELETE of a missing object succeeds, so look first
  TERRACE_RETURN_IF_ERROR(head(name, end).status());
  return erase(name, end);
}

S3Request S3Medium::page_request(const std::string& folder, const std::string& token, size_t max,
                                 Page* page) const {
  const std::string prefix = client_->place().prefix + folder + "/";
  S3Request request;
  request.kind = S3Kind::list;
  request.bucket = true;
  request.text_max = kS3XmlBytesMax;
  request.query = {{"list-type", "2"},
                   {"prefix", prefix},
                   {"delimiter", "/"},
                   {"encoding-type", "url"},
                   {"max-keys", std::to_string(std::min(max, kPageMax))}};
  if (!token.empty()) request.query.emplace_back("continuation-token", token);
  request.check = [prefix, page](const HttpAnswer& answer) -> Status {
    TERRACE_ASSIGN_OR_RETURN(const S3Listing listing, parse_s3_listing(answer.text));
    const int64_t now_s = s3_time_of(answer, "date");
    if (now_s < 0) return error(StatusCode::kUnavailable, "s3: a listing without Date");
    *page = {names_below(prefix, listing, now_s), listing.truncated ? listing.next : ""};
    return ok_status();
  };
  return request;
}

StatusOr<S3Medium::Page> S3Medium::list_page(const std::string& folder, const std::string& token,
                                             size_t max) {
  Page page;
  const S3Request request = page_request(folder, token, max, &page);
  TERRACE_RETURN_IF_ERROR(client_->call(request, until(0)).status());
  return page;
}

void S3Medium::run(std::span<SharedRequest> requests) {
  while (!requests.empty()) {
    const size_t count = std::min(requests.size(), kRequestsAtOnce);
    run_at_once(requests.first(count));
    requests = requests.subspan(count);
  }
}

void S3Medium::run_at_once(std::span<SharedRequest> requests) {
  using Kind = SharedRequest::Kind;
  std::vector<Page> pages(requests.size());
  std::vector<S3Request> sent;
  uint64_t bytes = 0;
  for (size_t i = 0; i < requests.size(); ++i) {
    const SharedRequest& request = requests[i];
    bytes += bytes_of(request.into);
    if (request.kind == Kind::read) {
      sent.push_back(s3_range_request(request.name, request.offset, request.into));
    } else if (request.kind == Kind::list) {
      sent.push_back(page_request(request.name, "", kPageMax, &pages[i]));
    } else {
      sent.push_back(removal_of(request.name));
    }
  }
  const std::vector<StatusOr<HttpAnswer>> answers = client_->call_all(sent, until(bytes));
  for (size_t i = 0; i < requests.size(); ++i) {
    SharedRequest& request = requests[i];
    if (request.kind == Kind::read) {
      request.result = s3_range_result(sent[i], answers[i]);
    } else if (request.kind != Kind::list) {
      request.result = removal_result(answers[i]);
    } else {
      request.result = answers[i].status();
      if (request.result.ok()) request.result = finish_listing(&request, std::move(pages[i]));
    }
  }
}

/// Few folders have a second page, so such a listing begins again alone.
Status S3Medium::finish_listing(SharedRequest* request, Page first) {
  if (!first.next_token.empty()) {
    TERRACE_ASSIGN_OR_RETURN(request->names, list(request->name, SharedRequest::kNamesMax));
    return ok_status();
  }
  request->names.clear();
  for (Listed& each : first.listed) request->names.push_back(std::move(each.name));
  return ok_status();
}

class S3Medium::Pages final : public SharedPages {
 public:
  Pages(S3Medium* medium, std::string folder) : medium_(medium), folder_(std::move(folder)) {}
  StatusOr<std::vector<std::string>> next() override {
    std::vector<std::string> names;
    if (over_) return names;
    TERRACE_ASSIGN_OR_RETURN(Page page, medium_->list_page(folder_, token_, kPageMax));
    over_ = page.next_token.empty();
    if (!over_ && page.next_token == token_) {
      return error(StatusCode::kUnavailable, "s3 list " + folder_ + ": the server repeats a page");
    }
    token_ = std::move(page.next_token);
    names.reserve(page.listed.size());
    for (Listed& each : page.listed) names.push_back(std::move(each.name));
    return names;
  }
  bool over() const override { return over_; }

 private:
  S3Medium* const medium_;
  const std::string folder_;
  std::string token_;
  bool over_ = false;
};

StatusOr<std::unique_ptr<SharedPages>> S3Medium::list_pages(const std::string& folder) {
  return std::unique_ptr<SharedPages>(std::make_unique<Pages>(this, folder));
}

StatusOr<std::vector<SharedMedium::Listed>> S3Medium::list_facts(const std::string& folder,
                                                                 size_t max) {
  const std::string prefix = client_->place().prefix + folder + "/";
  std::vector<Listed> out;
  std::string token;
  const size_t pages_max = max / kPageMax + kEmptyPagesMax;
  for (size_t pages = 0; pages < pages_max && out.size() < max; ++pages) {
    TERRACE_ASSIGN_OR_RETURN(Page page, list_page(folder, token, max - out.size()));
    for (Listed& each : page.listed) {
      if (out.size() < max) out.push_back(std::move(each));
    }
    if (page.next_token.empty() || out.size() >= max) return out;
    token = std::move(page.next_token);
  }
  // An incomplete listing would make an erase miss copies.
  return error(StatusCode::kResourceExhausted,
               "s3 list " + prefix + ": no end after " + std::to_string(pages_max) + " pages");
}

StatusOr<std::vector<std::string>> S3Medium::list(const std::string& folder, size_t max) {
  TERRACE_ASSIGN_OR_RETURN(std::vector<Listed> listed, list_facts(folder, max));
  std::vector<std::string> names;
  names.reserve(listed.size());
  for (Listed& each : listed) names.push_back(std::move(each.name));
  return names;
}

/// Creates each of some names with two requests at once. A server that checks the condition before
/// it writes, but not atomically, lets both succeed. SeaweedFS delays a loser for a second, and
/// several losers one after the other. So all races run at the same time.
Status S3Medium::check_races() {
  std::byte content{'r'};
  const iovec piece{&content, 1};
  std::vector<std::string> names(kRaces);
  std::vector<S3Request> racers;
  for (std::string& name : names) {
    name = std::string(kTemporaryPrefix) + "/race." + fresh_id();
    racers.push_back(creation_of(name, fresh_id(), piece));
    racers.push_back(creation_of(name, fresh_id(), piece));
  }
  const Nanos end = until(0);
  const std::vector<StatusOr<HttpAnswer>> answers = client_->call_all(racers, end);
  for (const StatusOr<HttpAnswer>& made : answers) {
    if (!made.ok() && made.status().code() != StatusCode::kAborted) return made.status();
  }
  Status result;
  for (size_t race = 0; race < kRaces; ++race) {
    int won = (answers[2 * race].ok() ? 1 : 0) + (answers[2 * race + 1].ok() ? 1 : 0);
    // The winner's answer may have got lost, so that its retry was refused.
    if (won == 0 && head(names[race], end).ok()) won = 1;
    if (won != 1) {
      result.update(no_conditions("created one name " + std::to_string(won) + " times at once"));
    }
    result.update(erase(names[race], end));
  }
  return result;
}

Status S3Medium::check() {
  const std::string name = std::string(kTemporaryPrefix) + "/check." + fresh_id();
  const Nanos end = until(0);
  TERRACE_RETURN_IF_ERROR(create_once(name, "1", end));
  Status again = create_once(name, "2", end);
  TERRACE_RETURN_IF_ERROR(erase(name, end));
  // Ceph ignores the condition only in a bucket with versioning, so that is the cause to name.
  if (again.ok() && versioned_) return versioned_bucket(client_->place());
  if (again.ok()) return no_conditions("ignores If-None-Match");
  if (again.code() != StatusCode::kAlreadyExists) return again;
  TERRACE_RETURN_IF_ERROR(check_races());
  creates_once_ = true;
  return ok_status();
}

Status S3Medium::probe() {
  const std::string name = std::string(kTemporaryPrefix) + "/probe." + fresh_id();
  std::byte content{'p'};
  const iovec piece{&content, 1};
  const Nanos end = until(0);
  TERRACE_RETURN_IF_ERROR(put(name, {&piece, 1}, end));
  std::byte back{};
  {
    TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<SharedBytes> object, open(name));
    TERRACE_RETURN_IF_ERROR(object->read(0, {&back, 1}));
  }
  TERRACE_RETURN_IF_ERROR(erase(name, end));
  return back == content ? ok_status()
                         : error(StatusCode::kUnavailable,
                                 "s3: the bucket returned other bytes than were written");
}
}  // namespace terrace
