// The requests that the node still has to learn from. The queue has a fixed size: a request that
// does not fit is left out as a whole, so what leaves the queue is a sample of whole prompts.
// No I/O, no clock. Thread-confined.
#pragma once
#include <cstddef>
#include <deque>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "server/node/learning/asked_prompt.h"

namespace terrace {

class PromptQueue {
 public:
  static constexpr size_t kPromptsMax = 4096;

  /// `blocks_max`: of all waiting requests together.
  explicit PromptQueue(size_t blocks_max = size_t{1} << 18) : names_(blocks_max) {}
  /// Memory for the names of the next request, which push() adds. Empty: there is no room.
  std::span<uint64_t> room_for(size_t blocks);
  /// `prompt.use.names` is what room_for() returned, with all names set.
  void push(AskedPrompt prompt) {
    blocks_ += prompt.use.names.size();
    whole_prompts_ += prompt.use.whole ? 1 : 0;
    prompts_.push_back(std::move(prompt));
  }

  /// The time of the newest whole prompt after `since_s` that has this name. It searches only the
  /// requests with the newest 65,536 names.
  std::optional<double> last_request_of(uint64_t name, double since_s) const;

  bool empty() const { return prompts_.empty(); }
  size_t size() const { return prompts_.size(); }
  bool has_whole_prompt() const { return whole_prompts_ > 0; }
  /// The oldest request. Its names are valid until pop().
  const AskedPrompt& front() const { return prompts_.front(); }
  void pop() {
    blocks_ -= front().use.names.size();
    whole_prompts_ -= front().use.whole ? 1 : 0;
    prompts_.pop_front();
  }
  /// Of all waiting requests together.
  size_t blocks() const { return blocks_; }

 private:
  std::vector<uint64_t> names_;  // a ring; the names of a request are never divided
  std::deque<AskedPrompt> prompts_;
  size_t blocks_ = 0;
  size_t whole_prompts_ = 0;
};
}  // namespace terrace
