// Goal: rdma fulfils the contract in transport/transport.h, on one path and on several. Method: the
// tests in tests/contract/transport_*_contract.cc. Both transports are in this process and use the
// same devices, and the test passes their endpoints to each other. Skipped without an RDMA device;
// .ci/run runs it in a virtual machine that has one.
#include "tests/contract/rdma_factory.h"

namespace terrace {
namespace {

INSTANTIATE_TEST_SUITE_P(All, TransportContract,
                         ::testing::Values(rdma_factory("one_path",
                                                        {.devices = {}, .paths_max = 1}),
                                           rdma_factory("all_paths", {})),
                         [](const auto& param_info) { return param_info.param.name; });
}  // namespace
}  // namespace terrace
