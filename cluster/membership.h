// Decides from heartbeats and commands who is a member of the cluster, and in which state. Pure: no
// I/O, no clock; times are those of one monotonic clock. Thread-confined.
//
// The leading controller makes one object from what is stored. It calls tick() at least every
// second, stores the record that tick() returns, and passes it to publish() before the next tick().
#pragma once
#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "cluster/cluster_view.h"
#include "cluster/copy_prices.h"

namespace terrace {

struct MembershipOptions {
  Nanos suspect_after = seconds(3);    // of silence; three periods of the heartbeat
  Nanos gone_after = seconds(600);     // of silence
  Nanos forget_after = seconds(3600);  // of further silence, until a gone member leaves the view
  /// Of silence, until a node counts as removed and holds no objects. 0: never.
  Nanos remove_after{0};
  /// A controller without a stored view waits so long for the nodes of a cluster that may exist.
  Nanos first_view_after = seconds(2);
  double copy_share = 0.05;  // of the fleet's capacity
};

struct NodeHeartbeat {
  ClusterMember member;        // its state counts only if it is draining and the node is unknown
  uint64_t boot_id = 0;        // another one after each start of the node
  uint64_t cluster_epoch = 0;  // of the view that the node has
  StoredLoad load;
  std::string version;
  bool lacks_purges = false;  // or rules of tenants, of those that the controller has stored
};

/// What outlives the controller.
struct MembershipRecord {
  struct Process {
    uint64_t boot_id = 0;
    NodeState ordered = NodeState::up;  // by a command; it ends with the process
    bool operator==(const Process&) const = default;
  };
  ClusterView view;
  std::vector<Process> processes;  // one for each member of the view
  /// Lost members that have left the view. They may come back with their objects.
  std::vector<ClusterMember> missing{};
  bool operator==(const MembershipRecord&) const = default;
};

class Membership {
 public:
  /// `stored`: empty if the store has none.
  Membership(const MembershipOptions& options, MembershipRecord stored, Nanos now);

  /// Returns whether the reply contains view(). O(log members). A node that lacks purges neither
  /// joins nor returns. kAlreadyExists: another live node
  /// has the name. kResourceExhausted: kClusterNodesMax. kInvalidArgument: an impossible epoch.
  StatusOr<bool> heartbeat(const NodeHeartbeat& beat, Nanos now);
  /// Whether the node that has sent `beat` has the newest view that the store has lost.
  bool wants_view(const NodeHeartbeat& beat) const {
    return wanted_epoch_ != 0 && beat.cluster_epoch == wanted_epoch_;
  }
  /// Takes that view. Its holders are missing until they report, or a command removes them.
  void learn_holders(const ClusterView& lost_view, Nanos now);
  /// Whether holders() may still lack nodes, because the store has had no view.
  bool gathers(Nanos now) const { return now < gather_until_ || view().epoch == 0; }
  /// Orders up, draining or gone; the next tick() returns a record with it. A missing member can
  /// only be gone. kNotFound, kInvalidArgument: suspect. kUnavailable: the members are still being
  /// gathered.
  Status set_state(const std::string& name, NodeState state, Nanos now);
  /// Returns a record if there is a new one to store. If it is not published, a later call returns
  /// one with a higher epoch. O(members).
  std::optional<MembershipRecord> tick(Nanos now);
  /// `record` is the latest result of tick(), and is stored.
  void publish(MembershipRecord record);

  /// The newest published view. Epoch 0: there is none.
  const ClusterView& view() const { return published_.view; }
  const std::vector<ClusterMember>& missing() const { return published_.missing; }
  /// The nodes that may serve objects, now or later: the members and the missing ones, unless they
  /// were removed, or replaced at their endpoint. O(members).
  std::vector<ClusterMember> holders() const;
  /// Whether view() has the effect of every set_state() so far.
  bool orders_published() const { return !urgent_ && !in_doubt_; }
  /// Most members fell silent at once. The fault is probably the controller's, so they stay up.
  bool cut_off() const { return cut_off_since_.has_value(); }

  struct Report {
    Nanos at{0};
    StoredLoad load;
    std::string version;
  };
  /// The member's latest heartbeat. Null: this object got none. Valid until the next change.
  const Report* report_of(const std::string& name) const;
  /// The state that the next view will show; gone for an unknown node. O(log members).
  NodeState state_of(const std::string& name) const;

 private:
  enum class Health : uint8_t { live, suspect, gone };
  struct Entry {
    ClusterMember shown;  // in views, apart from the state
    ClusterMember said;   // in the latest heartbeat
    MembershipRecord::Process process;
    uint64_t former_boot_id = 0;
    Health health = Health::live;
    std::optional<Report> report;
    Nanos quiet_since{0};   // its silence counts from here; later than `report` if it is excused
    Nanos steady_since{0};  // no heartbeat was missed since
    uint32_t flaps = 0;     // returns and changes that followed one another closely
    Nanos flapped_at{0};

    NodeState state() const;
  };

  struct Missing {
    ClusterMember member;
    Nanos quiet_since{0};
    bool learned = false;  // from a node's view
  };

  Status admit(const NodeHeartbeat& beat, Nanos now);
  Status check_name(const Entry& holder, const NodeHeartbeat& beat, Nanos now) const;
  void note_epoch(uint64_t reported, bool first_report, Nanos now);
  void hear(const NodeHeartbeat& beat, Nanos now, Entry* entry);
  void note_pause(Nanos now);
  void excuse_live_members(Nanos now);
  void note_cut_off(Nanos now);
  void judge_silences(Nanos now, Nanos elapsed);
  void remove_silent_members(Nanos now);
  std::vector<ClusterMember> lost_members() const;
  void retire_replaced_members();
  std::set<std::string_view> served_endpoints() const;
  std::vector<double> copy_rates() const;

  MembershipOptions options_;
  MembershipRecord published_;
  std::map<std::string, Entry> entries_;    // by name
  std::map<std::string, Missing> missing_;  // by name
  uint64_t loaded_epoch_;
  uint64_t highest_epoch_;  // that was proposed or reported
  uint64_t wanted_epoch_ = 0;
  bool changed_ = false;   // the entries may differ from `published_`
  bool urgent_ = false;    // a command waits
  bool outdated_ = false;  // a new epoch is needed even for the same content
  bool in_doubt_ = false;  // the latest record was not published, but the store may have it
  Nanos called_at_;
  Nanos ticked_at_;
  Nanos heard_at_;  // of any member
  Nanos next_view_at_;
  Nanos next_prices_at_;
  Nanos gather_until_;                    // no view is made or sent before
  std::optional<Nanos> loss_noticed_at_;  // a node had a view that the store did not have
  std::optional<Nanos> cut_off_since_;
};
}  // namespace terrace
