// Runs the tests of the contract over RDMA on two simulated cards.
#include "tests/contract/rdma_factory.h"
#include "tests/rdma/simulated_cards.h"

namespace terrace {
namespace {

TransportFactory on_simulated_cards() {
  const auto connect = [](TestPeer* a, TestPeer* b, uint32_t queue_max) {
    simulated_cards::install(2);
    rdma_factory("", {}).connect(a, b, queue_max);
  };
  return {.name = "rdma", .connect = connect};
}

INSTANTIATE_TEST_SUITE_P(Simulated, TransportContract, ::testing::Values(on_simulated_cards()),
                         [](const auto& param_info) { return param_info.param.name; });
}  // namespace
}  // namespace terrace
