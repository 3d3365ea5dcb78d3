// The client's estimate of one node's speed, for the fleet benchmark. Its real loads are tiny and
// take no simulated time, so it passes the bytes and times of the simulated loads to this copy.
#include "client/plan/rates.h"

using terrace::Nanos;
using terrace::NodeMeasurements;

#pragma GCC visibility push(default)
extern "C" {

/// It lives as long as the process.
NodeMeasurements* estimator_new() {
  return new NodeMeasurements;
}

void estimator_add(NodeMeasurements* node, size_t tier, uint64_t bytes, int64_t elapsed_ns,
                   int64_t now_ns) {
  terrace::TierBytes delivered{};
  delivered.at(tier) = bytes;
  node->add(delivered, Nanos(elapsed_ns), Nanos(now_ns));
}

void estimator_rate(const NodeMeasurements* node, size_t tier, int64_t now_ns, double* bytes_per_s,
                    double* delay_s) {
  const terrace::LoadRate rate = node->rate(static_cast<terrace::Tier>(tier), Nanos(now_ns)).rate;
  *bytes_per_s = rate.bytes_per_s;
  *delay_s = rate.delay_s;
}
}
#pragma GCC visibility pop
