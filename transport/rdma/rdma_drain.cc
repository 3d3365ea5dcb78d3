#include "transport/rdma/rdma_drain.h"

#include <utility>

namespace terrace {

void RdmaDrain::add(VerbsQueuePair queue_pair, uint32_t requests, Nanos now) {
  ibv_qp* const key = queue_pair.get();
  const bool reported = reported_.erase(key) > 0;
  ibv_qp_attr failed{};
  failed.qp_state = IBV_QPS_ERR;
  // Only a removed device refuses. Then nothing but its destruction stops the queue pair.
  if (verbs().modify_qp(key, &failed, IBV_QP_STATE) != 0) return;
  completions_ += requests;
  waiting_.emplace(key, Stopped{std::move(queue_pair), requests, now});
  if (reported) last_receive_reported(key);
}

void RdmaDrain::last_receive_reported(const ibv_qp* queue_pair) {
  if (auto found = waiting_.extract(queue_pair)) {
    polling_.push_back(std::move(found.mapped()));
  } else {
    reported_.insert(queue_pair);
  }
}

void RdmaDrain::tick(Nanos now) {
  for (auto it = waiting_.begin(); it != waiting_.end();) {
    const auto each = it++;
    if (now - each->second.since >= kReportTimeout) last_receive_reported(each->first);
  }
}

/// The queue of a busy port is never empty, so a whole queue of completions is enough too. It
/// counts twice, because the first poll may have begun before the report.
void RdmaDrain::polled(size_t found, size_t capacity) {
  for (Stopped& each : polling_) {
    each.polled += found;
    if (found > 0 && each.polled < 2 * capacity) continue;
    completions_ -= each.requests;
    reported_.erase(each.queue_pair.get());  // a new queue pair may get its address
    each.queue_pair.reset();
  }
  std::erase_if(polling_, [](const Stopped& each) { return !each.queue_pair; });
}
}  // namespace terrace
