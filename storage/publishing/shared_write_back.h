// Chooses what the node publishes in the shared tier without a request, and when. Thread-confined.
//
// A prompt is published when it has paused, with all of its prefix that the tier lacks. Documents
// follow their ingestion. Other objects are published shortly before their eviction, or when the
// node drains. The newest prompt goes first, so a node that falls behind skips old ones as a whole.
// Eviction never waits for this: an object that was not copied in time is dropped and counted
// (evictions_unshared).
#pragma once
#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <unordered_set>
#include <vector>

#include "base/chunked_array.h"
#include "base/loop/loop.h"
#include "storage/catalog/catalog_observer.h"
#include "storage/catalog/store_parts.h"
#include "storage/publishing/growing_prompts.h"
#include "storage/shared/transfer_window.h"
#include "storage/types/admin_jobs.h"

namespace terrace {

class SharedWriteBack final : public CatalogObserver {
 public:
  explicit SharedWriteBack(StoreParts& store);
  ~SharedWriteBack() override { store_.loop->disarm(&timer_); }
  void start();
  /// Publishes the objects that the tier lacks, because the node is about to leave its cluster. It
  /// leaves out those that the tier has evicted, because they would displace newer ones.
  void drain();
  /// As drain(), and reports to `pass`. The first failure ends the pass, but not the publishing.
  /// New objects wait for its end, so that it ends although engines go on saving.
  void drain(std::shared_ptr<PublishPass> pass);
  /// For closing the store. Publishes the prompts that wait, and without NVMe all other objects. It
  /// gives up after a failure, and begins no file after 20 s.
  void finish();
  void stop();
  bool idle() const { return is_stopped_ && running_files_ == 0; }

  void object_added(uint32_t id, const ObjectFacts& facts) override;
  void object_used(uint32_t id) override;
  /// Counts an evicted object that the shared tier has not got. Copying is then too slow, so it
  /// begins at once.
  void object_evicted(uint32_t id) override;

 private:
  /// What is published together.
  struct Job {
    std::vector<ObjectRef> objects;
    bool is_prompt = false;  // as GrowingPrompts::Prompt. Otherwise these are all its objects
    Nanos since{0};
  };
  void kick();
  void step();
  void add_to_prompts(uint32_t id, Nanos now);
  void take_paused(bool all);
  void skip_old_jobs();
  void skip_all();
  void follow_passes();
  void fail_passes(const Status& why);
  bool may_start();
  bool may_finish();
  /// Fills `current_`. False: there is no work.
  bool find_work();
  void begin_scan();
  void scan();
  void find_victims();
  void add_victims(Tier tier, uint32_t list);
  /// Whether the object should be published now.
  bool is_wanted(uint32_t id) const;
  bool exists(const ObjectRef& object) const;
  /// Appends the wanted objects of the prompt that ends with this one, its beginning first.
  void add_prompt(uint32_t end);
  uint64_t file_bytes_max() const;
  void write_file();
  void object_published(uint32_t id);
  void file_written(uint64_t bytes, Nanos began, const Status& result);

  StoreParts& store_;
  GrowingPrompts prompts_;
  GrowingPrompts checkpoints_;  // each unit stands for the checkpoints at one place of a prompt
  Job documents_;               // `since`: the first one was added
  Nanos last_document_{0};
  std::deque<Job> jobs_;           // the newest last
  std::deque<ObjectRef> current_;  // the rest of the job that is being published
  bool is_current_a_prompt_ = false;
  std::unordered_set<uint32_t> running_objects_;
  /// By index id: the tier has had the object since its last use. If the tier has evicted it, it is
  /// older than all that the tier has now. Only a prompt that continues publishes it again.
  ChunkedArray<bool> was_shared_;
  uint32_t running_files_ = 0;
  TransferWindow window_;
  std::optional<uint32_t> next_scanned_;  // nullopt: the node does not drain
  uint32_t scan_end_ = 0;
  std::vector<std::shared_ptr<PublishPass>> passes_;
  bool has_postponed_objects_ = false;  // they came during a pass
  Nanos overfull_since_{0};             // while there are passes
  std::optional<Nanos> finish_by_;
  Nanos next_pause_check_{0};
  Nanos rests_until_{0};
  bool is_stopped_ = true;
  Timer timer_{[this] { step(); }};
};
}  // namespace terrace
