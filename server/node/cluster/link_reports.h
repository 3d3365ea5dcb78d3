// How the loads and saves of each host fare on this node. Clients report their late loads, and the
// node charges each to what it was waiting for. A slow tier does not count against the link, so
// clients go on using the node's other tiers. Loop thread only.
#pragma once
#include <array>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "base/loop/counter.h"
#include "base/loop/loop.h"
#include "base/system/log.h"
#include "cluster/links/link_faults.h"
#include "cluster/links/link_health.h"
#include "server/node/cluster/delay_cause.h"

namespace terrace {

/// Any thread may read these.
struct LinkReportMetrics {
  Counter late;                                   // loads that clients have reported
  std::array<Counter, kDelayCauses> load_delays;  // those, and the ones that a tier has made late
  std::array<Counter, kDelayCauses> late_saves;   // objects, like the next two
  Counter refused_saves;
  Counter damaged;
  Counter slow_links;  // whose clients store elsewhere now, because of recent late loads
};

class LinkReports {
 public:
  /// A tenant and the address of a host. The reports of one tenant do not affect the others.
  using Link = std::pair<std::string, std::string>;
  /// A shorter wait shows only that the deadline was too short.
  static constexpr Nanos kLateMin = milliseconds(200);

  /// `loop` outlives the object.
  explicit LinkReports(Loop* loop) : loop_(loop) {}
  ~LinkReports() { loop_->disarm(&timer_); }

  // What the node sees.
  /// A load has ended early while it waited for `cause`. Unless it has `expired`, it is late only
  /// if its client says so.
  void load_stopped(const Link& link, DelayCause cause, bool expired);
  void saved(const Link& link);
  void save_late(const Link& link, DelayCause cause);
  void save_refused(const Link& link, const Status& why);

  // What clients report.
  /// `bytes` of the load had arrived.
  void late(const Link& link, Nanos waited, uint64_t bytes);
  void recovered(const Link& link);
  void damaged(const Link& link, size_t objects);

  struct Verdict {
    LinkHealth health = LinkHealth::good;
    uint64_t timely_bytes = 0;
  };
  Verdict verdict(const Link& link) const;
  /// Whether several loads were late for this cause within about a minute.
  bool delays_loads(DelayCause cause) const;
  struct Troubles {
    size_t late_save_links = 0;
    DelayCause late_save_cause = DelayCause::link;  // of the latest one, like the refusal
    size_t refused_save_links = 0;
    Status refusal;
  };
  Troubles troubles() const;
  /// The hosts whose loads or saves were late because of their link to this node. One late load is
  /// no fault. The faults have no node.
  std::vector<LinkFault> link_faults() const;
  const LinkReportMetrics& metrics() const { return metrics_; }

 private:
  /// Stopped loads whose reports may follow.
  struct Stops {
    uint32_t count = 0;
    DelayCause cause = DelayCause::link;
    bool counted = false;
    Nanos at{0};
  };
  struct Records {
    LinkRecord loads;
    SaveRecord saves;
    bool saves_are_late = false;               // the latest one that failed; else it was refused
    DelayCause load_cause = DelayCause::link;  // of the latest one that `loads` has
    DelayCause save_cause = DelayCause::link;  // of the latest late one
    Stops stops;
  };
  /// A record that is not kept, if there are too many.
  Records& records_of(const Link& link);
  void count_delay(DelayCause cause);
  void count_slow_links();

  Loop* const loop_;
  LinkReportMetrics metrics_;
  std::map<Link, Records> links_;
  Records unkept_;
  std::map<DelayCause, DecayingSum> delays_;
  Troubles latest_;  // without the counts
  FaultLog late_log_, damage_log_, save_log_;
  Timer timer_{[this] { count_slow_links(); }};
};
}  // namespace terrace
