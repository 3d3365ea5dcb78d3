#include "storage/publishing/growing_prompts.h"

#include <algorithm>
#include <unordered_set>
#include <utility>

namespace terrace {

void GrowingPrompts::add(const PromptPosition& position, ObjectRef object, Nanos now) {
  units_[position.unit] = {position.before, object, now};
}

/// The puts of a prompt end in any order, so only now is it clear which units are ends.
std::vector<GrowingPrompts::Prompt> GrowingPrompts::take_paused_since(Nanos time) {
  std::unordered_set<uint64_t> inner;
  for (const auto& [name, unit] : units_) inner.insert(unit.before);
  std::vector<std::pair<Nanos, uint64_t>> ends;
  for (const auto& [name, unit] : units_) {
    if (unit.added <= time && !inner.contains(name)) ends.emplace_back(unit.added, name);
  }
  std::ranges::sort(ends);
  std::vector<Prompt> prompts;
  for (const auto& [added, end] : ends) {
    Prompt& prompt = prompts.emplace_back();
    for (auto unit = units_.extract(end); unit; unit = units_.extract(unit.mapped().before)) {
      prompt.push_back(unit.mapped().object);
    }
  }
  return prompts;
}
}  // namespace terrace
