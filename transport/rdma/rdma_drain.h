// Drains the queue pairs of a shared receive queue before it destroys them. A buffer that a queue
// pair has taken returns only by its completion, and mlx5 discards the completions of a destroyed
// queue pair. So a queue pair enters the error state, the card reports its last receive, the device
// polls the completions, and only then is it destroyed. Thread-confined to the loop.
#pragma once
#include <cstddef>
#include <cstdint>
#include <map>
#include <set>
#include <vector>

#include "base/clock.h"
#include "transport/rdma/verbs_handles.h"

namespace terrace {

class RdmaDrain {
 public:
  /// How long a queue pair waits for the report. A driver may send none.
  static constexpr Nanos kReportTimeout = seconds(2);

  /// Stops the queue pair at once. The card still completes its `requests` unfinished sends.
  void add(VerbsQueuePair queue_pair, uint32_t requests, Nanos now);
  /// Takes IBV_EVENT_QP_LAST_WQE_REACHED. For a queue pair that has failed it comes before add().
  void last_receive_reported(const ibv_qp* queue_pair);
  /// Ends the waits that have lasted kReportTimeout.
  void tick(Nanos now);
  /// Call after each poll, once its `found` completions are handled. 0: the queue was empty.
  /// `capacity` is that of the completion queue.
  void polled(size_t found, size_t capacity);

  bool wants_poll() const { return !polling_.empty(); }
  /// Entries of the completion queue that the sends of these queue pairs may fill.
  uint32_t completions() const { return completions_; }

 private:
  struct Stopped {
    VerbsQueuePair queue_pair;
    uint32_t requests = 0;
    Nanos since{0};
    size_t polled = 0;  // completions since the report
  };
  std::set<const ibv_qp*> reported_;  // before add()
  std::map<const ibv_qp*, Stopped> waiting_;
  std::vector<Stopped> polling_;
  uint32_t completions_ = 0;
};
}  // namespace terrace
