#include "base/purge/purge_rules.h"

#include <algorithm>
#include <utility>

namespace terrace {
namespace {
constexpr uint8_t kPurgeFinished = 1;
constexpr uint8_t kPurgeStandsIn = 2;
}  // namespace

void PurgeIndex::add(const Purge& purge, uint64_t generation, bool stands_in) {
  Marks& marks = tenants_[purge.tenant][purge.ns];
  Mark* mark = purge.keeps_pinned ? &marks.unpinned : &marks.all;
  if (!purge.session.empty()) mark = &marks.sessions[purge.session];
  if (purge.salt_tag != 0) mark = &marks.salts[purge.salt_tag];
  if (!stands_in) mark->number = std::max(mark->number, purge.number);
  if (generation < mark->generation) return;
  mark->generation = generation;
  mark->latest = purge;
}

void PurgeIndex::remove(const Purge& purge) {
  Namespaces& namespaces = tenants_[purge.tenant];
  Marks& marks = namespaces[purge.ns];
  const auto erase = [&purge](auto& map, const auto& key) {
    const auto found = map.find(key);
    if (found != map.end() && found->second.number <= purge.number) map.erase(found);
  };
  erase(marks.sessions, purge.session);
  erase(marks.salts, purge.salt_tag);
  // The marks of the whole tenant stay, because they also serve the purges that stand in.
  if (!purge.ns.empty() && marks.sessions.empty() && marks.salts.empty() &&
      std::max(marks.all.number, marks.unpinned.number) <= purge.number) {
    namespaces.erase(purge.ns);
  }
}

template <class Holds>
const PurgeIndex::Mark* PurgeIndex::find(const PurgeTags& object, const Holds& holds) const {
  const auto tenant = tenants_.find(object.tenant);
  if (tenant == tenants_.end()) return nullptr;
  for (const std::string_view ns : {std::string_view(), object.ns, object.blocks_ns}) {
    const auto found = tenant->second.find(ns);
    if (found == tenant->second.end()) continue;
    const Marks& marks = found->second;
    if (holds(marks.all)) return &marks.all;
    if (!object.pinned && holds(marks.unpinned)) return &marks.unpinned;
    const auto session = marks.sessions.find(object.session);
    if (session != marks.sessions.end() && holds(session->second)) return &session->second;
    const auto salt = marks.salts.find(object.salt_tag);
    if (salt != marks.salts.end() && holds(salt->second)) return &salt->second;
  }
  return nullptr;
}

const Purge* PurgeIndex::erases(const PurgeTags& object, uint64_t generation) const {
  const Mark* const mark = find(object, [generation](const Mark& each) {
    return each.generation > 0 && generation <= each.generation;
  });
  return mark == nullptr ? nullptr : &mark->latest;
}

const Purge* PurgeIndex::forbidding(const PurgeTags& object, uint64_t stamp) const {
  const Mark* const mark = find(object, [stamp](const Mark& each) { return stamp < each.number; });
  return mark == nullptr ? nullptr : &mark->latest;
}

bool PurgeRules::learn(const PurgeLog& news, uint64_t last_generation, uint64_t stamp_given) {
  PurgeLog::Numbers newest = news.newest();
  for (auto& [tenant, number] : newest) number = log_.newest(tenant);
  PurgeLog::Changes changes;
  if (!log_.merge(news, &changes)) return false;
  ++log_version_;
  for (const Purge& purge : changes.added) {
    begin(purge, {.generation = last_generation,
                  .log_version = log_version_,
                  .overtaken = purge.number <= std::max(newest[purge.tenant], stamp_given)});
  }
  for (const Purge& purge : changes.dropped) {
    forget(purge);
    index_.remove(purge);
  }
  stand_in_for_missed(last_generation);
  return true;
}

/// The node cannot tell what the dropped purges selected, so it erases all of their tenant.
void PurgeRules::stand_in_for_missed(uint64_t last_generation) {
  for (const auto& [tenant, floor] : log_.floors()) {
    if (floor <= stamp(tenant)) continue;
    // Up to its floor, a tenant has only the purge that stood in before.
    const auto former = progress_.lower_bound({tenant, 0});
    if (former != progress_.end() && former->first.tenant == tenant && former->second.stands_in) {
      forget(Purge(former->first));
    }
    begin({tenant, floor}, {.generation = last_generation, .only_erases = true, .stands_in = true});
  }
}

void PurgeRules::begin(const Purge& purge, const PurgeProgress& progress) {
  progress_[purge] = progress;
  waiting_[0].insert(purge);
  index_.add(purge, progress.generation, progress.stands_in);
}

void PurgeRules::forget(const Purge& purge) {
  for (std::set<Purge>& stage : waiting_) stage.erase(purge);
  progress_.erase(purge);
}

uint64_t PurgeRules::stamp(const std::string& tenant) const {
  const auto found = stamps_.find(tenant);
  return found == stamps_.end() ? 0 : found->second;
}

std::vector<Purge> PurgeRules::in_stage(PurgeStage stage) const {
  const std::set<Purge>& purges = waiting_[static_cast<size_t>(stage)];
  return {purges.begin(), purges.end()};
}

void PurgeRules::advance(const std::vector<Purge>& purges) {
  for (const Purge& purge : purges) {
    PurgeProgress* const its = progress(purge);
    if (its == nullptr || its->stage == PurgeStage::done) continue;
    its->failure = ok_status();
    waiting_[static_cast<size_t>(its->stage)].erase(purge);
    if (its->stage == PurgeStage::erasing) {
      stamps_[purge.tenant] = std::max(stamp(purge.tenant), purge.number);
      its->stage = its->only_erases ? PurgeStage::done : PurgeStage::shared_tier;
    } else {
      const bool overwrites = its->stage == PurgeStage::shared_tier && purge.overwrite;
      its->stage = overwrites ? PurgeStage::overwriting : PurgeStage::done;
    }
    if (its->stage != PurgeStage::done) waiting_[static_cast<size_t>(its->stage)].insert(purge);
  }
}

PurgeProgress* PurgeRules::progress(const Purge& purge) {
  const auto found = progress_.find(purge);
  return found == progress_.end() ? nullptr : &found->second;
}

std::string PurgeRules::encode() const {
  ByteWriter out;
  out.text(log_.encode());
  for (const auto& [purge, its] : progress_) {
    const bool finished = its.only_erases || its.stage == PurgeStage::done;
    purge.write(&out);
    out.u64(its.generation);
    out.u8((finished ? kPurgeFinished : 0) | (its.stands_in ? kPurgeStandsIn : 0));
  }
  return out.take();
}

StatusOr<PurgeRules> PurgeRules::decode(std::string_view bytes, uint64_t last_generation) {
  ByteReader in(bytes);
  PurgeRules rules;
  TERRACE_ASSIGN_OR_RETURN(rules.log_, PurgeLog::decode(in.text(bytes.size())));
  while (in.ok() && in.left() > 0) {
    const Purge purge = Purge::read(&in);
    PurgeProgress its;
    // A node that has lost its index begins its generations anew.
    its.generation = std::min(in.u64(), last_generation);
    const uint8_t flags = in.u8();
    its.only_erases = (flags & kPurgeFinished) != 0;
    its.stands_in = (flags & kPurgeStandsIn) != 0;
    its.overtaken = !its.only_erases;  // the earlier run may have known that
    rules.begin(purge, its);
  }
  if (!in.ok()) return error(StatusCode::kInvalidArgument, "the purges end early");
  rules.stamps_ = rules.log_.floors();
  return rules;
}
}  // namespace terrace
