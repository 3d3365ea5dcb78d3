#include "server/node/control/status_activity.h"

namespace terrace {
namespace {

void add_use(const CacheCounters& counters, proto::NodeActivity::Use* use) {
  use->set_found_keys(use->found_keys() + counters.found_objects.get());
  use->set_missed_keys(use->missed_keys() + counters.missed_objects.get());
  for (const Counter& bytes : counters.served_bytes) {
    use->set_served_bytes(use->served_bytes() + bytes.get());
  }
  use->set_loads(use->loads() + counters.loads.get());
  use->set_load_us(use->load_us() + counters.load_us.get());
}
}  // namespace

void fill_activity(const NodeContext& context, const std::optional<std::string>& only_tenant,
                   proto::NodeActivity* out) {
  auto& tenants = *out->mutable_tenants();
  const auto shown = [&](const std::string& label) {
    return !only_tenant || label == label_of(*only_tenant);
  };
  for (const auto& row : context.counters->accounts.rows()) {
    add_use(row->counters, out->mutable_all());
    if (shown(row->tenant)) add_use(row->counters, &tenants[row->tenant]);
  }
  for (const auto& ns : context.namespaces->all()) {
    if (only_tenant && ns->tenant != *only_tenant) continue;
    proto::NodeActivity::Use& use = tenants[label_of(ns->tenant)];
    use.set_stored_bytes(use.stored_bytes() + context.store->usage(ns->id).bytes);
  }
  out->set_put_bytes(context.counters->put_bytes.get());
  for (size_t kind = 0; kind < kOpKinds; ++kind) {
    auto& histogram = (*out->mutable_latencies())[name_of(static_cast<OpKind>(kind))];
    for (const Counter& bucket : context.counters->ops[kind].latency.buckets) {
      histogram.add_buckets(bucket.get());
    }
  }
}
}  // namespace terrace
