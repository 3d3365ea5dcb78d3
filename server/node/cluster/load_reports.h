// What clients report of their loads from this node. Loop thread only.
#pragma once
#include <map>
#include <string>
#include <utility>

#include "base/loop/loop.h"
#include "base/system/log.h"
#include "cluster/link_health.h"
#include "server/node/requests/counters.h"

namespace terrace {

class LoadReports {
 public:
  /// A tenant and the address of a host. The reports of one tenant do not affect the others.
  using Link = std::pair<std::string, std::string>;

  /// Both outlive the object.
  LoadReports(Loop* loop, NodeCounters* counters) : loop_(loop), counters_(counters) {}
  ~LoadReports() { loop_->disarm(&timer_); }

  void late(const Link& link, Nanos waited);
  void recovered(const Link& link);
  void damaged(const Link& link, size_t objects);
  LinkHealth health(const Link& link) const;

 private:
  void count_slow_links();

  Loop* const loop_;
  NodeCounters* const counters_;
  std::map<Link, LinkRecord> links_;
  FaultLog late_log_, damage_log_;
  Timer timer_{[this] { count_slow_links(); }};
};
}  // namespace terrace
