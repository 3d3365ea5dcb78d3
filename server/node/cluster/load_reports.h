// What clients report of their loads from this node. Loop thread only.
#pragma once
#include <map>
#include <string>
#include <utility>

#include "base/loop/counter.h"
#include "base/loop/loop.h"
#include "base/system/log.h"
#include "cluster/link_health.h"

namespace terrace {

/// Any thread may read these.
struct LoadReportMetrics {
  Counter late;        // loads
  Counter damaged;     // objects
  Counter slow_links;  // whose clients store elsewhere now
};

class LoadReports {
 public:
  /// A tenant and the address of a host. The reports of one tenant do not affect the others.
  using Link = std::pair<std::string, std::string>;

  /// `loop` outlives the object.
  explicit LoadReports(Loop* loop) : loop_(loop) {}
  ~LoadReports() { loop_->disarm(&timer_); }

  void late(const Link& link, Nanos waited);
  void recovered(const Link& link);
  void damaged(const Link& link, size_t objects);
  LinkHealth health(const Link& link) const;
  const LoadReportMetrics& metrics() const { return metrics_; }

 private:
  void count_slow_links();

  Loop* const loop_;
  LoadReportMetrics metrics_;
  std::map<Link, LinkRecord> links_;
  FaultLog late_log_, damage_log_;
  Timer timer_{[this] { count_slow_links(); }};
};
}  // namespace terrace
