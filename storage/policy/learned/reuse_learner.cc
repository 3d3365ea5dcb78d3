#include "storage/policy/learned/reuse_learner.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <utility>

namespace terrace {
namespace {
/// Each later charge comes at twice the age. Before its first charge a block teaches only by its
/// return, so that must come before most returns do.
constexpr double kFirstChargeSeconds = 7.5 / 16;
constexpr uint64_t kRebuildEveryRequests = 8;
constexpr size_t kBlocksPerRun = 4;
constexpr size_t kChargesMax = 1024;  // per request
constexpr int64_t kTurnMax = (1 << 14) - 1;
constexpr uint32_t kUsesMax = 0xFFFF;
constexpr double kLastGapShare = 0.25;  // of the last gap in the mean, after the first four

double chance_of(double logit) {
  return 1 / (1 + std::exp(-logit));
}

uint16_t depth_at(size_t place) {
  return static_cast<uint16_t>(std::min<size_t>(place, KnownBlock::kDepthMax));
}

void set_depth(KnownBlock* block, size_t place) {
  block->depth = depth_at(place) & KnownBlock::kDepthMax;
}
}  // namespace

ReuseLearner::ReuseLearner(size_t blocks)
    : known_(blocks),
      run_slots_(static_cast<uint32_t>(std::max<size_t>(known_.size() / kBlocksPerRun, 1))),
      sessions_(kSessions) {
  runs_.grow_to(run_slots_.count());
}

void ReuseLearner::grow() {
  known_.grow();
  const uint32_t added = run_slots_.count();
  runs_.grow_to(added + 1);
  Run& old = runs_[run_slots_.split()];
  if (run_slots_.of(old.number) == added) runs_[added] = std::exchange(old, {});
}

ReuseLearner::Run* ReuseLearner::waiting_run(uint32_t number) {
  Run& run = runs_[run_slots_.of(number)];
  return run.number == number && run.left > 0 ? &run : nullptr;
}

/// The derivative of log(1 - p x P(gap < age)) with regard to the logit of p, less what was
/// charged. The weight of a run is the square root of its length, because its blocks return
/// together.
void ReuseLearner::charge(Run* run, double age_s) {
  const double p = chance_of(returns_.logit(run->features));
  const double before = gaps_.share_before(run->gap_class, age_s);
  const double charge = p * (1 - p) * before / (1 - p * before);
  const double weight = run->left / std::sqrt(run->blocks);
  returns_.learn(run->features, -weight * (charge - run->charged));
  run->charged = static_cast<float>(charge);
}

/// At most kChargesMax, so that a request after a long pause does not take long. Later requests do
/// the rest.
void ReuseLearner::charge_until_now() {
  size_t charges = 0;
  for (size_t k = 0; k < kCheckpoints; ++k) {
    const double age = kFirstChargeSeconds * static_cast<double>(uint64_t{1} << k);
    for (; !due_[k].empty(); due_[k].pop_front()) {
      const uint32_t number = due_[k].front();
      Run* const run = waiting_run(number);
      if (run == nullptr) continue;
      if (run->time_s + age > now_s_) break;
      if (++charges > kChargesMax) return;
      charge(run, age);
      if (k + 1 < kCheckpoints) due_[k + 1].push_back(number);
    }
  }
}

/// The derivative of log(p), and what was charged for these blocks comes back.
void ReuseLearner::returned(uint32_t number, uint32_t blocks) {
  Run* const run = waiting_run(number);
  if (run == nullptr) return;
  const double p = chance_of(returns_.logit(run->features));
  const double weight = blocks / std::sqrt(run->blocks);
  returns_.learn(run->features, weight * (1 - p + run->charged));
  gaps_.add(run->gap_class, now_s_ - run->time_s, blocks);
  run->left -= std::min(run->left, blocks);
}

/// Returns the number of known blocks at the beginning of the request.
size_t ReuseLearner::learn_returns(std::span<const uint64_t> names) {
  found_.clear();
  size_t matched = 0;
  uint32_t run = 0;
  uint32_t blocks = 0;  // that return from this run
  const auto is_document = [](const KnownBlock* block) {
    return block != nullptr && PopularityModel::rates(block->outlook);
  };
  for (const uint64_t name : names) {
    KnownBlock* const block = known_.find(name);
    if (block != nullptr && block->uses > 0 && matched == found_.size()) ++matched;
    found_.push_back(block);
    if (is_document(block)) popularity_.will_end_wait(name);
  }
  for (const KnownBlock* const block : found_) {
    if (is_document(block)) popularity_.end_wait(block->name, now_s_);
    const uint32_t its_run = block == nullptr ? 0 : block->run;
    if (its_run != run) {
      if (blocks > 0) returned(run, blocks);
      run = its_run;
      blocks = 0;
    }
    ++blocks;
  }
  if (blocks > 0) returned(run, blocks);
  return matched;
}

/// A request that begins with the whole prompt of another one is the next turn of its conversation.
/// But if the last block of that prompt was used more often than the conversation has turns, it is
/// a template, and the request is a new one.
bool ReuseLearner::continues(size_t matched) const {
  const KnownBlock* const last = matched == 0 ? nullptr : found_[matched - 1];
  return last != nullptr && last->ended == 1 && last->uses <= last->turn;
}

/// What the request does not say follows from its blocks.
RequestFacts ReuseLearner::facts_of(const PromptUse& prompt, size_t matched) {
  const uint64_t tokens = uint64_t{prompt.block_tokens} * prompt.names.size();
  RequestFacts facts;
  facts.category = prompt.category;
  facts.input_tokens = prompt.input_tokens == 0 ? tokens : std::min(prompt.input_tokens, tokens);
  facts.output_tokens = prompt.output_tokens;
  const uint64_t old_tokens = prompt.block_tokens * std::max<uint64_t>(matched, prompt.usable);
  facts.new_tokens = facts.input_tokens - std::min(facts.input_tokens, old_tokens);
  const KnownBlock* const last = continues(matched) ? found_[matched - 1] : nullptr;
  if (last != nullptr) facts.session_gap_s = now_s_ - last->time_s();
  facts.turn = prompt.turn >= 0 ? prompt.turn : last != nullptr ? last->turn + 1 : 1;
  if (prompt.session >= 0) {
    Session& session = sessions_[static_cast<uint64_t>(prompt.session) % kSessions];
    facts.session_gap_s = session.number == prompt.session ? now_s_ - session.time_s : -1;
    session = {prompt.session, now_s_};
  }
  return facts;
}

ReuseLearner::Run& ReuseLearner::begin_run(const Features& features, uint8_t gap_class) {
  Run& run = runs_[run_slots_.of(next_run_)];
  run = {};
  run.number = next_run_;
  run.time_s = now_s_;
  run.gap_class = gap_class;
  run.features = features;
  due_[0].push_back(next_run_);
  if (++next_run_ == 0) next_run_ = 1;
  return run;
}

/// The mean time between the uses of a block, with the last one. Recent times count more. For
/// documents it is the mean of square roots, so that it falls fast when one becomes popular.
double ReuseLearner::mean_gap(const KnownBlock& block, double last_gap_s, bool document) {
  if (last_gap_s < 0 || block.mean_gap_s < 0) return last_gap_s;
  const double share = std::max(kLastGapShare, 1.0 / block.uses);
  if (!document) return block.mean_gap_s + share * (last_gap_s - block.mean_gap_s);
  const double root = (1 - share) * std::sqrt(block.mean_gap_s) + share * std::sqrt(last_gap_s);
  return root * root;
}

KnownBlock& ReuseLearner::record_of(uint64_t name, double own_time_s) {
  KnownBlock* const block = known_.find(name);
  return block != nullptr ? *block : known_.add(name, own_time_s);
}

void ReuseLearner::add_part(const PromptUse& part) {
  for (size_t i = 0; i < part.names.size() && part.places[i] < outlooks_.size(); ++i) {
    KnownBlock& block = record_of(part.names[i], now_s_);
    block.set_time(now_s_);
    block.before = i == 0 ? part.before : part.names[i - 1];
    if (part.cold) block.before = other_part_name(part.names[i]);
    block.outlook = outlooks_[part.places[i]];
    const bool behind = part.kind == PartKind::tail || part.kind == PartKind::checkpoints;
    set_depth(&block, part.places[i] + (behind ? 1 : 0));
  }
}

void ReuseLearner::learn(const PromptUse& prompt) {
  known_.will_find(prompt.names);
  if (!prompt.places.empty()) return add_part(prompt);
  outlooks_.clear();
  if (prompt.time_s > clock_s_) now_s_ += prompt.time_s - clock_s_;
  if (std::isfinite(prompt.time_s)) clock_s_ = prompt.time_s;
  charge_until_now();
  if (requests_++ % kRebuildEveryRequests == 0) gaps_.rebuild_next();
  const size_t matched = learn_returns(prompt.names);
  const double idle_s = matched == 0 ? 0 : now_s_ - found_[matched - 1]->time_s();
  const bool documents =
      detector_.detect(prompt, found_, matched < found_.size() && continues(matched), idle_s);
  if (documents) popularity_.pass_time(prompt.names.size(), now_s_);
  use_blocks(prompt, facts_of(prompt, matched), documents);
}

/// Gives each block of the request its outlook, and begins the wait for its next use.
void ReuseLearner::use_blocks(const PromptUse& prompt, const RequestFacts& facts, bool documents) {
  const FeatureMaker maker(facts);
  const auto turn = static_cast<uint16_t>(std::clamp<int64_t>(facts.turn, 1, kTurnMax));
  const uint64_t full = facts.input_tokens / std::max(prompt.block_tokens, 1U);
  Run* run = nullptr;
  Outlook outlook;
  for (size_t place = 0; place < prompt.names.size(); ++place) {
    const uint64_t name = prompt.names[place];
    KnownBlock* block = found_[place];
    // The request may have the block twice, or another of its blocks may have taken the record.
    if (block == nullptr || block->name != name) block = &record_of(name, now_s_);
    const uint64_t before = place == 0 ? 0 : prompt.names[place - 1];
    // An engine asks for a request's first document twice: alone, and with those behind it.
    const bool twice = (documents || PopularityModel::rates(block->outlook)) && block->uses > 0 &&
                       block->before == before && block->moved == 0 &&
                       now_s_ - block->time_s() < 1 / KnownBlock::kTicksPerSecond;
    BlockFacts its;
    its.uses = uint32_t{block->uses} + (twice ? 0 : 1);
    its.gap_s = block->uses == 0 ? -1 : now_s_ - block->time_s();
    its.position = uint64_t{prompt.block_tokens} * place;
    its.partial = place >= full;
    const double mean_gap_s = twice ? block->mean_gap_s : mean_gap(*block, its.gap_s, documents);
    if (documents || twice) {
      run = nullptr;
      outlook = PopularityModel::outlook_of(its.uses, mean_gap_s);
      // Engines also ask for names that they never store. A new block therefore waits in stored().
      if (its.uses > 1 || block->object != KnownBlock::kNoObject)
        popularity_.begin_wait(name, outlook, now_s_);
    } else if (const Features features = maker.of(its);
               run == nullptr || run->features != features) {
      // A new block will return when its conversation does.
      const double gap_s = its.gap_s < 0 ? facts.session_gap_s : mean_gap_s;
      outlook.gap_class = GapTable::class_of(gap_s, facts.category);
      outlook.chance = GapTable::chance_class(returns_.logit(features));
      run = &begin_run(features, outlook.gap_class);
    }
    if (run != nullptr) run->left = ++run->blocks;
    block->moved = documents && block->moves_behind(before) ? 1 : 0;
    block->before = block->moved == 1 ? 0 : before;
    block->set_time(now_s_);
    block->run = run == nullptr ? 0 : run->number;
    block->mean_gap_s = static_cast<float>(mean_gap_s);
    block->uses = static_cast<uint16_t>(std::min<uint32_t>(its.uses, kUsesMax));
    block->turn = turn & kTurnMax;
    block->ended = place + 1 == full ? 1 : 0;
    block->outlook = outlook;
    set_depth(block, prompt.has_more_parts ? place : 0);
    if (prompt.has_more_parts) outlooks_.push_back(outlook);
  }
}

ReuseLearner::Facts ReuseLearner::facts_of(const KnownBlock* block, double time_s) const {
  if (block == nullptr) return {};
  const bool recent = own_time(time_s) - block->time_s() <= kSameRequestSeconds;
  return {recent ? block->outlook : Outlook(),
          block->depth,
          block->object,
          block->before,
          block->moved == 1,
          block->uses,
          block->ended == 1};
}

ReuseLearner::Facts ReuseLearner::facts_at(size_t place) const {
  if (place >= outlooks_.size()) return {};
  return {.outlook = outlooks_[place], .depth = depth_at(place)};
}

void ReuseLearner::share_outlook(uint64_t name, Outlook outlook) {
  KnownBlock& block = record_of(name, now_s_);
  if (block.uses > 0) return;
  block.outlook = outlook;
  block.set_time(std::max(block.time_s(), now_s_));
}

Outlook ReuseLearner::outlook(uint64_t name, double time_s) {
  return facts(name, time_s).outlook;
}

ReuseLearner::Facts ReuseLearner::stored(uint64_t name, uint32_t object, double time_s) {
  KnownBlock& block = record_of(name, own_time(time_s));
  const bool first = std::exchange(block.object, object) == KnownBlock::kNoObject;
  if (first && block.uses == 1 && PopularityModel::rates(block.outlook))
    popularity_.begin_wait(name, block.outlook, block.time_s());
  // A request that the put has overtaken must still find the record.
  if (block.uses == 0 && own_time(time_s) - block.time_s() > kSameRequestSeconds)
    block.outlook = {};
  if (block.uses == 0 && !block.outlook.known()) block.set_time(own_time(time_s));
  return facts_of(&block, time_s);
}

void ReuseLearner::recall(uint64_t name, double time_s, uint32_t uses, double mean_gap_s) {
  KnownBlock& block = known_.add(name, time_s);
  block.uses = static_cast<uint16_t>(std::min<uint32_t>(uses, kUsesMax));
  block.mean_gap_s = static_cast<float>(mean_gap_s);
}

LearnedParameters ReuseLearner::parameters() const {
  return {returns_.weights(), returns_.steps(), gaps_.counts()};
}

bool ReuseLearner::adopt(const LearnedParameters& parameters) {
  const LearnedParameters before = this->parameters();
  if (!returns_.adopt(parameters.weights, parameters.steps)) return false;
  if (gaps_.adopt(parameters.gaps)) return true;
  returns_.adopt(before.weights, before.steps);
  return false;
}

uint64_t ReuseLearner::memory_bytes() const {
  uint64_t due = 0;
  for (const std::deque<uint32_t>& runs : due_) due += runs.size() * sizeof(uint32_t);
  return known_.memory_bytes() + runs_.memory_bytes() + sessions_.size() * sizeof(Session) + due +
         popularity_.memory_bytes();
}
}  // namespace terrace
