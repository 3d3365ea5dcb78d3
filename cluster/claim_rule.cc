#include "cluster/claim_rule.h"

#include <algorithm>

namespace terrace {
namespace {
constexpr size_t kPromptEnds = size_t{1} << 16;
// Per return. Claims make misses rare, so those must count for long. A restart moves all
// conversations once, which must not.
constexpr double kMissesKept = 0.999;
constexpr double kMovesKept = 0.995;
/// A router that moves every fourth turn passes so many returns without a move once in 100 times.
constexpr uint64_t kReturnsMin = 16;
constexpr double kMissedShareMin = 0.005;
/// Claims prevent only some of the misses, but turn nearly every move into one.
constexpr double kMissedPerMovedMin = 3;
}  // namespace

/// The blocks up to the last one that has ended a prompt. 0: there is none.
size_t ClaimRule::returning_blocks(std::span<const uint64_t> names) {
  size_t blocks = ends_.empty() ? 0 : names.size();
  while (blocks > 0 && slot_of(names[blocks - 1]).name != names[blocks - 1]) --blocks;
  return blocks;
}

void ClaimRule::Share::add(double kept, size_t blocks, size_t of_blocks) {
  part = kept * part + static_cast<double>(blocks);
  whole = kept * whole + static_cast<double>(of_blocks);
}

void ClaimRule::add_return(NamespaceId ns, size_t blocks, size_t moved, size_t missed) {
  Returns& returns = returns_[ns];
  ++returns.count;
  returns.moved.add(kMovesKept, moved, blocks);
  returns.missed.add(kMissesKept, missed, blocks);
}

/// A prompt moves only once, because nobody claims a prefix that many conversations share.
bool ClaimRule::count_if_moved(const Request& request, size_t blocks) {
  PromptEnd& end = slot_of(request.names[blocks - 1]);
  if (end.engine == request.engine) return false;
  end = {};
  add_return(request.ns, blocks, blocks, 0);
  return true;
}

void ClaimRule::searched(const Request& request) {
  const size_t blocks = returning_blocks(request.names);
  if (blocks > 0) count_if_moved(request, blocks);
}

void ClaimRule::requested(const Request& request, size_t usable) {
  ends_.resize(kPromptEnds);
  const size_t blocks = returning_blocks(request.names);
  const bool adds_blocks = usable < request.names.size();
  if (blocks > 0 && !count_if_moved(request, blocks)) {
    const size_t missed = blocks - std::min(usable, blocks);
    add_return(request.ns, blocks, 0, missed);
    if (adds_blocks) slot_of(request.names[blocks - 1]) = {};
  }
  if (adds_blocks) slot_of(request.names.back()) = {request.names.back(), request.engine};
}

bool ClaimRule::claims_pay(NamespaceId ns) const {
  const auto found = returns_.find(ns);
  if (found == returns_.end()) return false;
  const Returns& returns = found->second;
  const double missed_min = std::max(kMissedShareMin, kMissedPerMovedMin * returns.moved.value());
  return returns.count >= kReturnsMin && returns.missed.value() > missed_min;
}
}  // namespace terrace
