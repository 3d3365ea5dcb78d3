// Operations of the client on one named node, for a thread that may block. The engine sees none of
// their completions, and the nodes do not count them in their hit ratio.
#pragma once
#include <condition_variable>
#include <map>
#include <optional>
#include <span>
#include <utility>

#include "client/ops/op_observer.h"
#include "client/submit/submitter.h"
#include "kernels/mutex.h"

namespace terrace {

/// Thread-confined, except for cancel(). Each start() needs its finish() before the destructor.
class NodeCalls final : private OpObserver {
 public:
  /// The reply of describe() for so many keys fits into a message, whatever their section tables.
  static constexpr size_t kKeysPerCall = 64;

  explicit NodeCalls(Submitter* submitter) : submitter_(submitter) {}

  /// Calls `submit(options)`, and returns a ticket for finish().
  template <class Options, class Submit>
  uint64_t start(NodeId node, Options options, const Submit& submit) {
    options.node = node;
    options.priority = Priority::store;
    options.observer = this;
    bool refused = false;
    {
      const MutexLock lock(&mutex_);  // not during the submission, when the loop may need it
      options.user_tag = ++tickets_;
      calls_.try_emplace(options.user_tag);
      refused = cancelled_;
    }
    const StatusOr<OpId> op = refused ? StatusOr<OpId>(StatusCode::kCancelled) : submit(options);
    const MutexLock lock(&mutex_);
    Call& call = calls_.at(options.user_tag);
    if (op.ok()) {
      call.op = *op;
      if (cancelled_) submitter_->cancel(*op);
    } else {
      call.completion.emplace().status = op.status();
    }
    return options.user_tag;
  }

  /// Blocks. If the client refused the operation, the completion has only a status.
  Completion finish(uint64_t ticket) {
    const MutexLock lock(&mutex_);
    std::optional<Completion>& completion = calls_.at(ticket).completion;
    while (!completion.has_value()) completed_.wait(mutex_);
    Completion taken = *std::move(completion);
    calls_.erase(ticket);
    return taken;
  }

  /// Ends the running operations early, and refuses all later ones with kCancelled. Thread-safe.
  void cancel() {
    const MutexLock lock(&mutex_);
    cancelled_ = true;
    for (const auto& [ticket, call] : calls_) {
      if (call.op != OpId{} && !call.completion.has_value()) submitter_->cancel(call.op);
    }
  }

  /// One entry for each key, or the reason why the node gave none.
  StatusOr<std::vector<KeyInfo>> lookup(NodeId node, NamespaceId ns,
                                        std::span<const ChunkKey> keys) {
    LookupOptions uncounted;
    uncounted.uncounted = true;
    Completion done = finish(start(node, uncounted, [&](const LookupOptions& options) {
      return submitter_->lookup(ns, keys, options);
    }));
    TERRACE_RETURN_IF_ERROR(check_answer(done.status, done.keys.size(), keys.size()));
    return std::move(done.keys);
  }

  /// One entry for each of at most kKeysPerCall keys. An object that the node lacks has no
  /// sections.
  StatusOr<std::vector<ObjectDescription>> describe(NodeId node, NamespaceId ns,
                                                    std::span<const ChunkKey> keys) {
    Completion done = finish(start(node, OpOptions(), [&](const OpOptions& options) {
      return submitter_->describe(ns, keys, options);
    }));
    // An object with a damaged header is lost, like one that was evicted.
    const Status status = done.status.code() == StatusCode::kDataLoss ? ok_status() : done.status;
    TERRACE_RETURN_IF_ERROR(check_answer(status, done.descriptions.size(), keys.size()));
    for (const StatusCode code : done.key_codes) {
      const bool lost = code == StatusCode::kNotFound || code == StatusCode::kDataLoss;
      if (code != StatusCode::kOk && !lost) return error(code, "the node cannot read an object");
    }
    return std::move(done.descriptions);
  }

 private:
  struct Call {
    OpId op{};
    std::optional<Completion> completion;
  };

  static Status check_answer(const Status& status, size_t answers, size_t keys) {
    if (!status.ok() && status.code() != StatusCode::kNotFound) return status;
    if (answers == keys) return ok_status();
    return error(StatusCode::kInternal, "the node answered for " + std::to_string(answers) +
                                            " of " + std::to_string(keys) + " keys");
  }

  void completed(Completion completion) override {
    const MutexLock lock(&mutex_);
    const uint64_t ticket = completion.user_tag;
    calls_.at(ticket).completion = std::move(completion);
    completed_.notify_one();
  }

  Submitter* const submitter_;
  Mutex mutex_;
  std::condition_variable_any completed_;
  std::map<uint64_t, Call> calls_ TERRACE_GUARDED_BY(mutex_);  // by ticket
  uint64_t tickets_ TERRACE_GUARDED_BY(mutex_) = 0;
  bool cancelled_ TERRACE_GUARDED_BY(mutex_) = false;
};

/// Whether the node has the object in a tier of its own. All nodes reach the shared tier.
inline bool held_by_node(const KeyInfo& info) {
  return info.code == StatusCode::kOk && (info.tiers & ~mask_of(Tier::shared)) != 0;
}
}  // namespace terrace
