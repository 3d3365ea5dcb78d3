#include "storage/placement/reclaimer.h"

#include <algorithm>
#include <array>
#include <vector>

#include "base/loop/period.h"
#include "base/system/machine_memory.h"
#include "storage/catalog/tier_prices.h"
#include "storage/hbm/hbm_tier.h"
#include "storage/index/row_queue.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/nvme_writer.h"
#include "storage/placement/slab_balancer.h"
#include "storage/placement/write_back.h"

namespace terrace {
namespace {
constexpr uint64_t kBurstShare = 8;              // bursts keep at most an eighth of a tier free
constexpr uint64_t kSegmentBytesMin = 4 * kMiB;  // so that small objects find room for batches
constexpr uint64_t kObjectsPerStep = 128;  // that the watermark of NVMe evicts in one turn, about
constexpr Nanos kBurstMemory = seconds(10);
constexpr Nanos kPricesPeriod = seconds(1);  // of the gauges; each price takes a walk
}  // namespace

void Reclaimer::slab_replaced(uint32_t slab) {
  store_.balancer->replaced(slab);
  kick();
}

void Reclaimer::kick() {
  if (kicked_) return;
  kicked_ = true;
  store_.later([this] { step(); });
}

void Reclaimer::step() {
  kicked_ = false;
  const bool more_dram = step_dram();
  const bool more_nvme = step_nvme();
  store_.update_gauges();
  if (!next_prices_.armed())
    store_.loop->arm(&next_prices_, next_period_start(store_.loop->now(), kPricesPeriod));
  if (more_dram || more_nvme) kick();
}

void Reclaimer::tell_prices() {
  double dram = 0;
  for (const auto& [domain, holding] : store_.arena->holdings()) {
    dram = std::max(dram, store_.prices->dram(DomainId{domain}));
  }
  store_.prices->tell(Tier::dram, dram);
  store_.prices->tell(Tier::hbm, store_.hbm->price());
  store_.prices->tell(Tier::nvme, store_.prices->nvme());
}

uint64_t Reclaimer::objects_max() const {
  static const uint64_t memory = machine_memory_bytes();
  return store_.config.objects_limit(store_.arena->capacity_bytes() + store_.nvme->total_bytes(),
                                     memory);
}

uint64_t Reclaimer::surplus_objects() const {
  const uint64_t limit = objects_max();
  const uint64_t spare = std::max<uint64_t>(1, limit * store_.config.watermark_permille / 1000);
  const uint64_t objects = store_.index.count();
  return objects + spare > limit ? objects + spare - limit : 0;
}

uint64_t Reclaimer::lacking(DomainId domain) const {
  const Arena::Holding& held = store_.arena->holding(domain);
  const uint64_t free = held.free + store_.arena->unowned_bytes();
  // Without NVMe a put evicts at once, and free space would only cost hits.
  const uint64_t for_bursts =
      store_.nvme->works() ? std::min(burst_bytes(), held.capacity / kBurstShare) : 0;
  const uint64_t mark = std::max(store_.config.watermark(held.capacity), for_bursts);
  return free < mark ? mark - free : 0;
}

uint64_t Reclaimer::burst_bytes() const {
  return store_.loop->now() - burst_at_ < kBurstMemory ? burst_bytes_ : 0;
}

void Reclaimer::puts_have(uint64_t bytes) {
  if (bytes < burst_bytes()) return;
  burst_bytes_ = bytes;
  burst_at_ = store_.loop->now();
}

std::shared_ptr<ArenaSpace> Reclaimer::dram_space(DomainId domain, uint64_t bytes, bool put) {
  if (put) return put_space(domain, bytes, store_.write_back->behind());
  return allocate(domain, bytes, std::array{Evictor::Unwritten::demote});
}

std::shared_ptr<ArenaSpace> Reclaimer::put_space(DomainId domain, uint64_t bytes, bool may_drop) {
  constexpr std::array kTries{Evictor::Unwritten::pass_over, Evictor::Unwritten::drop};
  return allocate(domain, bytes, std::span(kTries).first(may_drop ? 2 : 1));
}

std::shared_ptr<ArenaSpace> Reclaimer::allocate(DomainId domain, uint64_t bytes,
                                                std::span<const Evictor::Unwritten> tries) {
  store_.balancer->used(domain);
  std::shared_ptr<ArenaSpace> space = store_.arena->allocate(domain, bytes);
  if (space == nullptr) store_.balancer->want(domain);
  // Otherwise the node would evict all that it may, and still have no space for the object.
  const bool can_win = space == nullptr && store_.arena->fits_after_eviction(domain, bytes);
  for (const Evictor::Unwritten unwritten : tries) {
    if (!can_win) break;
    // Each region of a slab serves one size class, so the freed space may not fit the object. In
    // that case, free more.
    uint64_t goal = bytes;
    for (uint64_t won = 0; space == nullptr && won < store_.arena->capacity_bytes(); goal *= 2) {
      const uint64_t now = store_.evictor->evict_dram(domain, goal, unwritten);
      if (now == 0) break;
      won += now;
      space = store_.arena->allocate(domain, bytes);
      if (now < goal && space == nullptr) break;  // plan() reached its limits; later turns continue
    }
  }
  if (space == nullptr) {
    Wanted& wanted = dram_wanted_[static_cast<uint32_t>(domain)];
    if (wanted.bytes == 0) wanted.since = store_.loop->now();
    wanted.bytes = std::max(wanted.bytes, bytes);
  }
  if (space == nullptr || lacking(domain) > 0) kick();
  return space;
}

std::string Reclaimer::why_full(DomainId domain, uint64_t bytes) const {
  if (store_.arena->fits_after_eviction(domain, bytes)) {
    return "objects there are leaving for it, some by way of nvme: try again";
  }
  const Arena::Held held = store_.arena->held_in(domain);
  return std::to_string(held.pinned) + " bytes there are pinned and " +
         std::to_string(held.in_use) +
         " are in use by readers, leases and writes; it does not fit beside them, so nothing was "
         "evicted: unpin objects, try again when they are not in use, or raise dram_bytes";
}

bool Reclaimer::step_dram() {
  std::vector<uint32_t> domains;
  for (const auto& [domain, holding] : store_.arena->holdings()) domains.push_back(domain);
  for (const auto& [domain, wanted] : dram_wanted_) {
    if (store_.arena->holding(DomainId{domain}).slabs.empty()) domains.push_back(domain);
  }
  bool more = false;
  for (uint32_t domain : domains) more |= step_domain(DomainId{domain});
  return more;
}

bool Reclaimer::step_domain(DomainId domain) {
  const auto it = dram_wanted_.find(static_cast<uint32_t>(domain));
  uint64_t wanted = it == dram_wanted_.end() ? 0 : it->second.bytes;
  if (wanted > 0 && store_.arena->allocate(domain, wanted) != nullptr) {
    const auto waited =
        std::chrono::duration_cast<microseconds>(store_.loop->now() - it->second.since);
    store_.metrics.time_to_free[kDram].record_us(static_cast<uint64_t>(waited.count()));
    dram_wanted_.erase(it);
    wanted = 0;
  }
  uint64_t need = lacking(domain);
  if (need == 0 && wanted == 0) return false;
  const bool coming = store_.balancer->want(domain);
  if (coming && wanted == 0) return false;  // the new slab is enough
  const bool can_win = wanted > 0 && store_.arena->fits_after_eviction(domain, wanted);
  if (can_win) need = std::max(need, wanted);
  const uint64_t won =
      need > 0 ? store_.evictor->evict_dram(domain, need, Evictor::Unwritten::demote) : 0;
  // Now only a write-back or a new slab can help. The reclaimer runs again after either.
  if (won == 0 && wanted > 0 && !coming) dram_wanted_.erase(it);
  return won > 0 && wanted > 0;
}

bool Reclaimer::step_nvme() {
  const Evictor::Leaving& leaving = store_.evictor->leaving_nvme();
  if (store_.nvme_writer->retry()) nvme_goal_ = 0;
  const uint64_t wanted = store_.nvme_writer->wanted_bytes();
  const std::optional<uint16_t> device = store_.nvme_writer->wanted_device();
  const uint64_t free = store_.nvme->free_bytes() + leaving.bytes;
  const uint64_t mark = store_.config.watermark(store_.nvme->capacity_bytes());
  const uint64_t below_mark = free < mark ? mark - free : 0;
  uint64_t need = below_mark;
  if (wanted == 0) {
    nvme_goal_ = 0;
    const uint64_t objects = std::max<uint64_t>(store_.metrics.objects[kNvme].get(), 1);
    need = std::min(need, kObjectsPerStep * (store_.nvme->used_bytes() / objects));
  } else if (leaving.bytes == 0) {
    nvme_goal_ = std::max(wanted, 2 * nvme_goal_);
    const uint64_t for_batch = std::min(store_.nvme_writer->wanted_bytes(kLongWritesPerFlush),
                                        store_.nvme->capacity_bytes() / kBurstShare);
    // The rest of the segment will come to the same device.
    const uint64_t share = mark / store_.metrics.device_count.get();
    const uint64_t for_segment = device ? std::max(share, std::min(mark, kSegmentBytesMin)) : 0;
    need = std::max({need, nvme_goal_, for_batch, for_segment});
  }
  if (leaving.rows >= kRowsMax) return false;
  uint64_t won = need > 0 ? store_.evictor->evict_nvme(need, wanted, kRowsMax, device) : 0;
  if (const uint64_t surplus = surplus_objects(); surplus > 0) {
    const uint64_t gone = store_.evictor->evict_nvme(~uint64_t{0}, 0, surplus);
    won += gone;
    // All objects are only in DRAM: they have not been written back, or could not be.
    const bool only_in_dram = gone == 0 && leaving.rows == 0 && store_.rows->failure().ok();
    if (only_in_dram) store_.evictor->evict_surplus_from_dram(surplus);
  }
  if (wanted == 0) return need < below_mark && won > 0;
  if (won > 0 || leaving.bytes > 0) return false;
  // A write to a slow device is better than a refusal.
  if (!store_.nvme->resume_slow_devices()) store_.nvme_writer->give_up_first();
  nvme_goal_ = 0;
  return store_.nvme_writer->wanted_bytes() > 0;
}
}  // namespace terrace
