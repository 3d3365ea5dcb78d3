#include "storage/placement/slab_registry.h"

#include <algorithm>
#include <utility>

#include "base/check.h"
#include "storage/dram/arena.h"
#include "storage/hbm/hbm_tier.h"
#include "storage/nvme/nvme_tier.h"

namespace terrace {
namespace {
constexpr Nanos kPopulatePeriod = milliseconds(20);
constexpr Nanos kReplacePeriod = milliseconds(2);
constexpr Nanos kRegisterPeriod = microseconds(200);
}  // namespace

SlabRegistry::SlabRegistry(StoreParts& store, std::function<void(uint32_t slab)> replaced)
    : store_(store), replaced_(std::move(replaced)), timer_([this] { look(); }) {}

void SlabRegistry::start() {
  slabs_.resize(store_.arena->slab_count());
  look();
}

bool SlabRegistry::knows_all() const {
  return store_.arena->populated() && known_ == store_.arena->slabs_populated();
}

bool SlabRegistry::add() {
  if (!store_.arena->add()) return false;
  store_.loop->arm(&timer_, store_.loop->now());
  return true;
}

void SlabRegistry::stop() {
  store_.loop->disarm(&timer_);
}

void SlabRegistry::listen(SlabListener listener) {
  listener_ = std::move(listener);
  for (uint32_t slab = 0; slab < slabs_.size(); ++slab) {
    if (slabs_[slab].present) tell(slab);
  }
}

void SlabRegistry::tell(uint32_t slab) {
  if (listener_) listener_(slab, store_.arena->memory_of(slab), slabs_[slab].present);
}

void SlabRegistry::came(uint32_t slab) {
  slabs_[slab].present = true;
  store_.hbm->host_memory(store_.arena->memory_of(slab), true);
  tell(slab);
  if (store_.nvme->present()) moving_.push_back(slab);
}

void SlabRegistry::replace(uint32_t slab, DomainId next) {
  TERRACE_CHECK(slabs_[slab].present);
  slabs_[slab].present = false;
  slabs_[slab].next = next;
  store_.hbm->host_memory(store_.arena->memory_of(slab), false);
  tell(slab);
  std::erase(moving_, slab);
  moving_.insert(moving_.begin(), slab);  // first, because a domain or a resize waits for it
  store_.loop->arm(&timer_, store_.loop->now());
}

void SlabRegistry::look() {
  if (store_.closing()) return;  // closing waits for everything that was started
  Arena& arena = *store_.arena;
  const uint32_t populated = arena.slabs_populated();
  std::vector<uint32_t> fresh;
  while (known_ < populated) fresh.push_back(arena.populated_slab(known_++));
  for (uint32_t slab : fresh) came(slab);
  store_.metrics.slabs_populating.set(knows_all() ? 0 : arena.slab_count() - known_);
  for (const auto& [slab, present] : arena.replaced()) {
    if (slab >= slabs_.size()) slabs_.resize(slab + 1);
    slabs_[slab] = Slab();
    if (present) came(slab);
    replaced_(slab);
  }
  if (!fresh.empty()) store_.space_changed();
  if (!moving_.empty() && step(moving_.front())) moving_.erase(moving_.begin());
  Nanos wait = Nanos::max();
  // Not arena.populated(): the last slab may have come since this turn asked for the new ones.
  if (!knows_all()) wait = kPopulatePeriod;
  if (arena.replacing() > 0) wait = kReplacePeriod;
  if (!moving_.empty()) wait = kRegisterPeriod;
  if (wait != Nanos::max()) store_.loop->arm(&timer_, store_.loop->now() + wait);
}

/// Registers or unregisters a part of the slab's memory with the devices. True when this is
/// complete.
bool SlabRegistry::step(uint32_t slab) {
  Slab& state = slabs_[slab];
  const std::span<std::byte> memory = store_.arena->memory_of(slab);
  if (state.present) {
    const uint64_t bytes = std::min<uint64_t>(kStepBytes, memory.size() - state.registered);
    store_.nvme->expect_memory(memory.subspan(state.registered, bytes));
    state.registered += bytes;
    return state.registered == memory.size();
  }
  if (state.registered > 0) {
    const uint64_t first = (state.registered - 1) / kStepBytes * kStepBytes;
    store_.nvme->forget_memory(memory.subspan(first, state.registered - first));
    state.registered = first;
  }
  if (state.registered > 0) return false;
  store_.arena->replace(slab, state.next);
  return true;
}
}  // namespace terrace
