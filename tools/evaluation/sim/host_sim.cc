#include "tools/evaluation/sim/host_sim.h"

#include <algorithm>
#include <deque>
#include <functional>
#include <queue>
#include <utility>
#include <vector>

#include "base/system/prng.h"
#include "tools/evaluation/sim/host_caches.h"

namespace terrace {
namespace {
constexpr double kWarmSeconds = 1800;  // three of the longest pauses
// The measurement ends with the first of these two.
constexpr double kMeasuredSeconds = 40'000;
constexpr size_t kMeasuredRequests = 10'000;
constexpr size_t kWarmRequestsMax = 10 * kMeasuredRequests;  // for users who never pause
constexpr size_t kRunningMax = 256;
constexpr double kSecondsPerDay = 86'400;
constexpr uint32_t kUsersPerStep = 32;  // the search ends at steps of 1 / this of the users

/// Each block costs time, so the caches take several small blocks of a trace as one.
uint64_t ids_per_block(const SimulatedHost& host) {
  constexpr uint64_t kBlockTokensMin = 256;
  return (kBlockTokensMin + host.block_tokens - 1) / host.block_tokens;
}

uint64_t block_tokens_of(const SimulatedHost& host) {
  return ids_per_block(host) * host.block_tokens;
}

uint64_t blocks_of(const TraceRequest& request, const SimulatedHost& host) {
  const uint64_t ids = std::min(request.block_ids.size(), host.context_tokens / host.block_tokens);
  return ids / ids_per_block(host);
}

uint64_t longest_prompt_blocks(std::span<const UserSession> sessions, const SimulatedHost& host) {
  uint64_t longest = 0;
  for (const UserSession& session : sessions) {
    for (const UserTurn& turn : session)
      longest = std::max(longest, blocks_of(*turn.request, host));
  }
  return longest;
}

class HostSim {
 public:
  HostSim(std::span<const UserSession> sessions, const SimulatedHost& host, uint64_t seed)
      : sessions_(sessions), host_(host), prng_(seed), caches_(cache_sizes()) {}
  HostFigures run(uint32_t users, double percentile);

 private:
  struct User {
    std::span<const UserTurn> turns;  // that its session has left
    uint64_t lap = 0;                 // each pass over the trace has other blocks
  };
  struct Request {
    uint32_t user = 0;
    double sent_s = 0;
    double pause_s = 0;
    std::vector<uint64_t> blocks{};
    uint64_t prompt_tokens = 0;
    uint64_t answer_tokens = 0;
    uint64_t answer_blocks = 0;
    uint64_t computed_tokens = 0;
    double loaded_s = 0;  // when its hit has arrived
    bool has_ended = false;
  };
  using Arrival = std::pair<double, uint32_t>;  // of a user

  uint64_t blocks_in(double bytes) const { return static_cast<uint64_t>(bytes / block_bytes()); }
  double block_bytes() const {
    return static_cast<double>(block_tokens_) * host_.model.kv_bytes_per_token;
  }
  HostCaches::Sizes cache_sizes() const;
  User next_session();
  Request next_request(uint32_t user, double sent_s);
  void admit_waiting();
  void step();
  void end_chunk(Request* request, uint64_t tokens);
  void run_until(double end_s, size_t requests_max);

