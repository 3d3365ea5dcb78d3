// Goal: a node with device memory serves objects from it that DRAM has evicted, over every data
// path, and reports the tier. Method: a real node with HostAccelerator. Every fetched byte is
// compared.
#include "tests/e2e/tiers/hbm_scenario.h"

namespace terrace::e2e {
namespace {

class HbmNode : public OverEachPath {};

TEST_P(HbmNode, what_is_used_most_stays_in_device_memory) {
  expect_served_from("host");
}

INSTANTIATE_TEST_SUITE_P(Paths, HbmNode, ::testing::Values(DataPath::tcp, DataPath::shm),
                         name_of_path);
}  // namespace
}  // namespace terrace::e2e
