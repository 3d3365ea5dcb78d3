#include "tools/cli/fleet/activity.h"

#include <algorithm>
#include <cmath>
#include <numeric>
#include <optional>
#include <vector>

#include "base/text/printable.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
using Figure = std::optional<double>;  // nullopt: there is nothing to compute it from

/// A total can fall when the node drops the counters of a client that has left.
double growth(uint64_t before, uint64_t after) {
  return static_cast<double>(after - std::min(before, after));
}
Figure ratio(double part, double whole) {
  return whole > 0 ? Figure(part / whole) : std::nullopt;
}

/// Each field is per second, except for `stored_bytes`.
struct UseRates {
  double found = 0, missed = 0, served_bytes = 0, loads = 0, load_us = 0;
  uint64_t stored_bytes = 0;

  void add(const proto::NodeActivity::Use& before, const proto::NodeActivity::Use& after,
           double elapsed_s) {
    found += growth(before.found_keys(), after.found_keys()) / elapsed_s;
    missed += growth(before.missed_keys(), after.missed_keys()) / elapsed_s;
    served_bytes += growth(before.served_bytes(), after.served_bytes()) / elapsed_s;
    loads += growth(before.loads(), after.loads()) / elapsed_s;
    load_us += growth(before.load_us(), after.load_us()) / elapsed_s;
  }
  Figure hits() const { return ratio(found, found + missed); }
};

/// In microseconds, of the operations of these kinds. Interpolated inside a bucket.
Figure quantile_us(const proto::NodeActivity& before, const proto::NodeActivity& after,
                   std::initializer_list<const char*> operations, double share) {
  std::vector<double> counts;
  for (const char* const operation : operations) {
    if (before.latencies().count(operation) + after.latencies().count(operation) < 2) continue;
    const auto& first = before.latencies().at(operation).buckets();
    const auto& last = after.latencies().at(operation).buckets();
    const int buckets = std::min(first.size(), last.size());
    counts.resize(std::max(counts.size(), static_cast<size_t>(buckets)));
    for (int i = 0; i < buckets; ++i) counts[static_cast<size_t>(i)] += growth(first[i], last[i]);
  }
  double rank = share * std::accumulate(counts.begin(), counts.end(), 0.0);
  for (size_t i = 0; i < counts.size(); rank -= counts[i++]) {
    if (counts[i] == 0 || rank > counts[i]) continue;
    const double upper = std::ldexp(1, static_cast<int>(i));
    return upper / 2 * (1 + rank / counts[i]);
  }
  return std::nullopt;
}

Figure fullness(const proto::NodeStatusReply& status, const std::string& name) {
  for (const auto& tier : status.tiers()) {
    if (tier.tier() != name) continue;
    return ratio(static_cast<double>(tier.used_bytes()),
                 static_cast<double>(tier.capacity_bytes()));
  }
  return std::nullopt;
}

enum class FigureUnit : uint8_t { share, count, bytes, time_us };

/// One line of a table, and the same as an object.
class ActivityRow {
 public:
  ActivityRow(const char* field, const std::string& name) : cells{name}, json{{field, name}} {}
  void add(const char* field, Figure value, FigureUnit unit) {
    json[field] = value ? Json(*value) : Json();
    cells.push_back(value ? text_of(*value, unit) : "-");
  }
  std::vector<std::string> cells;
  Json json;

 private:
  static std::string text_of(double value, FigureUnit unit) {
    if (unit == FigureUnit::share) return fixed(100 * value, 0) + " %";
    if (unit == FigureUnit::count && value < 10) return fixed(value, 1);
    const auto whole = static_cast<uint64_t>(std::llround(value));
    if (unit == FigureUnit::time_us) return human_duration(microseconds(whole));
    return unit == FigureUnit::bytes ? human_bytes(whole) : human_count(whole);
  }
};

/// `elapsed_s` 0: `before` is of no use.
ActivityRow node_row(const std::string& endpoint, const proto::NodeActivity& before,
                     const proto::NodeStatusReply& status, double elapsed_s) {
  const proto::NodeActivity& after = status.activity();
  const auto known = [elapsed_s](Figure value) { return elapsed_s > 0 ? value : std::nullopt; };
  UseRates use;
  if (elapsed_s > 0) use.add(before.all(), after.all(), elapsed_s);
  ActivityRow row("node", status.node_id());
  row.json["endpoint"] = endpoint;
  // Nodes outside a cluster may all have the default name.
  if (status.node_id() != endpoint) row.cells[0] += " " + endpoint;
  row.add("dram_full", fullness(status, "dram"), FigureUnit::share);
  row.add("nvme_full", fullness(status, "nvme"), FigureUnit::share);
  row.add("keys_per_s", known(use.found + use.missed), FigureUnit::count);
  row.add("hit_ratio", use.hits(), FigureUnit::share);
  row.add("served_bytes_per_s", known(use.served_bytes), FigureUnit::bytes);
  row.add("put_bytes_per_s", ratio(growth(before.put_bytes(), after.put_bytes()), elapsed_s),
          FigureUnit::bytes);
  const auto latency = [&](const char* field, std::initializer_list<const char*> of, double share) {
    row.add(field, known(quantile_us(before, after, of, share)), FigureUnit::time_us);
  };
  latency("load_p50_us", {"fetch", "view"}, 0.5);
  latency("load_p99_us", {"fetch", "view"}, 0.99);
  latency("put_p99_us", {"put"}, 0.99);
  return row;
}

