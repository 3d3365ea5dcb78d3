// Goal: a missing or unfit libibverbs is an error that names the cure. Needs no RDMA device.
#include "transport/rdma/verbs.h"

#include <gtest/gtest.h>

namespace terrace {
namespace {

TEST(VerbsTest, the_systems_library_has_every_function) {
  ASSERT_TRUE(system_verbs().ok()) << system_verbs().status().to_string();
  EXPECT_STREQ(verbs().wc_status_str(IBV_WC_SUCCESS), "success");
}

TEST(VerbsTest, a_missing_library_is_named_with_its_package) {
  const Status status = Verbs::load("libibverbs.so.0").status();
  EXPECT_EQ(status.code(), StatusCode::kUnavailable);
  EXPECT_NE(status.message().find("libibverbs.so.0"), std::string::npos) << status.message();
  EXPECT_NE(status.message().find("ibverbs-providers"), std::string::npos) << status.message();
}

TEST(VerbsTest, a_library_that_lacks_a_function_is_refused) {
  const Status status = Verbs::load("libm.so.6").status();
  EXPECT_EQ(status.code(), StatusCode::kUnavailable);
  EXPECT_NE(status.message().find("libm.so.6 has no ibv_"), std::string::npos) << status.message();
}
}  // namespace
}  // namespace terrace
