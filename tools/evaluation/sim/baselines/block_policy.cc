#include "tools/evaluation/sim/baselines/block_policy.h"

#include <algorithm>

#include "base/check.h"

namespace terrace {

void BlockPolicy::serve(const BlockRequest& request) {
  ++requests_;
  const size_t used = std::min<uint64_t>(request.blocks.size(), capacity_);
  const std::span<const uint32_t> blocks = request.blocks.first(used);
  for (const uint32_t block : blocks) {
    if (block >= slots_.size()) slots_.resize(std::max<size_t>(block + 1, 2 * slots_.size()));
    slots_[block].request = requests_;
    slots_[block].was_here = slots_[block].here;
  }
  begin(request, used);
  for (size_t place = used; place-- > 0;) {
    if (slots_[blocks[place]].here) {
      hit(blocks[place], place);
    } else {
      miss(blocks[place], place);
    }
  }
  end();
  TERRACE_CHECK(size_ <= capacity_);
  for (const uint32_t block : blocks) {
    Slot& slot = slots_[block];
    if (slot.here && !slot.was_here) ++writes_;
    slot.was_here = true;  // counts a duplicate once
  }
}

void BlockPolicy::enter(uint32_t block) {
  TERRACE_CHECK(!slots_[block].here);
  slots_[block].here = true;
  ++size_;
}

void BlockPolicy::leave(uint32_t block) {
  TERRACE_CHECK(slots_[block].here);
  slots_[block].here = false;
  --size_;
}
}  // namespace terrace
