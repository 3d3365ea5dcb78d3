// Goal: a purge fails, with the cure, in a bucket that may keep old versions. It succeeds with a
// trash of any size. Method: a bucket of its own on a real server for each test of versioning, and
// a mock server for the large trash.
#include <gtest/gtest.h>

#include <atomic>

#include "storage/shared/passes/shared_purge.h"
#include "storage/shared/s3/s3_client.h"
#include "tests/s3/fault_proxy.h"
#include "tests/s3/s3_place.h"
#include "tests/sim/loopback_http.h"
#include "tests/sim/shared_copies.h"

namespace terrace {
namespace {

/// Purges the namespace of copy 0.
Status purge_bucket(const std::shared_ptr<SharedMedium>& medium) {
  const Purge purge{
      .tenant = "t", .number = next_purge_number(0, unix_seconds()), .overwrite = true};
  SharedPurge pass(medium, {purge}, {{testing::copy_name(0, 1).ns, {"t", "model"}}});
  return pass.step(SystemClock(), Nanos::max());
}

class S3Versioning : public ::testing::Test {
 protected:
  void SetUp() override {
    const std::optional<S3Server> server = s3_server();
    if (!server) GTEST_SKIP() << "no S3 server here (tools/setup --s3)";
    server_ = *server;
    server_.bucket = s3_fresh_prefix();
    std::ranges::replace(server_.bucket, '/', '-');
    put_bucket({}, "");
  }
  void put_bucket(S3Fields query, std::string body) {
    const auto client = S3Client::make({.config = s3_options(server_, "tier").config}, &clock_);
    const iovec piece{body.data(), body.size()};
    S3Request request;
    request.method = "PUT";
    request.bucket = true;
    request.query = std::move(query);
    request.body = {&piece, 1};
    request.works_silently = true;
    ASSERT_EQ((*client)->call(request, clock_.now() + seconds(60)).status().to_string(), "OK");
  }
  void set_versioning(const std::string& state) {
    put_bucket({{"versioning", ""}},
               "<VersioningConfiguration><Status>" + state + "</Status></VersioningConfiguration>");
  }
  std::shared_ptr<SharedMedium> open(const std::string& proxy = "") {
    return *open_s3_medium(s3_options(server_, "tier", proxy), &clock_);
  }
  void expect_refusal(const std::shared_ptr<SharedMedium>& medium) const {
    const Status purged = purge_bucket(medium);
    EXPECT_EQ(purged.code(), StatusCode::kFailedPrecondition);
    EXPECT_TRUE(
        purged.message().ends_with("delete all versions below " + server_.bucket + "/tier/"))
        << purged.to_string();
  }
  SystemClock clock_;
  S3Server server_;
};

TEST_F(S3Versioning, a_purge_notices_versioning_that_was_enabled_after_the_start) {
  const auto medium = open();
  ASSERT_TRUE(medium->check().ok());
  testing::publish_copy(medium.get(), 0, {100});
  EXPECT_EQ(purge_bucket(medium).to_string(), "OK");
  const SharedName copy = testing::publish_copy(medium.get(), 3, {100});
  set_versioning("Enabled");
  expect_refusal(medium);
  EXPECT_EQ(medium->facts(shared_path(copy)).status().code(), StatusCode::kNotFound);
  // Whether conditional puts work in such a bucket depends on the server.
  const Status started = open()->check();
  EXPECT_TRUE(started.ok() || started.message() == medium->check_unversioned().message())
      << started.to_string();
}

TEST_F(S3Versioning, a_purge_that_finds_no_copy_fails_too) {
  const FaultProxy refuses_the_question(server_.host, [](const std::string& line) {
    return line.find("?versioning") == std::string::npos ? Fault::none : Fault::wrong_region;
  });
  EXPECT_EQ(purge_bucket(open(refuses_the_question.url())).to_string(), "OK");
  for (const char* state : {"Enabled", "Suspended"}) {
    SCOPED_TRACE(state);
    set_versioning(state);
    expect_refusal(open());
    expect_refusal(open(refuses_the_question.url()));
  }
}

constexpr int kTrashPages = 70;
constexpr int kTrashPageNames = 1000;

/// The last name of each page is in the purged namespace.
std::string trash_page(int page) {
  const std::string selected = testing::copy_name(0, 1).ns.hex();
  const std::string other = testing::copy_name(1, 1).ns.hex();
  std::string xml;
  for (int n = 1; n <= kTrashPageNames; ++n) {
    xml += log_text("<Contents><Key>tier/trash/{}.{}.{}</Key><Size>1</Size></Contents>",
                    n == kTrashPageNames ? selected : other, page, n);
  }
  return xml +
         log_text("<IsTruncated>{}</IsTruncated><NextContinuationToken>{}</NextContinuationToken>",
                  page + 1 < kTrashPages, page + 1);
}

TEST(S3Purge, a_large_trash_loses_only_the_selected_objects) {
  std::atomic<int> deleted = 0;
  const LoopbackHttp mock([&deleted](const std::string& request) {
    constexpr std::string_view kToken = "continuation-token=";
    if (request.starts_with("DELETE /bucket/tier/trash/")) ++deleted;
    std::string entries;
    if (request.find("prefix=tier%2Ftrash") != std::string::npos) {
      const size_t token = request.find(kToken);
      entries = trash_page(
          token == std::string::npos ? 0 : std::stoi(request.substr(token + kToken.size())));
    }
    const std::string listing = "<ListBucketResult>" + entries + "</ListBucketResult>";
    std::string answer = http_answer(200, request.starts_with("GET") ? listing : "");
    answer.insert(answer.find("Connection:"),
                  "Date: Fri, 24 May 2013 00:00:00 GMT\r\nETag: \"1\"\r\n"
                  "Last-Modified: Fri, 24 May 2013 00:00:00 GMT\r\n");
    return answer;
  });
  S3Server server;
  server.host = mock.url();
  server.bucket = "bucket";
  server.credentials.access_key = "key";
  server.credentials.secret_key = "secret";
  const SystemClock clock;
  EXPECT_EQ(purge_bucket(*open_s3_medium(s3_options(server, "tier"), &clock)).to_string(), "OK");
  EXPECT_EQ(deleted, kTrashPages);
}
}  // namespace
}  // namespace terrace
