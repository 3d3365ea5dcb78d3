#include "server/node/learning/prompt_queue.h"

#include <algorithm>

namespace terrace {

std::span<uint64_t> PromptQueue::room_for(size_t blocks) {
  const std::span<uint64_t> all(names_);
  if (prompts_.empty()) return blocks <= all.size() ? all.first(blocks) : std::span<uint64_t>();
  if (prompts_.size() == kPromptsMax) return {};
  const std::span<const uint64_t> oldest = prompts_.front().use.names;
  const std::span<const uint64_t> newest = prompts_.back().use.names;
  const auto used_from = static_cast<size_t>(oldest.data() - all.data());
  const auto used_to = static_cast<size_t>(newest.data() + newest.size() - all.data());
  if (used_to <= used_from) {  // the free part is in the middle
    return blocks <= used_from - used_to ? all.subspan(used_to, blocks) : std::span<uint64_t>();
  }
  if (blocks <= all.size() - used_to) return all.subspan(used_to, blocks);
  return blocks <= used_from ? all.first(blocks) : std::span<uint64_t>();
}

std::optional<double> PromptQueue::last_request_of(uint64_t name, double since_s) const {
  // Each put of a slower rank searches in vain, so one search must be short.
  constexpr size_t kNamesSearchedMax = size_t{1} << 16;
  size_t searched = 0;
  for (auto prompt = prompts_.rbegin(); prompt != prompts_.rend(); ++prompt) {
    const PromptUse& use = prompt->use;
    if (use.time_s <= since_s || searched >= kNamesSearchedMax) break;
    searched += use.names.size();
    if (use.whole && std::ranges::find(use.names, name) != use.names.end()) return use.time_s;
  }
  return std::nullopt;
}
}  // namespace terrace
