#include "server/node/metrics/accounting_metrics.h"

namespace terrace {
namespace {

using AccountLabels = MetricSink::Labels;

AccountLabels with(AccountLabels labels, const char* name, const char* value) {
  labels.emplace_back(name, value);
  return labels;
}

void add_requested(const CacheCounters& c, const AccountLabels& who, MetricSink* out) {
  const char* const objects = "Objects that clients asked for, by whether they were found.";
  const char* const tokens = "Tokens that clients asked for, by whether they were found.";
  const AccountLabels found = with(who, "result", "found");
  const AccountLabels missed = with(who, "result", "missed");
  out->counter("terrace_server_requested_objects_total", objects, c.found_objects, found);
  out->counter("terrace_server_requested_objects_total", objects, c.missed_objects, missed);
  out->counter("terrace_server_requested_tokens_total", tokens, c.found_tokens, found);
  out->counter("terrace_server_requested_tokens_total", tokens, c.missed_tokens, missed);
}

void add_qualities(const CacheCounters& c, const AccountLabels& who, MetricSink* out) {
  const char* const name = "terrace_server_hit_blocks_total";
  const char* const help =
      "Blocks of prompts that engines could load, by the parts that they read.";
  out->counter(name, help, c.plain_blocks, with(who, "quality", "plain"));
  out->counter(name, help, c.exact_blocks, with(who, "quality", "exact"));
  out->counter(name, help, c.hot_blocks, with(who, "quality", "hot"));
  out->counter("terrace_server_saved_bytes_total",
               "Bytes that compression saved in the blocks that engines could load.", c.saved_bytes,
               who);
}

void add_served(const CacheCounters& c, const AccountLabels& who, const StoreMetrics& store,
                MetricSink* out) {
  for (size_t t = 0; t < kTierCount; ++t) {
    if (store.capacity_bytes[t].get() == 0 && c.served_bytes[t].get() == 0) continue;
    const AccountLabels from = with(who, "tier", name_of(static_cast<Tier>(t)));
    out->counter("terrace_server_served_objects_total",
                 "Objects that clients received, by fetch or view.", c.served_objects[t], from);
    out->counter("terrace_server_served_bytes_total",
                 "Bytes that clients received, by fetch or view.", c.served_bytes[t], from);
  }
  out->counter("terrace_server_served_tokens_total", "Tokens that clients received.",
               c.served_tokens, who);
}

void add_saved(const CacheCounters& c, const AccountLabels& who, MetricSink* out) {
  const auto seconds_of = [](const Counter& us) { return 1e-6 * static_cast<double>(us.get()); };
  const char* const saved =
      "Time to compute the served objects again: stated by the engine, or estimated from the size.";
  out->add_counter("terrace_server_saved_computation_seconds_total", saved, seconds_of(c.stated_us),
                   with(who, "source", "stated"));
  out->add_counter("terrace_server_saved_computation_seconds_total", saved,
                   seconds_of(c.estimated_us), with(who, "source", "estimated"));
  out->counter("terrace_server_loads_total", "Fetches and views that served an object.", c.loads,
               who);
  out->add_counter("terrace_server_load_wait_seconds_total",
                   "Time that engines waited for fetches and views, without prefetches.",
                   seconds_of(c.load_us), who);
}
}  // namespace

void add_accounts(const AccountTable& accounts, const StoreMetrics& store, MetricSink* out) {
  for (const auto& row : accounts.rows()) {
    const AccountLabels who = {{"tenant", row->tenant}, {"client", row->client}};
    add_requested(row->counters, who, out);
    add_qualities(row->counters, who, out);
    add_served(row->counters, who, store, out);
    add_saved(row->counters, who, out);
  }
}
}  // namespace terrace