ActivityRow tenant_row(const std::string& name, const UseRates& use) {
  ActivityRow row("tenant", name);
  row.add("stored_bytes", static_cast<double>(use.stored_bytes), FigureUnit::bytes);
  row.add("keys_per_s", use.found + use.missed, FigureUnit::count);
  row.add("hit_ratio", use.hits(), FigureUnit::share);
  row.add("served_bytes_per_s", use.served_bytes, FigureUnit::bytes);
  row.add("loads_per_s", use.loads, FigureUnit::count);
  row.add("load_mean_us", ratio(use.load_us, use.loads), FigureUnit::time_us);
  return row;
}

void add_tenants(const proto::NodeActivity& before, const proto::NodeActivity& after,
                 double elapsed_s, std::map<std::string, UseRates>* tenants) {
  for (const auto& [name, use] : after.tenants()) {
    if (use.ByteSizeLong() == 0) continue;  // it has done nothing on this node
    UseRates& sum = (*tenants)[name];
    sum.stored_bytes += use.stored_bytes();
    if (elapsed_s <= 0) continue;
    const bool is_new = before.tenants().count(name) == 0;
    sum.add(is_new ? proto::NodeActivity::Use() : before.tenants().at(name), use, elapsed_s);
  }
}

using Cells = std::vector<std::string>;

/// Each part has the first column.
std::string table_of_columns(const std::vector<Cells>& rows, size_t first, size_t end) {
  const auto part = [&](const Cells& row) {
    Cells cells = {row[0]};
    for (size_t i = first; i < end; ++i) cells.push_back(row[i]);
    return cells;
  };
  Table table(part(rows[0]));
  for (size_t i = 1; i < rows.size(); ++i) table.add(part(rows[i]));
  return table.text();
}

std::string node_tables(const std::vector<Cells>& rows, size_t columns) {
  constexpr size_t kFirstLatency = 7;
  std::string whole = table_of_columns(rows, 1, rows[0].size());
  if (columns == 0 || whole.find('\n') <= columns) return whole;
  return table_of_columns(rows, 1, kFirstLatency) + "\n" +
         table_of_columns(rows, kFirstLatency, rows[0].size());
}
}  // namespace

ActivityReport activity_between(const StatusSample& before, const StatusSample& after,
                                size_t columns) {
  std::vector<Cells> nodes = {{"node", "dram", "nvme", "keys/s", "hits", "out/s", "in/s",
                               "load p50", "load p99", "put p99"}};
  Json node_list = Json::array(), failed = Json::array(), tenant_list = Json::array();
  std::map<std::string, UseRates> tenants;
  std::string failures;
  for (const auto& [endpoint, status] : after) {
    if (!status.ok()) {
      failures += printable(status.status().message()) + "\n";
      failed.push_back({{"node", endpoint}, {"error", json_of(status.status())}});
      continue;
    }
    const auto found = before.find(endpoint);
    const bool continues = found != before.end() && found->second.ok() && status->has_activity() &&
                           found->second->boot_id() == status->boot_id();
    const proto::NodeStatusReply& earlier = continues ? *found->second : *status;
    const double elapsed_s = growth(earlier.uptime_ms(), status->uptime_ms()) / 1e3;
    const ActivityRow row = node_row(endpoint, earlier.activity(), *status, elapsed_s);
    nodes.push_back(row.cells);
    node_list.push_back(row.json);
    add_tenants(earlier.activity(), status->activity(), elapsed_s, &tenants);
  }
  Table table({"tenant", "stored", "keys/s", "hits", "out/s", "loads/s", "mean load"});
  for (const auto& [name, use] : tenants) {
    const ActivityRow row = tenant_row(name, use);
    table.add(row.cells);
    tenant_list.push_back(row.json);
  }
  // Nodes are last, because a terminal cuts the end of a long report.
  return {
      failures + (failures.empty() ? "" : "\n") + table.text() + "\n" + node_tables(nodes, columns),
      {{"nodes", node_list}, {"tenants", tenant_list}, {"failed_nodes", failed}}};
}
}  // namespace terrace