  const std::span<const UserSession> sessions_;
  const SimulatedHost& host_;
  const uint64_t block_tokens_ = block_tokens_of(host_);
  Prng prng_;
  HostCaches caches_;
  std::vector<size_t> order_;  // of the sessions
  uint64_t sessions_begun_ = 0;
  std::vector<User> users_;
  std::priority_queue<Arrival, std::vector<Arrival>, std::greater<>> arrivals_;
  std::deque<Request> waiting_;
  std::vector<Request> running_;
  double now_s_ = 0;
  // Since the warm-up.
  std::vector<double> first_tokens_s_;
  double answered_tokens_ = 0;
  double admitted_tokens_ = 0;
  double hit_tokens_ = 0;
};

HostCaches::Sizes HostSim::cache_sizes() const {
  return {blocks_in(host_.gpu_bytes), blocks_in(host_.dram_bytes), blocks_in(host_.nvme_bytes)};
}

HostSim::User HostSim::next_session() {
  const uint64_t number = sessions_begun_++;
  return {sessions_[order_[number % order_.size()]], number / order_.size()};
}

HostSim::Request HostSim::next_request(uint32_t user, double sent_s) {
  User& its = users_[user];
  if (its.turns.empty()) its = next_session();
  const UserTurn& turn = its.turns.front();
  its.turns = its.turns.subspan(1);
  Request request{user, sent_s, turn.pause_s};
  const std::span<const uint64_t> ids = turn.request->block_ids;
  uint64_t name = Prng(its.lap).next();  // an engine's names cover the whole prefix
  const uint64_t stride = ids_per_block(host_);
  for (size_t i = 0; i < blocks_of(*turn.request, host_) * stride; ++i) {
    name = Prng(name ^ ids[i]).next();
    if ((i + 1) % stride == 0) request.blocks.push_back(name);
  }
  const uint64_t whole_tokens = request.blocks.size() * block_tokens_;
  const uint64_t tokens = std::min(ids.size() * host_.block_tokens, host_.context_tokens);
  request.prompt_tokens = std::max(tokens, whole_tokens + 1);
  const uint64_t room = (blocks_in(host_.gpu_bytes) - request.blocks.size()) * block_tokens_;
  request.answer_tokens = std::clamp<uint64_t>(turn.request->output_tokens, 1, room);
  request.answer_blocks = (request.answer_tokens - 1) / block_tokens_ + 1;
  return request;
}

/// In order of arrival, while the step has tokens left.
void HostSim::admit_waiting() {
  uint64_t due_tokens = 0;
  for (const Request& each : running_) {
    due_tokens += each.prompt_tokens - std::min(each.computed_tokens, each.prompt_tokens - 1);
  }
  while (!waiting_.empty() && due_tokens < host_.step_tokens && running_.size() < kRunningMax) {
    Request& request = waiting_.front();
    if (!caches_.fits(request.blocks, request.answer_blocks)) return;
    const HostCaches::Hit hit = caches_.admit(request.blocks, request.answer_blocks);
    const auto load_s = [this](uint64_t blocks, Tier tier) {
      const auto tokens = static_cast<double>(blocks * block_tokens_);
      const SavingModel& model = host_.model;
      return tokens * model.kv_bytes_per_token / model.bytes_per_s[static_cast<size_t>(tier)];
    };
    request.loaded_s = now_s_ + load_s(hit.dram, Tier::dram) + load_s(hit.nvme, Tier::nvme);
    request.computed_tokens = (hit.gpu + hit.dram + hit.nvme) * block_tokens_;
    admitted_tokens_ += static_cast<double>(request.prompt_tokens);
    hit_tokens_ += static_cast<double>(request.computed_tokens);
    due_tokens += request.prompt_tokens - request.computed_tokens;
    running_.push_back(std::move(request));
    waiting_.pop_front();
  }
}

void HostSim::step() {
  const SavingModel& model = host_.model;
  uint64_t tokens_left = host_.step_tokens;
  std::vector<std::pair<Request*, uint64_t>> chunks;
  double seconds = host_.weights_s;
  for (Request& each : running_) {
    if (each.loaded_s > now_s_ || tokens_left == 0) continue;
    const bool decodes = each.computed_tokens >= each.prompt_tokens;
    const uint64_t tokens =
        decodes ? 1 : std::min(tokens_left, each.prompt_tokens - each.computed_tokens);
    tokens_left -= tokens;
    chunks.emplace_back(&each, tokens);
    const auto position = static_cast<double>(each.computed_tokens);
    seconds += model.recompute_s(position, static_cast<double>(tokens));
    seconds += position * model.kv_bytes_per_token / host_.memory_bytes_per_s;
  }
  now_s_ += seconds;
  for (const auto& [request, tokens] : chunks) end_chunk(request, tokens);
  std::erase_if(running_, [](const Request& each) { return each.has_ended; });
}

void HostSim::end_chunk(Request* request, uint64_t tokens) {
  request->computed_tokens += tokens;
  if (request->computed_tokens == request->prompt_tokens) {
    first_tokens_s_.push_back(now_s_ - request->sent_s);
    caches_.save(request->blocks);
  }
  if (request->computed_tokens + 1 < request->prompt_tokens + request->answer_tokens) return;
  answered_tokens_ += static_cast<double>(request->prompt_tokens + request->answer_tokens);
  caches_.release(request->blocks, request->answer_blocks);
  request->has_ended = true;
  arrivals_.emplace(now_s_ + request->pause_s, request->user);
}

void HostSim::run_until(double end_s, size_t requests_max) {
  while (now_s_ < end_s && first_tokens_s_.size() < requests_max) {
    if (waiting_.empty() && running_.empty()) now_s_ = std::max(now_s_, arrivals_.top().first);
    for (; !arrivals_.empty() && arrivals_.top().first <= now_s_; arrivals_.pop()) {
      waiting_.push_back(next_request(arrivals_.top().second, arrivals_.top().first));
    }
    admit_waiting();
    step();
  }
}

HostFigures HostSim::run(uint32_t users, double percentile) {
  for (size_t i = 0; i < sessions_.size(); ++i) {
    order_.push_back(i);
    std::swap(order_[i], order_[prng_.below(i + 1)]);
  }
  users_.resize(users);
  for (uint32_t user = 0; user < users; ++user) {
    arrivals_.emplace(prng_.unit() * kWarmSeconds / 2, user);
  }
  run_until(kWarmSeconds, kWarmRequestsMax);
  const double began_s = now_s_;
  const uint64_t written = caches_.nvme_writes();
  first_tokens_s_.clear();
  answered_tokens_ = admitted_tokens_ = hit_tokens_ = 0;
  run_until(began_s + kMeasuredSeconds, kMeasuredRequests);

  // A request that still waits counts with its wait so far.
  for (const Request& each : waiting_) first_tokens_s_.push_back(now_s_ - each.sent_s);
  if (first_tokens_s_.empty()) first_tokens_s_.push_back(now_s_ - began_s);
  std::ranges::sort(first_tokens_s_);
  const double rank = percentile / 100 * static_cast<double>(first_tokens_s_.size() - 1);
  const double written_bytes = static_cast<double>(caches_.nvme_writes() - written) * block_bytes();
  const double seconds = now_s_ - began_s;
  return {users, first_tokens_s_[static_cast<size_t>(rank)], answered_tokens_ / seconds,
          hit_tokens_ / std::max(admitted_tokens_, 1.0), written_bytes / seconds * kSecondsPerDay};
}
}  // namespace

double gpu_bytes_min(std::span<const UserSession> sessions, const SimulatedHost& host) {
  const uint64_t tokens = (longest_prompt_blocks(sessions, host) + 1) * block_tokens_of(host);
  return static_cast<double>(tokens) * host.model.kv_bytes_per_token;
}

HostFigures simulate_host(std::span<const UserSession> sessions, const SimulatedHost& host,
                          uint32_t users, double percentile, uint64_t seed) {
  return HostSim(sessions, host, seed).run(users, percentile);
}

HostFigures most_users(const std::function<HostFigures(uint32_t users)>& simulate, double goal_s) {
  HostFigures served = simulate(1);
  if (served.first_token_s > goal_s) {
    served.users = 0;
    return served;
  }
  uint32_t too_many = kHostUsersMax + 1;
  while (too_many - served.users > std::max(1U, served.users / kUsersPerStep)) {
    const uint32_t users = too_many > kHostUsersMax ? std::min(2 * served.users, kHostUsersMax)
                                                    : (served.users + too_many) / 2;
    const HostFigures figures = simulate(users);
    if (figures.first_token_s <= goal_s) {
      served = figures;
    } else {
      too_many = users;
    }
  }
  return served;
}
}  // namespace terrace
