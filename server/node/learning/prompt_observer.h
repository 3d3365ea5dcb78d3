// Passes what clients ask for to those who learn from it: the eviction policy, the history of hits,
// and people who record a trace. A lookup only copies the names of its blocks into a queue. Later
// turns of the loop work it off, at a pace that leaves the loop's time to requests. Loop thread
// only, except for the metrics.
#pragma once
#include <array>
#include <deque>
#include <optional>
#include <span>

#include "base/loop/counter.h"
#include "base/loop/loop.h"
#include "base/retention.h"
#include "server/node/accounting/client_account.h"
#include "server/node/learning/access_log.h"
#include "server/node/learning/background_pace.h"
#include "server/node/learning/hit_history.h"
#include "server/node/learning/new_block_counter.h"
#include "server/node/learning/prompt_queue.h"
#include "server/node/learning/request_log.h"
#include "server/node/learning/tag_table.h"
#include "storage/chunk_store.h"

namespace terrace {

class PromptObserver {
 public:
  /// Numbers of blocks in the last minutes, updated every 10 s (HitCounts).
  struct Window {
    const char* name = "";  // as a label
    std::chrono::minutes length{0};
    Counter asked, found, lru, unlimited, gained_by_twice;
  };
  struct Metrics {
    Counter prompts, blocks;  // worked off
    Counter worked_ns;        // CPU time that this took
    Counter left_out;         // requests for which the queue had no room
    std::array<Window, 3> windows{};
  };
  PromptObserver(Loop* loop, ChunkStore* store);
  ~PromptObserver();
  PromptObserver(const PromptObserver&) = delete;
  PromptObserver& operator=(const PromptObserver&) = delete;

  /// A client has asked for these objects, which are in the order of a prompt, and was answered.
  /// Call it once for each request of an engine.
  void asked(const AskedNamespace& ns, std::span<const ChunkKey> keys, const FoundBlocks& found);
  /// A client has reported a whole prompt. Copies its names, and sets its time.
  void used(AskedPrompt prompt);
  /// A client has stored an object.
  void stored(NamespaceId ns, const ChunkKey& key, const Retention& retention);
  /// A request whose last block is `key` has ended after so many generated tokens.
  void answered(NamespaceId ns, const ChunkKey& key, uint32_t tokens) {
    tags_.add_output(block_name(ns, key), tokens);
  }
  /// Whether the node has yet to learn from a whole prompt, or a task of after_learning() waits.
  bool is_behind() const { return queue_.has_whole_prompt() || !waiting_.empty(); }
  /// Runs `task` on a later turn, when the node has learned from all requests that wait now. The
  /// node makes no pauses until then. Tasks keep their order. The caller limits their number.
  void after_learning(Task task);
  /// As QueuedRequestSearch.
  std::optional<Nanos> queued_request_of(uint64_t name, Nanos since) const;
  const Metrics& metrics() const { return metrics_; }
  RequestLog& log() { return log_; }
  AccessLog& accesses() { return accesses_; }

 private:
  void step();
  void enqueue(AskedPrompt prompt, Nanos now);
  bool has_work() const { return !queue_.empty() || !waiting_.empty(); }
  void work_once();
  void learn_next();
  void learn_first_part(const AskedPrompt& whole);
  void learn_other_part(const AskedPrompt& whole);
  double count_new(const AskedPrompt& prompt);
  void arm(Nanos pause);
  void update_windows();

  Loop* const loop_;
  ChunkStore* const store_;
  LookupRate rate_;
  PromptQueue queue_;
  /// How far the oldest prompt in the queue is learned.
  struct Progress {
    size_t blocks = 0;  // of the first part; 0: not begun
    size_t names = 0;   // of all parts
    size_t part = 0;    // in AskedPrompt::others
    size_t in_part = 0;
    uint64_t last_run = 0;  // the name that the last part with runs ended with
  } done_;
  struct WaitingTask {
    uint64_t prompts = 0;  // it runs when Metrics::prompts has reached this
    Task task;
  };
  std::deque<WaitingTask> waiting_;
  struct RecentPut {
    double time_s = 0;
    uint64_t name = 0;
  };
  std::deque<RecentPut> recent_puts_;  // that new_blocks_ does not know yet
  TagTable tags_;
  NewBlockCounter new_blocks_;
  HitHistory history_;
  RequestLog log_;
  AccessLog accesses_{&loop_->clock(), &tags_};
  Metrics metrics_;
  Timer next_step_;
  Timer next_update_;
  Timer next_period_;  // of new_blocks_
  Nanos paused_{0};    // when the last step ended
  Nanos cpu_then_{0};  // CPU time of the thread at that moment
};
}  // namespace terrace
