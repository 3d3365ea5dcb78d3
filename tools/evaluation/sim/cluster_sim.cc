#include "tools/evaluation/sim/cluster_sim.h"

#include <algorithm>
#include <numeric>

namespace terrace {
namespace {
constexpr double kExchangePeriodS = 15;  // of the nodes with their controller
/// An exchange takes as long as several requests, and after fewer it has little to pass on.
constexpr size_t kRequestsPerExchangeMin = 8;
constexpr double kRestartS = 10;
constexpr size_t kProbedPart = 20;  // of the trace

double share_of(uint64_t part, uint64_t all) {
  return all == 0 ? 1 : static_cast<double>(part) / static_cast<double>(all);
}

/// One pass through the trace.
class ClusterPass {
 public:
  ClusterPass(const CacheTrace& trace, const ClusterSimOptions& options,
              const std::function<void()>& progress)
      : requests_(trace.requests()),
        progress_(progress),
        model_(options.placement == SimPlacement::prompt ||
                       options.placement == SimPlacement::no_copies
                   ? make_searched_cluster(trace, options)
                   : make_hashed_cluster(trace, options)) {
    EvictionPolicy* const policy = model_->nodes()[0].policy();
    if (policy != nullptr && policy->learning() != nullptr && options.nodes > 1) {
      shared_ = model_->nodes()[0].learner().parameters();
    }
  }

  ClusterModel& model() { return *model_; }
  size_t middle() const { return requests_.size() / 2; }

  /// Serves the requests before `end` that were not served yet, and returns their hits.
  uint64_t serve(size_t end, std::vector<uint64_t>* losses = nullptr) {
    uint64_t hits = 0;
    for (; next_ < end; ++next_) {
      if (shared_ && next_ >= exchange_at_request_ && requests_[next_].time_s >= exchange_at_s_)
        exchange();
      hits += model_->serve(requests_[next_], losses);
      if (progress_) progress_();
    }
    return hits;
  }

  uint64_t probe() {
    const size_t count = (requests_.size() + kProbedPart - 1) / kProbedPart;
    uint64_t hits = 0;
    for (size_t i = 0; i < count; ++i) hits += model_->probe(requests_[next_ + i], i);
    return hits;
  }

  uint32_t fullest() {
    const std::vector<SimulatedNode>& nodes = model_->nodes();
    const auto emptier = [](const auto& a, const auto& b) { return a.size() < b.size(); };
    return static_cast<uint32_t>(std::max_element(nodes.begin(), nodes.end(), emptier) -
                                 nodes.begin());
  }

  /// Serves the first half of the trace, at whose end the event is over.
  void serve_until(SimEvent event) {
    if (event == SimEvent::restart) restart_all();
    serve(middle());
    if (event == SimEvent::death) model_->set_alive(fullest(), false);
    if (event == SimEvent::drain) model_->drain(fullest(), requests_[next_].time_s);
    if (event == SimEvent::join) {
      model_->join();
      if (shared_) model_->nodes().back().learner().adopt(*shared_);
    }
  }

 private:
  /// If the trace is too short, the nodes restart faster.
  void restart_all() {
    const auto count = static_cast<uint32_t>(model_->nodes().size());
    const double end_s = requests_[middle()].time_s;
    const double each_s = std::min(kRestartS, (end_s - requests_[0].time_s) / count);
    const auto serve_before = [this](double time_s) {
      while (next_ < middle() && requests_[next_].time_s < time_s) serve(next_ + 1);
    };
    serve_before(end_s - count * each_s);
    for (uint32_t node = 0; node < count; ++node) {
      model_->set_alive(node, false);
      serve_before(end_s - (count - node - 1) * each_s);
      model_->set_alive(node, true);
    }
  }

  /// What the controller does with what the nodes have learned.
  void exchange() {
    exchange_at_s_ = requests_[next_].time_s + kExchangePeriodS;
    exchange_at_request_ = next_ + kRequestsPerExchangeMin;
    std::vector<LearnedParameters> learned;
    for (SimulatedNode& node : model_->nodes()) {
      learned.push_back(node.learner().parameters());
    }
    const LearnedParameters merged = merge(shared_.value_or(LearnedParameters{}), learned);
    for (SimulatedNode& node : model_->nodes()) node.learner().adopt(merged);
    shared_ = merged;
  }

  const std::vector<BlockRequest>& requests_;
  const std::function<void()>& progress_;
  const std::unique_ptr<ClusterModel> model_;
  size_t next_ = 0;
  std::optional<LearnedParameters> shared_;
  double exchange_at_s_ = 0;
  size_t exchange_at_request_ = 0;
};

PolicyLead measure_lead(const CacheTrace& trace, const ClusterSimOptions& options,
                        const std::function<void()>& progress) {
  const auto hits = [&](uint32_t nodes, PolicyKind policy) {
    ClusterSimOptions changed = options;
    changed.nodes = nodes;
    changed.policy = policy;
    if (nodes == 1) changed.placement = SimPlacement::hash;  // all are equal, and this is quick
    ClusterPass pass(trace, changed, progress);
    const uint64_t tokens = pass.serve(trace.requests().size());
    return share_of(tokens, std::max<uint64_t>(pass.model().counts().tokens, 1));
  };
  return {hits(options.nodes, PolicyKind::lru), hits(1, options.policy), hits(1, PolicyKind::lru)};
}
}  // namespace

size_t cluster_sim_passes(const ClusterSimOptions& options, size_t events) {
  return 1 + events + (options.capacity == 0 ? 0 : 3);
}

ClusterReport simulate_cluster(const CacheTrace& trace, const ClusterSimOptions& options,
                               std::span<const SimEvent> events,
                               const std::function<void()>& progress) {
  ClusterReport report;
  const size_t requests = trace.requests().size();
  if (requests == 0) return report;
  uint64_t at_once = 0;
  uint64_t afterwards = 0;
  {
    ClusterPass calm(trace, options, progress);
    std::vector<uint64_t> losses(options.nodes);
    calm.serve(calm.middle(), &losses);
    at_once = calm.probe();
    afterwards = calm.serve(requests, &losses);
    report.counts = calm.model().counts();
    const uint64_t hits = report.counts.hit_tokens;
    report.hits = share_of(hits, std::max<uint64_t>(report.counts.tokens, 1));
    const uint64_t lost = std::accumulate(losses.begin(), losses.end(), uint64_t{0});
    report.death_worst = share_of(hits - *std::max_element(losses.begin(), losses.end()), hits);
    report.death_mean = share_of(hits * options.nodes - lost, hits * options.nodes);
    uint64_t blocks = 0;
    for (const SimulatedNode& node : calm.model().nodes()) blocks += node.size();
    report.fullest = share_of(calm.model().nodes()[calm.fullest()].size() * options.nodes, blocks);
  }
  for (const SimEvent event : events) {
    ClusterPass pass(trace, options, progress);
    pass.serve_until(event);
    const uint64_t probed = pass.probe();
    report.events.push_back(
        {event, share_of(probed, at_once), share_of(pass.serve(requests), afterwards)});
  }
  if (options.capacity > 0) report.lead = measure_lead(trace, options, progress);
  return report;
}
}  // namespace terrace
