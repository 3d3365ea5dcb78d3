#include "base/purge/purge_rules.h"

#include <algorithm>
#include <utility>

namespace terrace {
namespace {
constexpr uint8_t kPurgeFinished = 1;
constexpr uint8_t kPurgeStandsIn = 2;
}  // namespace

PurgeIndex::PurgeIndex(const std::map<Purge, PurgeProgress>& purges) {
  for (const auto& [purge, progress] : purges) {
    Marks& marks = tenants_[purge.tenant][purge.ns];
    Mark* mark = purge.keeps_pinned ? &marks.unpinned : &marks.all;
    if (!purge.session.empty()) mark = &marks.sessions[purge.session];
    if (purge.salt_tag != 0) mark = &marks.salts[purge.salt_tag];
    if (!progress.stands_in) mark->number = std::max(mark->number, purge.number);
    if (progress.generation < mark->generation) continue;
    mark->generation = progress.generation;
    mark->latest = purge;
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

bool PurgeIndex::forbids(const PurgeTags& object, uint64_t stamp) const {
  return find(object, [stamp](const Mark& each) { return stamp < each.number; }) != nullptr;
}

bool PurgeRules::learn(const PurgeLog& news, uint64_t last_generation, uint64_t stamp_given) {
  std::map<std::string, uint64_t> newest;
  for (const Purge& purge : news.purges()) newest[purge.tenant] = log_.newest(purge.tenant);
  if (!log_.merge(news)) return false;
  stand_in_for_missed(last_generation);
  std::erase_if(progress_, [this](const auto& each) {
    return !each.second.stands_in && !log_.purges().contains(each.first);
  });
  for (const Purge& purge : log_.purges()) {
    const bool overtaken = purge.number <= std::max(newest[purge.tenant], stamp_given);
    progress_.try_emplace(purge,
                          PurgeProgress{.generation = last_generation, .overtaken = overtaken});
  }
  rebuild();
  return true;
}

/// The node cannot tell what the dropped purges selected, so it erases all of their tenant.
void PurgeRules::stand_in_for_missed(uint64_t last_generation) {
  for (const auto& [tenant, floor] : log_.floors()) {
    if (floor <= stamp(tenant)) continue;
    std::erase_if(progress_, [&name = tenant](const auto& each) {
      return each.second.stands_in && each.first.tenant == name;
    });
    progress_[{tenant, floor}] = {
        .generation = last_generation, .only_erases = true, .stands_in = true};
  }
}

void PurgeRules::rebuild() {
  index_ = std::make_shared<PurgeIndex>(progress_);
  erasing_ = in_stage(PurgeStage::erasing).size();
}

uint64_t PurgeRules::stamp(const std::string& tenant) const {
  const auto found = stamps_.find(tenant);
  return found == stamps_.end() ? 0 : found->second;
}

std::vector<Purge> PurgeRules::in_stage(PurgeStage stage) const {
  std::vector<Purge> purges;
  for (const auto& [purge, progress] : progress_) {
    if (progress.stage == stage) purges.push_back(purge);
  }
  return purges;
}

void PurgeRules::advance(const std::vector<Purge>& purges) {
  for (const Purge& purge : purges) {
    PurgeProgress* const its = progress(purge);
    if (its == nullptr) continue;
    its->failure = ok_status();
    if (its->stage == PurgeStage::erasing) {
      --erasing_;
      stamps_[purge.tenant] = std::max(stamp(purge.tenant), purge.number);
      its->stage = its->only_erases ? PurgeStage::done : PurgeStage::shared_tier;
    } else {
      const bool overwrites = its->stage == PurgeStage::shared_tier && purge.overwrite;
      its->stage = overwrites ? PurgeStage::overwriting : PurgeStage::done;
    }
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
    PurgeProgress& its = rules.progress_[Purge::read(&in)];
    // A node that has lost its index begins its generations anew.
    its.generation = std::min(in.u64(), last_generation);
    const uint8_t flags = in.u8();
    its.only_erases = (flags & kPurgeFinished) != 0;
    its.stands_in = (flags & kPurgeStandsIn) != 0;
    its.overtaken = !its.only_erases;  // the earlier run may have known that
  }
  if (!in.ok()) return error(StatusCode::kInvalidArgument, "the purges end early");
  rules.stamps_ = rules.log_.floors();
  rules.rebuild();
  return rules;
}
}  // namespace terrace
