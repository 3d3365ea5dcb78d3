// The operations of one blocking call: they share a deadline, and the engine never sees their
// completions. For one thread.
#pragma once
#include <condition_variable>
#include <mutex>
#include <string>
#include <vector>

#include "base/clock.h"
#include "client/ops/op_observer.h"
#include "client/ranked_types.h"

namespace terrace {

class BlockingCall final : private OpObserver {
 public:
  BlockingCall(Client* client, NamespaceId ns, const RankedOptions& options);
  BlockingCall(const BlockingCall&) = delete;
  BlockingCall& operator=(const BlockingCall&) = delete;
  /// Waits for the operations.
  ~BlockingCall();

  bool expired() const { return clock_.now() >= end_; }
  /// The options of the next operation.
  template <class Options>
  Options options() {
    Options made;
    made.deadline = std::max(milliseconds(1), std::chrono::ceil<milliseconds>(end_ - clock_.now()));
    made.observer = this;
    made.place = place;
    return made;
  }
  /// Registers memory until release(), or the end of the call.
  StatusOr<RegionId> use(std::span<const std::byte> memory);
  void release();
  /// Takes the result of a submitting call that had options().
  void started(const StatusOr<OpId>& op);
  /// Waits for all operations so far. The result has their first error, and the last one's keys.
  Completion wait();
  /// Starts the operations for any number of keys, and waits. `submit` is a call of the client.
  Status for_keys(StatusOr<OpId> (Client::*submit)(NamespaceId, std::span<const ChunkKey>,
                                                   const OpOptions&),
                  std::span<const ChunkKey> keys);

  /// Stores raw objects, each from its fragment, and waits. One that exists is no error.
  Status put(std::span<PutItem> items, std::span<const Fragment> fragments);
  Status put(PutItem item, std::string_view bytes);
  StatusOr<std::string> fetch(const ChunkKey& key, uint64_t bytes);
  /// Of all fetches that have ended.
  TierBytes tier_bytes();

  PromptPlace place{};  // for all later operations

 private:
  void completed(Completion completion) override;

  Client* const client_;
  const NamespaceId ns_;
  const RankedOptions& options_;
  const SystemClock clock_;
  const Nanos end_;
  std::vector<RegionId> regions_;
  std::mutex mutex_;
  std::condition_variable changed_;
  // Guarded by mutex_. An operation may complete before started(), so the count may be negative.
  int64_t in_flight_ = 0;
  Completion result_;
  TierBytes tier_bytes_{};
};
}  // namespace terrace
