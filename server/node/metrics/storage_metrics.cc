#include "server/node/metrics/storage_metrics.h"

#include <tuple>

#include "server/node/metrics/nvme_metrics.h"
#include "server/node/metrics/removal_metrics.h"

namespace terrace {
namespace {

using Labels = MetricSink::Labels;

Labels tier_label(size_t tier) {
  return {{"tier", name_of(static_cast<Tier>(tier))}};
}

void add_tiers(const StoreMetrics& m, MetricSink* out) {
  for (Tier tier : {Tier::hbm, Tier::dram, Tier::nvme, Tier::shared}) {
    const auto t = static_cast<size_t>(tier);
    const Labels label = tier_label(t);
    out->counter("terrace_storage_reads_total", "Reads from the tier.", m.reads[t], label);
    out->counter("terrace_storage_read_bytes_total", "Bytes read from the tier.", m.read_bytes[t],
                 label);
    out->counter("terrace_storage_writes_total", "Writes to the tier.", m.writes[t], label);
    out->counter("terrace_storage_write_bytes_total", "Bytes written to the tier.",
                 m.write_bytes[t], label);
    out->counter("terrace_storage_evictions_total", "Objects evicted.", m.evictions[t], label);
    out->counter("terrace_storage_evicted_bytes_total", "Bytes evicted.", m.evicted_bytes[t],
                 label);
    out->gauge("terrace_storage_used_bytes", "Bytes in use.", m.used_bytes[t], label);
    out->gauge("terrace_storage_capacity_bytes", "Size of the tier.", m.capacity_bytes[t], label);
    out->gauge("terrace_storage_objects", "Objects in the tier.", m.objects[t], label);
    out->add_gauge("terrace_storage_price",
                   "Value of the object that leaves next, in seconds of recomputation saved per "
                   "byte and second (policy lru: no unit); 0 while there is room.",
                   1e-18 * static_cast<double>(m.price_e18[t].get()), label);
    out->histogram("terrace_storage_read_latency_seconds", "Duration of a read.", m.read_latency[t],
                   label);
    out->histogram("terrace_storage_write_latency_seconds", "Duration of a write.",
                   m.write_latency[t], label);
  }
}

void add_slabs(const StoreMetrics& m, MetricSink* out) {
  out->gauge("terrace_storage_slabs", "Slabs of the DRAM tier: owned by a tenant, or unowned.",
             m.slabs_unowned, {{"state", "unowned"}});
  out->gauge("terrace_storage_slabs", "Slabs of the DRAM tier: owned by a tenant, or unowned.",
             m.slabs_owned, {{"state", "owned"}});
  out->gauge("terrace_storage_slab_domains", "Tenants with slabs.", m.slab_domains);
  out->counter("terrace_storage_slabs_replaced_total",
               "Slabs moved to another tenant, or renewed after a revocation.", m.slabs_replaced);
  out->counter("terrace_storage_slab_moves_given_up_total",
               "Slabs not moved to another tenant, because their objects stayed in use for 10 s.",
               m.slab_moves_given_up);
  out->counter("terrace_storage_slab_replace_failures_total",
               "Slabs not replaced because the host had no memory.", m.slab_replace_failures);
  out->counter("terrace_storage_slab_huge_page_refusals_total",
               "Slabs with small pages in place of transparent huge ones.",
               m.slab_huge_page_refusals);
}

/// Results of warm recovery, and of the later checks of recovered objects.
void add_warm(const StoreMetrics& m, MetricSink* out) {
  out->gauge("terrace_storage_warm_slabs", "Slabs that warm recovery restored.", m.warm_slabs);
  out->gauge("terrace_storage_warm_objects", "Objects that warm recovery restored.",
             m.warm_objects);
  out->gauge("terrace_storage_warm_bytes", "Bytes that warm recovery restored.", m.warm_bytes);
  for (size_t why = 0; why < kRecoveryRefusals; ++why) {
    const Labels reason = {{"reason", name_of(static_cast<RecoveryRefusal>(why))}};
    out->gauge("terrace_storage_warm_slabs_refused", "Slabs that warm recovery refused, by reason.",
               m.warm_slabs_refused[why], reason);
    out->gauge("terrace_storage_warm_objects_refused",
               "Objects that warm recovery refused, by reason.", m.warm_objects_refused[why],
               reason);
  }
  const char* const checked = "Checks of objects that warm recovery restored, by result.";
  out->counter("terrace_storage_warm_checks_total", checked, m.warm_verified_objects,
               {{"result", "good"}});
  out->counter("terrace_storage_warm_checks_total", checked, m.warm_failed_objects,
               {{"result", "bad"}});
  out->counter("terrace_storage_warm_checked_bytes_total",
               "Bytes of recovered objects that passed their check.", m.warm_verified_bytes);
  out->gauge("terrace_storage_slab_keep_failures",
             "Slabs that nothing holds for warm recovery. A restart will lose them.",
             m.slab_keep_failures);
  out->add_gauge("terrace_storage_warm_seconds", "Duration of warm recovery.",
                 static_cast<double>(m.warm_us.get()) * 1e-6, {});
}

void add_refused_puts(const StoreMetrics& m, MetricSink* out) {
  const std::vector<std::pair<const char*, const Counter*>> refusals = {
      {"space", &m.puts_refused_space},
      {"quota", &m.puts_refused_quota},
      {"in_flight", &m.puts_refused_in_flight},
      {"device", &m.puts_refused_device},
      {"invalid", &m.puts_refused_invalid},
      {"abandoned", &m.puts_abandoned},
      {"crc", &m.puts_failed_crc},
      {"device_failed", &m.puts_failed_device}};
  for (const auto& [reason, count] : refusals) {
    out->counter("terrace_storage_puts_refused_total", "Puts not stored, by reason.", *count,
                 {{"reason", reason}});
  }
}

void add_store(const StoreMetrics& m, MetricSink* out) {
  const std::vector<std::tuple<const char*, const char*, const Counter*>> counters = {
      {"puts_committed", "Objects stored.", &m.puts_committed},
      {"puts_deduplicated", "Puts of objects that the node already had.", &m.puts_deduplicated},
      {"puts_delayed", "Puts that had to wait for space in DRAM.", &m.puts_delayed},
      {"header_failures", "Damaged object headers.", &m.header_failures},
      {"quarantined_objects", "Objects removed because of damage.", &m.quarantined_objects},
      {"device_errors", "Requests that failed, on all devices.", &m.device_errors},
      {"device_timeouts", "Requests that exceeded device_timeout_ms, on all devices.",
       &m.device_timeouts},
      {"staging_waits", "Reads that waited for staging_bytes.", &m.staging_waits},
      {"promotions", "Objects copied from NVMe to DRAM.", &m.promotions},
      {"promotions_abandoned", "Objects not promoted to DRAM, because the client read only a part.",
       &m.promotions_abandoned},
      {"evictions_undemoted", "Objects worth a write that left DRAM before NVMe had them.",
       &m.evictions_undemoted},
      {"demotions", "Objects written from DRAM to NVMe.", &m.demotions},
      {"promotions_unworthy",
       "Objects not promoted to DRAM, because their value was below its price.",
       &m.promotions_unworthy},
      {"demotions_unworthy",
       "Objects not written to NVMe, because their value was too low for its price.",
       &m.demotions_unworthy},
      {"checkpoints_replaced", "Checkpoints that a later turn has replaced.",
       &m.checkpoints_replaced},
      {"claimed_units", "Runs or blocks that an engine has claimed while its GPU holds them.",
       &m.claimed_units},
      {"claimed_evictions", "Claimed objects that were evicted before all others.",
       &m.claimed_evictions},
      {"hbm_errors", "Copies to or from the GPU that failed.", &m.hbm_errors},
      {"hbm_unworthy", "Objects not copied to HBM, because their value was below its price.",
       &m.hbm_unworthy},
      {"erases", "Objects erased by clients.", &m.erases},
      {"scrubbed_bytes", "Bytes read by the scrubber.", &m.scrubbed_bytes},
      {"scrub_passes", "Scrub passes.", &m.scrub_passes},
      {"recovery_dropped_rows", "Index rows that recovery dropped.", &m.recovery_dropped_rows},
      {"uses_writes", "Times that reuse statistics were saved.", &m.uses_writes},
      {"uses_write_failures", "Times that reuse statistics could not be saved.",
       &m.uses_write_failures},
      {"uses_refused", "Files of reuse statistics that were damaged or of another build at start.",
       &m.uses_refused},
      {"bytes_verified", "Bytes checked against checksums.", &m.bytes_verified},
  };
  for (const auto& [name, help, count] : counters) {
    out->counter(std::string("terrace_storage_") + name + "_total", help, *count);
  }
  out->gauge(
      "terrace_storage_unreachable_bytes",
      "Bytes of objects behind a gap in their prompt, or without all shards. They leave first.",
      m.unreachable_bytes);
  out->gauge("terrace_storage_pinned_bytes", "Bytes of pinned objects.", m.pinned_bytes);
  for (size_t kind = 0; kind < m.device_waiting.size(); ++kind) {
    const char* const name = kind == 0 ? "read" : "write";
    out->gauge("terrace_storage_device_requests", "Queue depth of all devices.",
               m.device_in_flight[kind], {{"kind", name}, {"state", "in_flight"}});
    out->gauge("terrace_storage_device_requests", "Queue depth of all devices.",
               m.device_waiting[kind], {{"kind", name}, {"state", "waiting"}});
  }
  out->counter("terrace_storage_crc_failures_total", "Units of 64 KiB that failed their checksum.",
               m.crc_failures_hbm, tier_label(static_cast<size_t>(Tier::hbm)));
  out->counter("terrace_storage_crc_failures_total", "Units of 64 KiB that failed their checksum.",
               m.crc_failures_dram, tier_label(static_cast<size_t>(Tier::dram)));
  out->counter("terrace_storage_crc_failures_total", "Units of 64 KiB that failed their checksum.",
               m.crc_failures_nvme, tier_label(static_cast<size_t>(Tier::nvme)));
  out->gauge("terrace_storage_recovered_objects", "Objects found at start.", m.recovered_objects);
  out->gauge("terrace_storage_uses_recalled_objects", "Objects with reuse statistics at start.",
             m.uses_recalled);
  out->add_gauge("terrace_storage_recovery_seconds", "Duration of recovery at start.",
                 static_cast<double>(m.recovery_us.get()) * 1e-6, {});
}

void add_shared(const SharedMetrics& m, MetricSink* out) {
  for (size_t i = 0; i < kSharedFailures; ++i) {
    const Labels reason = {{"reason", name_of(static_cast<SharedFailure>(i))}};
    out->counter("terrace_storage_shared_misses_total",
                 "Objects not loaded from the shared tier, by reason.", m.misses[i], reason);
    out->counter("terrace_storage_shared_publish_failures_total",
                 "Objects not written to the shared tier, by reason.", m.publish_failures[i],
                 reason);
  }
  const std::vector<std::tuple<const char*, const char*, const Counter*>> counters = {
      {"hits", "Objects loaded from the shared tier and verified.", &m.hits},
      {"publishes", "Objects that this node wrote to the shared tier.", &m.publishes},
      {"publish_bytes", "Bytes that this node wrote to the shared tier.", &m.publish_bytes},
      {"demotions", "Objects written to the shared tier without a request.", &m.demotions},
      {"files_written", "Segment files that this node wrote.", &m.files_written},
      {"ranges_read", "Read requests for objects of the shared tier.", &m.ranges_read},
      {"prompts_skipped",
       "Prompts not published, because the shared tier was slow, full or failing.",
       &m.prompts_skipped},
      {"manifests_damaged", "Damaged manifests that this node removed.", &m.manifests_damaged},
      {"manifest_failures", "Writes and compactions of manifests that failed.",
       &m.manifest_failures},
      {"compactions", "Compactions of manifests by this node.", &m.compactions},
      {"files_added", "Segment files without a manifest that this node's sweeps found.",
       &m.files_added},
      {"early_evictions", "Times that this node evicted from the shared tier between sweeps.",
       &m.early_evictions},
      {"evictions_unshared", "Objects evicted before they were written to the shared tier.",
       &m.evictions_unshared},
      {"quarantined", "Damaged objects that the node removed from the shared tier.",
       &m.quarantined},
      {"sweeps", "Sweeps of the shared tier by this node.", &m.sweeps},
      {"sweep_failures", "Sweeps of the shared tier that failed.", &m.sweep_failures},
      {"swept_objects", "Objects evicted from the shared tier.", &m.swept_objects},
      {"swept_bytes", "Bytes evicted from the shared tier.", &m.swept_bytes},
      {"timeouts", "Calls to the shared tier that exceeded shared_timeout_ms.", &m.timeouts},
      {"touch_failures",
       "Objects of the shared tier that the node read, but could not mark as used.",
       &m.touch_failures},
      {"fences", "Times that the node fenced the shared tier.", &m.fences},
      {"listings", "Listings of the shared tier's manifests.", &m.listings},
      {"listing_failures", "Listings of the shared tier that failed.", &m.listing_failures}};
  for (const auto& [name, help, count] : counters) {
    out->counter(std::string("terrace_storage_shared_") + name + "_total", help, *count);
  }
  out->gauge("terrace_storage_shared_fenced", "1 while the shared tier is fenced.", m.fenced);
  out->gauge("terrace_storage_shared_manifests", "Manifests in the shared tier.", m.manifests);
  out->gauge("terrace_storage_shared_sweeper", "1 if this node is the sweeper.", m.sweeper);
  out->gauge("terrace_storage_shared_directory_bytes", "Size of the shared tier at its last sweep.",
             m.directory_bytes);
  out->gauge("terrace_storage_shared_hanging_calls",
             "Late calls to the shared tier that still hold a thread.", m.hanging);
}

void add_requests(const S3Metrics& m, MetricSink* out) {
  const auto number = [](const S3Metrics::Number& value) {
    return static_cast<double>(value.load(std::memory_order_relaxed));
  };
  for (size_t kind = 0; kind < kS3Kinds; ++kind) {
    for (size_t outcome = 0; outcome < kS3Outcomes; ++outcome) {
      out->add_counter("terrace_storage_s3_requests_total",
                       "Requests to the bucket, every attempt, by outcome.",
                       number(m.attempts[kind][outcome]),
                       {{"kind", name_of(static_cast<S3Kind>(kind))},
                        {"outcome", name_of(static_cast<S3Outcome>(outcome))}});
    }
  }
  out->add_counter("terrace_storage_s3_retries_total", "Requests that repeated an earlier attempt.",
                   number(m.retries), {});
  out->add_counter("terrace_storage_s3_sent_bytes_total",
                   "Bytes of request bodies sent to the bucket.", number(m.sent_bytes), {});
  out->add_counter("terrace_storage_s3_received_bytes_total",
                   "Bytes of response bodies received from the bucket.", number(m.received_bytes),
                   {});
}
}  // namespace

void add_storage(const StoreMetrics& metrics, MetricSink* out) {
  add_tiers(metrics, out);
  add_slabs(metrics, out);
  add_warm(metrics, out);
  add_refused_puts(metrics, out);
  add_store(metrics, out);
  add_nvme_devices(metrics, out);
  add_shared(metrics.shared, out);
  if (metrics.shared.requests != nullptr) add_requests(*metrics.shared.requests, out);
  add_removals(metrics, out);
}
}  // namespace terrace
