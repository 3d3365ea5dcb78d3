#include "server/node/metrics/nvme_metrics.h"

#include "storage/nvme/nvme_device.h"

namespace terrace {
namespace {
using Labels = MetricSink::Labels;
constexpr DeviceHealth kHealths[] = {DeviceHealth::ok, DeviceHealth::slow, DeviceHealth::fenced,
                                     DeviceHealth::missing, DeviceHealth::draining};

void add_device(const NvmeDeviceMetrics& m, MetricSink* out) {
  const Labels device = {{"device", std::to_string(m.device_index)}, {"path", m.path}};
  out->counter("terrace_storage_device_read_bytes_total", "Bytes read from the device.",
               m.read_bytes, device);
  out->counter("terrace_storage_device_written_bytes_total",
               "Bytes written to the device, without the index.", m.write_bytes, device);
  out->counter("terrace_storage_device_failed_requests_total",
               "Requests to the device that failed.", m.errors, device);
  out->counter("terrace_storage_device_late_requests_total",
               "Requests to the device that exceeded device_timeout_ms.", m.timeouts, device);
  out->counter("terrace_storage_device_fences_total",
               "Times that the device was fenced after errors.", m.fences, device);
  out->counter("terrace_storage_device_slow_total",
               "Times that the device was much slower than the others and got no new objects.",
               m.slow_rests, device);
  out->gauge("terrace_storage_device_capacity_bytes", "Space for objects on the device.",
             m.capacity_bytes, device);
  out->gauge("terrace_storage_device_used_bytes", "Space that objects use on the device.",
             m.used_bytes, device);
  out->gauge("terrace_storage_device_written_bytes_per_day",
             "Bytes written per day, average since start.", m.written_per_day, device);
  out->add_gauge("terrace_storage_device_drive_writes_per_day",
                 "Writes per day as a share of the device's size, average since start.",
                 1e-3 * static_cast<double>(m.drive_writes_milli.get()), device);
  out->counter("terrace_storage_device_trimmed_bytes_total", "Bytes trimmed.", m.trimmed_bytes,
               device);
  out->counter("terrace_storage_device_failed_trims_total",
               "TRIM requests that failed or were late.", m.failed_trims, device);
  for (const DeviceHealth health : kHealths) {
    Labels labels = device;
    labels.emplace_back("health", name_of(health));
    const bool now = m.health.get() == static_cast<uint64_t>(health);
    out->add_gauge("terrace_storage_device_health", "1 for the present state of the device.",
                   now ? 1 : 0, labels);
  }
}
}  // namespace

void add_nvme_devices(const StoreMetrics& m, MetricSink* out) {
  for (size_t i = 0; i < m.device_count.get(); ++i) add_device(m.devices[i], out);
  out->counter("terrace_storage_device_misses_total",
               "Keys looked up whose device is missing or does not answer.", m.device_misses);
  out->counter("terrace_storage_device_retries_total",
               "Objects that one device refused and another device stored.", m.device_retries);
  out->counter("terrace_storage_nvme_too_large_total", "Objects larger than any device.",
               m.nvme_too_large);
  out->counter("terrace_storage_nvme_budget_spent_bytes_total",
               "Bytes that counted against the write budget of NVMe.", m.budget_spent_bytes);
  out->counter("terrace_storage_nvme_budget_refused_total",
               "Objects not written to NVMe because of the write budget.", m.budget_refused);
  out->add_gauge(
      "terrace_storage_nvme_budget_left_ratio",
      "Share of the largest possible write budget that is left; 0: only durable puts are written.",
      1e-3 * static_cast<double>(m.budget_left_permille.get()), {});
  out->counter("terrace_storage_write_batches_total", "Writes that hold several small objects.",
               m.write_batches);
  out->counter("terrace_storage_write_batched_objects_total",
               "Small objects that shared a write with other objects.", m.write_batched_objects);
  out->gauge("terrace_storage_device_missing_objects",
             "Objects on devices that were missing at start.", m.device_missing_objects);
  out->gauge("terrace_storage_spare_bytes",
             "Bytes of the second NVMe copies of prefixes that many conversations share.",
             m.spare_bytes);
}
}  // namespace terrace
