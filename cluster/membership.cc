#include "cluster/membership.h"

#include <algorithm>
#include <set>
#include <string_view>
#include <utility>

namespace terrace {
namespace {
/// Far above what a cluster reaches, and far below an overflow.
constexpr uint64_t kReportedEpochMax = uint64_t{1} << 62;
/// After a loss of its data, the controller gathers members while further ones report.
constexpr Nanos kGatherStep = seconds(2);
constexpr Nanos kGatherMax = seconds(10);
/// Most of a fleet can really die. Its members then become suspect after at least this time.
constexpr Nanos kCutOffPatienceMin = seconds(600);
/// Every node fetches every view, so a large cluster collects changes for longer.
constexpr Nanos kViewGapPerMember = milliseconds(1);
constexpr Nanos kViewGapMin = milliseconds(50);
constexpr Nanos kCopyPricePeriod = seconds(30);
constexpr uint32_t kFlapsFree = 3;
constexpr Nanos kFlapMemory = seconds(600);

/// How long a member must be steady before its next return or change counts: 0, then 8 to 256 s.
Nanos probation_after(uint32_t flaps) {
  return flaps < kFlapsFree ? Nanos(0) : seconds(8 << std::min(flaps - kFlapsFree, 5U));
}

ClusterMember member_in_state(ClusterMember member, NodeState state) {
  member.state = state;
  return member;
}
}  // namespace

NodeState Membership::Entry::state() const {
  if (health == Health::gone || process.ordered == NodeState::gone) return NodeState::gone;
  return health == Health::suspect ? NodeState::suspect : process.ordered;
}

Membership::Membership(const MembershipOptions& options, MembershipRecord stored, Nanos now)
    : options_(options),
      published_(std::move(stored)),
      loaded_epoch_(published_.view.epoch),
      highest_epoch_(loaded_epoch_),
      called_at_(now),
      ticked_at_(now),
      heard_at_(now - options.suspect_after),
      next_view_at_(now),
      next_prices_at_(now + kCopyPricePeriod),
      gather_until_(loaded_epoch_ == 0 ? now + options.first_view_after : now) {
  published_.processes.resize(published_.view.members.size());
  for (size_t i = 0; i < published_.processes.size(); ++i) {
    const ClusterMember& member = published_.view.members[i];
    Entry& entry = entries_[member.name];
    entry.shown = entry.said = member_in_state(member, NodeState::up);
    entry.process = published_.processes[i];
    if (member.state == NodeState::suspect) {
      entry.health = Health::suspect;
      entry.quiet_since = now - options_.suspect_after;
    } else if (member.state == NodeState::gone) {
      entry.health = Health::gone;
      entry.quiet_since = now - std::max(options_.gone_after, options_.suspect_after);
    }
  }
  for (const ClusterMember& member : published_.missing) missing_[member.name] = {member, now};
  published_.view.lost = lost_members();
  published_.view.lists_lost = true;
  excuse_live_members(now);
}

StatusOr<bool> Membership::heartbeat(const NodeHeartbeat& beat, Nanos now) {
  if (beat.cluster_epoch > std::max(kReportedEpochMax, highest_epoch_)) {
    return error(StatusCode::kInvalidArgument,
                 "node \"" + beat.member.name + "\" reports the impossible epoch " +
                     std::to_string(beat.cluster_epoch) + ": restart it");
  }
  note_pause(now);
  const auto known = entries_.find(beat.member.name);
  const bool is_away = known == entries_.end() || known->second.state() == NodeState::gone;
  if (beat.cluster_epoch > highest_epoch_) {
    wanted_epoch_ = beat.cluster_epoch;
    note_epoch(beat.cluster_epoch, true, now);
  }
  if (beat.lacks_purges && is_away) return false;
  if (known == entries_.end()) TERRACE_RETURN_IF_ERROR(admit(beat, now));
  Entry& entry = entries_.at(beat.member.name);
  TERRACE_RETURN_IF_ERROR(check_name(entry, beat, now));
  // The last heartbeat of a process can arrive after the first one of its successor.
  const bool overtaken = beat.boot_id != 0 && beat.boot_id == entry.former_boot_id &&
                         now - entry.quiet_since < options_.suspect_after;
  if (overtaken) return false;
  note_epoch(beat.cluster_epoch, !entry.report, now);
  hear(beat, now, &entry);
  return view().epoch > beat.cluster_epoch && now >= gather_until_;
}

void Membership::learn_holders(const ClusterView& lost_view, Nanos now) {
  if (wanted_epoch_ == 0 || lost_view.epoch != wanted_epoch_) return;
  wanted_epoch_ = 0;
  std::erase_if(missing_, [](const auto& each) { return each.second.learned; });  // an older view's
  const auto add = [&](const ClusterMember& member) {
    if (entries_.contains(member.name)) return;
    missing_.try_emplace(member.name, Missing{member_in_state(member, NodeState::gone), now, true});
  };
  for (const ClusterMember& member : lost_view.members) {
    if (member.state != NodeState::gone || !lost_view.lists_lost) add(member);
  }
  for (const ClusterMember& member : lost_view.lost) add(member);
  changed_ = true;
}

Status Membership::admit(const NodeHeartbeat& beat, Nanos now) {
  if (entries_.size() >= kClusterNodesMax) {
    const auto gone = std::find_if(entries_.begin(), entries_.end(), [&](const auto& each) {
      return each.second.state() == NodeState::gone &&
             now - each.second.quiet_since >= options_.suspect_after;
    });
    if (gone == entries_.end()) {
      return error(StatusCode::kResourceExhausted,
                   "node \"" + beat.member.name + "\" cannot join: a cluster has at most " +
                       std::to_string(kClusterNodesMax) + " nodes. Stop and remove another one");
    }
    entries_.erase(gone);
  }
  missing_.erase(beat.member.name);
  Entry& entry = entries_[beat.member.name];
  entry.shown = entry.said = member_in_state(beat.member, NodeState::up);
  entry.process.boot_id = beat.boot_id;
  if (beat.member.state == NodeState::draining) entry.process.ordered = NodeState::draining;
  entry.quiet_since = entry.steady_since = now;
  changed_ = true;
  return ok_status();
}

Status Membership::check_name(const Entry& holder, const NodeHeartbeat& beat, Nanos now) const {
  const ClusterMember& other = beat.member;
  const bool same_process = beat.boot_id != 0 && beat.boot_id == holder.process.boot_id;
  const bool same_place = other.endpoint == holder.said.endpoint && other.host == holder.said.host;
  const bool name_is_free = holder.process.ordered == NodeState::gone ||
                            now - holder.quiet_since >= options_.suspect_after;
  if (same_process || same_place || name_is_free) return ok_status();
  const char* const elsewhere = other.endpoint == holder.said.endpoint ? " on another host" : "";
  return error(StatusCode::kAlreadyExists, "the node at " + other.endpoint + " cannot join as \"" +
                                               other.name + "\": the live node at " +
                                               holder.said.endpoint + elsewhere +
                                               " has this name. Give each node its own node_id");
}

/// A view that this controller neither loaded nor made shows that the store has lost data. Its
/// epoch may equal one that this controller gave to other content.
void Membership::note_epoch(uint64_t reported, bool first_report, Nanos now) {
  if (reported <= (first_report ? loaded_epoch_ : highest_epoch_)) return;
  highest_epoch_ = std::max(highest_epoch_, reported);
  outdated_ = true;
  if (!loss_noticed_at_) loss_noticed_at_ = now;
  gather_until_ =
      std::max(gather_until_, std::min(now + kGatherStep, *loss_noticed_at_ + kGatherMax));
}

void Membership::hear(const NodeHeartbeat& beat, Nanos now, Entry* entry) {
  if (beat.boot_id != entry->process.boot_id) {
    entry->former_boot_id = entry->process.boot_id;
    entry->process = {beat.boot_id, NodeState::up};
    changed_ = true;
  }
  if (now - entry->quiet_since >= options_.suspect_after) entry->steady_since = now;
  entry->quiet_since = heard_at_ = now;
  entry->report = Report{now, beat.load, beat.version};
  entry->said = member_in_state(beat.member, NodeState::up);

  const bool returns = entry->health != Health::live;
  if (!returns && entry->said == entry->shown) return;
  if (now - entry->flapped_at > kFlapMemory && !returns) entry->flaps = 0;
  const Nanos since = returns ? entry->steady_since : entry->flapped_at;
  if (now - since < probation_after(entry->flaps)) return;
  ++entry->flaps;
  entry->flapped_at = now;
  entry->health = Health::live;
  entry->shown = entry->said;
  changed_ = true;
}

Status Membership::set_state(const std::string& name, NodeState state, Nanos now) {
  if (state == NodeState::suspect || state > NodeState::gone) {
    return error(StatusCode::kInvalidArgument, "a node can be set to up, draining or gone only");
  }
  if (now < gather_until_) {
    return error(StatusCode::kUnavailable,
                 "the controller is still gathering the members: try again in a few seconds");
  }
  if (state == NodeState::gone && missing_.erase(name) > 0) {
    changed_ = urgent_ = true;
    return ok_status();
  }
  const auto found = entries_.find(name);
  if (found == entries_.end()) {
    return error(StatusCode::kNotFound, "the cluster has no node \"" + name +
                                            "\": `terrace cluster status` lists the names");
  }
  found->second.process.ordered = state;
  if (state == NodeState::up) found->second.flaps = 0;
  changed_ = urgent_ = true;
  return ok_status();
}

/// A controller that did not run could not hear anybody.
void Membership::note_pause(Nanos now) {
  const Nanos pause = now - std::exchange(called_at_, now);
  if (pause <= options_.suspect_after / 2) return;
  ticked_at_ += pause;
  if (cut_off_since_) *cut_off_since_ += pause;
  for (auto& [name, entry] : entries_) {
    if (entry.health != Health::live) entry.quiet_since += pause;
  }
  excuse_live_members(now);
}

/// Nodes must find the controller and connect again, so they get twice the usual time.
void Membership::excuse_live_members(Nanos now) {
  for (auto& [name, entry] : entries_) {
    if (entry.health == Health::live) entry.quiet_since = now + options_.suspect_after;
  }
}

void Membership::note_cut_off(Nanos now) {
  size_t live = 0;
  size_t late = 0;
  bool due = false;
  for (const auto& [name, entry] : entries_) {
    if (entry.health != Health::live || entry.process.ordered == NodeState::gone) continue;
    const Nanos silence = now - entry.quiet_since;
    ++live;
    // An excuse delays the verdict on a member, but does not show that the controller hears it.
    const Nanos heard_at = entry.report ? entry.report->at : Nanos::min();
    if (heard_at <= now - options_.suspect_after / 2) ++late;
    due = due || silence >= options_.suspect_after;
  }
  const bool most_are_late = late >= 2 && 2 * late > live;
  if (most_are_late && due && !cut_off_since_) cut_off_since_ = now;
  if (!most_are_late && cut_off_since_) {
    cut_off_since_.reset();
    excuse_live_members(now);
  }
}

void Membership::judge_silences(Nanos now, Nanos elapsed) {
  const bool hears_nobody = now - heard_at_ >= options_.suspect_after;
  if (cut_off_since_ && hears_nobody) cut_off_since_ = now;
  const bool waits =
      cut_off_since_ && now - *cut_off_since_ < std::max(options_.gone_after, kCutOffPatienceMin);
  for (auto at = entries_.begin(); at != entries_.end();) {
    Entry& entry = at->second;
    const Nanos silence = now - entry.quiet_since;
    const Health before = entry.health;
    if (silence < options_.suspect_after) {
      // It reports.
    } else if (before == Health::live) {
      if (!waits) {
        entry.health = Health::suspect;
        entry.quiet_since = now - options_.suspect_after;
        if (now - entry.flapped_at > kFlapMemory) entry.flaps = 0;
      }
    } else if (waits || hears_nobody) {
      entry.quiet_since = std::min(entry.quiet_since + elapsed, now - options_.suspect_after);
    } else if (silence >= options_.gone_after + options_.forget_after) {
      if (entry.process.ordered != NodeState::gone) {
        missing_[at->first] = {member_in_state(entry.shown, NodeState::gone), entry.quiet_since};
      }
      at = entries_.erase(at);
      changed_ = true;
      continue;
    } else if (silence >= options_.gone_after) {
      entry.health = Health::gone;
    }
    changed_ = changed_ || entry.health != before;
    ++at;
  }
}

void Membership::remove_silent_members(Nanos now) {
  if (options_.remove_after == Nanos(0) || now - heard_at_ >= options_.suspect_after) return;
  const Nanos before = now - options_.remove_after;
  const size_t removed =
      std::erase_if(missing_, [&](const auto& each) { return each.second.quiet_since <= before; }) +
      std::erase_if(entries_, [&](const auto& each) {
        return each.second.health != Health::live && each.second.quiet_since <= before;
      });
  changed_ = changed_ || removed > 0;
}

std::vector<ClusterMember> Membership::lost_members() const {
  std::vector<ClusterMember> lost = holders();
  std::erase_if(lost, [](const ClusterMember& member) { return member.state != NodeState::gone; });
  return lost;
}

std::set<std::string_view> Membership::served_endpoints() const {
  std::set<std::string_view> served;
  for (const auto& [name, entry] : entries_) {
    if (entry.health == Health::live && entry.report) served.insert(entry.shown.endpoint);
  }
  return served;
}

std::vector<ClusterMember> Membership::holders() const {
  const std::set<std::string_view> served = served_endpoints();
  std::vector<ClusterMember> all;
  for (const auto& [name, entry] : entries_) {
    const bool replaced = entry.health != Health::live && served.contains(entry.shown.endpoint);
    if (replaced || entry.process.ordered == NodeState::gone) continue;
    all.push_back(member_in_state(entry.shown, entry.state()));
  }
  for (const auto& [name, missing] : missing_) all.push_back(missing.member);
  return all;
}

/// A node that starts under a new name leaves its old name behind, with the same endpoint.
void Membership::retire_replaced_members() {
  const std::set<std::string_view> served = served_endpoints();
  std::erase_if(missing_,
                [&](const auto& each) { return served.contains(each.second.member.endpoint); });
  // The record must fit into the store.
  while (entries_.size() + missing_.size() > kClusterNodesMax) missing_.erase(missing_.begin());
  for (auto& [name, entry] : entries_) {
    if (entry.health == Health::suspect && served.contains(entry.shown.endpoint)) {
      entry.health = Health::gone;
    }
  }
}

std::vector<double> Membership::copy_rates() const {
  StoredLoad fleet;
  std::set<std::string_view> named_domains;
  size_t own_domains = 0;
  for (const auto& [name, entry] : entries_) {
    if (entry.state() != NodeState::up) continue;
    if (entry.report) fleet.add(entry.report->load);
    if (entry.shown.failure_domain.empty()) {
      ++own_domains;
    } else {
      named_domains.insert(entry.shown.failure_domain);
    }
  }
  return price_copies(fleet, own_domains + named_domains.size(), options_.copy_share,
                      view().copy_rates);
}

std::optional<MembershipRecord> Membership::tick(Nanos now) {
  note_pause(now);
  note_cut_off(now);
  judge_silences(now, now - std::exchange(ticked_at_, now));
  remove_silent_members(now);
  outdated_ = outdated_ || in_doubt_;
  const bool wanted = changed_ || outdated_ || now >= next_prices_at_;
  if (!wanted || now < gather_until_ || (now < next_view_at_ && !urgent_)) return std::nullopt;
  changed_ = urgent_ = false;
  next_prices_at_ = now + kCopyPricePeriod;
  retire_replaced_members();

  MembershipRecord next;
  next.view.epoch = view().epoch;
  next.view.copy_rates = copy_rates();
  for (const auto& [name, entry] : entries_) {
    next.view.members.push_back(member_in_state(entry.shown, entry.state()));
    next.processes.push_back(entry.process);
  }
  for (const auto& [name, missing] : missing_) next.missing.push_back(missing.member);
  next.view.lost = lost_members();
  next.view.lists_lost = true;
  if (next == published_ && !outdated_) return std::nullopt;
  // A restart of a node that stayed up in the view changes only the record.
  if (next.view != view() || outdated_) next.view.epoch = ++highest_epoch_;
  outdated_ = false;
  in_doubt_ = true;
  next_view_at_ = now + kViewGapMin + kViewGapPerMember * std::ssize(entries_);
  return next;
}

void Membership::publish(MembershipRecord record) {
  published_ = std::move(record);
  in_doubt_ = false;
}

const Membership::Report* Membership::report_of(const std::string& name) const {
  const auto found = entries_.find(name);
  if (found == entries_.end()) return nullptr;
  const std::optional<Report>& report = found->second.report;
  return report ? &*report : nullptr;
}

NodeState Membership::state_of(const std::string& name) const {
  const auto found = entries_.find(name);
  return found == entries_.end() ? NodeState::gone : found->second.state();
}
}  // namespace terrace
