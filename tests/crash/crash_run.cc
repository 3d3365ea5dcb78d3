#include "tests/crash/crash_run.h"

#include <unistd.h>

#include <algorithm>
#include <array>
#include <map>
#include <memory>
#include <numeric>
#include <set>
#include <vector>

#include "storage/format/slab_format.h"
#include "storage/maintenance/store_admin.h"
#include "storage/types/admin_jobs.h"
#include "tests/sim/store_world.h"

namespace terrace::testing {
namespace {

constexpr uint64_t kNumbers = 60;   // number of different objects
constexpr uint64_t kStepsMax = 90;  // device and file system steps of a life before the cut

enum class Promise : uint8_t { none, remembered, kept, erased };

TestObject object_of(uint64_t number) {
  Prng prng(number + 99);
  std::vector<uint64_t> sizes(1 + prng.below(2));
  for (uint64_t& size : sizes) size = 1 + prng.below(prng.chance(15) ? 200'000 : 20'000);
  return TestObject(number, sizes);
}

/// Namespaces 1 and 2 belong to one tenant, namespace 3 to another one.
NamespaceId namespace_of(uint64_t number) {
  return NamespaceId{static_cast<uint32_t>(1 + number % 3)};
}

/// The objects of the first tenant are the two shards of a tree of prompts. Most of them branch
/// behind a prefix, which gets spare copies.
PromptPosition position_of(uint64_t number) {
  if (namespace_of(number) == NamespaceId{3}) return {};
  const uint64_t unit = 1 + number / 3;
  const uint64_t before = unit % 7 == 0 ? unit - 1 : std::min<uint64_t>(unit - 1, 3);
  return {unit % 7 == 0 ? UnitKind::checkpoint : UnitKind::run, unit, before};
}

class CrashRun {
 public:
  explicit CrashRun(const CrashOptions& options)
      : options_(options), world_(options.seed, options.device_bytes), prng_(options.seed * 31) {
    world_.config.flush_before_acknowledge = options.flush;
    world_.metadata_options.sync = options.sync_rows;
    for (uint32_t i = 1; i < options.devices; ++i) world_.add_device(options.device_bytes);
    world_.config.dram_bytes = 2 * kMiB;
    world_.config.slab_bytes = kMiB;  // one slab for each tenant when both put objects
    for (uint32_t i = 0; i < options.devices; ++i) {
      world_.device_at(i).discard_too_much(options.too_much);
    }
    if (!options.warm) return;
    world_.keeper = std::make_unique<SimKeeper>();
    world_.namespaces = {{NamespaceId{1}, DomainId{1}},
                         {NamespaceId{2}, DomainId{1}},
                         {NamespaceId{3}, DomainId{2}}};
  }

  CrashResult run() {
    for (uint64_t life = 0; life < options_.lives && result_.failure.empty(); ++life) {
      live(life);
    }
    return result_;
  }

 private:
  void live(uint64_t life) {
    // In some lives a power cut interrupts a first start.
    choose_trouble();
    resized_ = false;
    const bool cut_start = options_.warm && prng_.chance(30);
    if (cut_start) world_.disk.cut_after(prng_.below(30));
    Status started = world_.start();
    if (cut_start && !world_.disk.powered()) {
      world_.crash();
      ++result_.starts_cut;
      started = world_.start();
    } else if (cut_start) {
      world_.disk.power_on();  // the start ended before the cut, so cancel the cut
    }
    if (!started.ok()) {
      result_.failure = "life " + std::to_string(life) + ": " + started.to_string();
      return;
    }
    for (const uint32_t ns : {1u, 2u}) world_.store->assign_domain(NamespaceId{ns}, DomainId{1});
    // The tenants of recovered slabs are inactive after 10 s. Then others may take over their
    // slabs.
    if (options_.warm && prng_.chance(60)) world_.clock.advance(seconds(11));
    result_.taken_back += world_.store->metrics().warm_objects.get();
    if (world_.store->metrics().spare_bytes.get() > 0) ++result_.starts_with_spares;
    check(life);
    if (prng_.chance(50)) take_all_slabs();
    const bool sudden = prng_.chance(90);  // otherwise no operation runs at the end of the life
    if (sudden) world_.disk.cut_after(prng_.below(kStepsMax));
    const uint64_t freeze_at = prng_.below(5);
    for (uint64_t done = 0, all = sudden ? 300 : prng_.below(10); done < all; ++done) {
      if (!world_.disk.powered()) break;
      if (options_.stale && done == freeze_at) world_.keeper->freeze();
      if (trouble_ != Trouble::none && done == trouble_at_) make_trouble();
      act();
    }
    if (!world_.disk.powered()) ++result_.cuts_under_way;
    result_.failed_checks += world_.store->metrics().warm_failed_objects.get();
    forget_evicted();
    result_.slabs_replaced += world_.store->metrics().slabs_replaced.get();
    for (const DeviceStatus& device : world_.store->admin().devices()) {
      result_.trimmed_bytes += device.trimmed_bytes;
    }
    result_.evictions += world_.store->metrics().evictions[kNvme].get();
    if (!options_.evicting && world_.store->metrics().evictions[kNvme].get() > 0) {
      result_.failure = "the device is too small for this test";
    }
    world_.crash();
    flip_bits();
    ++result_.cuts;
  }

  enum class Trouble : uint8_t { none, missing, hangs, fails };

  /// Chooses the fault of this life: none, or one device that is missing from the start, or that
  /// hangs or fails later.
  void choose_trouble() {
    world_.absent.clear();
    trouble_ = Trouble::none;
    impaired_ = false;
    if (!options_.impaired || prng_.chance(30)) return;
    ++result_.impaired_lives;
    troubled_ = static_cast<uint16_t>(prng_.below(options_.devices));
    trouble_ = static_cast<Trouble>(1 + prng_.below(3));
    trouble_at_ = prng_.below(8);
    if (trouble_ != Trouble::missing) return;
    world_.absent = {troubled_};
    impaired_ = true;
  }

  void make_trouble() {
    if (trouble_ == Trouble::missing) return;
    impaired_ = true;
    sim::SimDevice& device = world_.device_at(troubled_);
    if (trouble_ == Trouble::hangs) device.hang();
    if (trouble_ == Trouble::fails) device.fail(0, error(StatusCode::kUnavailable, "gone"), true);
  }

  /// Objects acknowledged as `memory` are promised only if DRAM lost nothing in this life, and only
  /// if its memory is not damaged afterwards.
  void forget_evicted() {
    if (!something_went() && options_.flips == 0 && !options_.stale) return;
    for (auto& [number, promise] : promises_) {
      if (promise == Promise::remembered) promise = Promise::none;
    }
  }

  bool something_went() const {
    const StoreMetrics& metrics = world_.store->metrics();
    uint64_t gone = metrics.slabs_replaced.get() + metrics.quarantined_objects.get();
    for (const Counter& each : metrics.evictions) gone += each.get();
    return gone > 0 || resized_;
  }

  void flip_bits() {
    for (uint32_t i = 0; i < options_.flips && !world_.keeper->files.empty(); ++i) {
      const Fd& file = world_.keeper->files[prng_.below(world_.keeper->files.size())].file;
      // A flipped bit in the header costs the whole slab, so only 1% hit the header. About 10% hit
      // the directory, the others the data.
      const auto end = static_cast<uint64_t>(::lseek(file.get(), 0, SEEK_END));
      const uint64_t data = slab_data_offset(kMiB);
      const uint64_t at = prng_.chance(1)    ? prng_.below(4096)
                          : prng_.chance(10) ? 4096 + prng_.below(4096)
                                             : data + prng_.below(end - data);
      uint8_t byte = 0;
      if (::pread(file.get(), &byte, 1, static_cast<off_t>(at)) != 1) continue;
      byte = static_cast<uint8_t>(byte ^ 1U << prng_.below(8));
      EXPECT_EQ(::pwrite(file.get(), &byte, 1, static_cast<off_t>(at)), 1);
    }
  }

  /// Checks that every promised object is present and that every present object is correct.
  void check(uint64_t life) {
    for (auto& [number, promise] : promises_) {
      const Status got = driver_for(number).get(object_of(number));
      const std::string where = "life " + std::to_string(life) + " object " +
                                std::to_string(number) + ": " + got.to_string();
      if (got.code() == StatusCode::kInternal) {
        ++result_.wrong;
        result_.failure = where;
      }
      if (got.ok() && !has_its_position(number)) result_.failure = "another position: " + where;
      // A full tier evicts objects at once, even during this check.
      if (promise == Promise::remembered && !got.ok() && !something_went()) {
        ++result_.lost;
        result_.failure = "not taken back: " + where;
      }
      // If the device of the object is missing, this is a miss for now, and the promise remains.
      const bool away = impaired_ && promise == Promise::kept;
      if (away && !got.ok()) {
        away_.insert(number);
        continue;
      }
      if (got.ok() && away_.erase(number) > 0) ++result_.came_back;
      if (promise == Promise::kept && !got.ok() && !options_.evicting) {
        ++result_.lost;
        if (options_.flush && options_.sync_rows) result_.failure = "lost: " + where;
      }
      if (promise == Promise::erased && got.ok()) {
        ++result_.risen;
        if (options_.sync_rows && !options_.stale) result_.failure = "back again: " + where;
      }
      // The promise about an absent object ends here: later lives do not check it.
      if (!got.ok()) promise = Promise::none;
    }
  }

  /// An object that a warm restart has found only in DRAM has none.
  bool has_its_position(uint64_t number) const {
    const auto traits = world_.store->describe(namespace_of(number), object_of(number).key);
    if (!traits || (options_.warm && !traits->position.known())) return true;
    return traits->position == position_of(number);
  }

  StoreDriver& driver_for(uint64_t number) {
    world_.driver->ns = namespace_of(number);
    return *world_.driver;
  }

  /// Opens and aborts two large puts, so that the tenant of namespace 1 owns all slabs. The first
  /// put of the other tenant must then take over a slab. A life is too short for this to happen by
  /// itself.
  void take_all_slabs() {
    world_.driver->ns = NamespaceId{1};
    std::array<ChunkWriter, 2> writers;
    std::array<Waiting, 2> opened;
    for (size_t i = 0; i < writers.size(); ++i) {
      const TestObject large(1000 + i, {900'000});
      const PutSpec spec = world_.driver->spec_of(large, Durability::memory);
      if (!world_.store->open_writer(spec, &writers[i], &opened[i]).ok()) return;
      if (!world_.driver->wait(&opened[i]).ok()) return;
    }
  }

  void act() {
    // The run does not wait for the trim. The store refuses it while another one runs.
    if (options_.trims && prng_.chance(40)) {
      (void)world_.store->admin().trim(std::make_shared<TrimPass>());
    }
    if (options_.resizes && prng_.chance(20)) resize_dram();
    switch (prng_.below(8)) {
      case 0:
      case 1:
      case 2:
        return erase(prng_.below(kNumbers));
      case 3: {
        const uint64_t number = prng_.below(kNumbers);
        if (driver_for(number).get(object_of(number)).code() == StatusCode::kInternal) {
          ++result_.wrong;
          result_.failure = "wrong byte of object " + std::to_string(number);
        }
        return;
      }
      default:
        put_group();
    }
  }

  /// Starts to resize DRAM, and waits for the end in half of the cases. The store refuses a resize
  /// while another one runs. The next life starts with the configured slabs again, so objects that
  /// only DRAM has may be lost.
  void resize_dram() {
    const auto pass = std::make_shared<ResizePass>();
    pass->tier = Tier::dram;
    pass->target = (1 + prng_.below(4)) * kMiB;
    if (!world_.store->admin().resize(pass).ok()) return;
    resized_ = true;
    if (prng_.chance(50)) world_.driver->until([&] { return pass->over; });
    if (pass->over) ++result_.resizes;
  }

  void erase(uint64_t number) {
    promises_[number] = Promise::none;  // from the start of the erase, the object may be absent
    const Status erased = driver_for(number).erase(object_of(number));
    if (erased.ok() && world_.disk.powered()) promises_[number] = Promise::erased;
  }

  struct Writing {
    explicit Writing(uint64_t n) : object(object_of(n)) {}
    TestObject object;
    Durability durability = Durability::memory;
    ChunkWriter writer;
    Waiting opened;
    Waiting committed;
    Waiting erased;  // for an erase that runs at the same time as the put
    bool started = false;
    bool committing = false;
    bool erasing = false;
  };

  /// Runs one to four puts at the same time, so that their steps interleave.
  void put_group() {
    std::vector<std::unique_ptr<Writing>> group;
    const uint64_t count = 1 + prng_.below(4);
    for (uint64_t i = 0; i < count; ++i) {
      group.push_back(std::make_unique<Writing>(prng_.below(kNumbers)));
      Writing& w = *group.back();
      const StoreDriver& driver = driver_for(w.object.number);
      w.durability = prng_.chance(60) ? Durability::nvme : Durability::memory;
      // A put may store an erased object again, or replace one on a missing device.
      if (impaired_ || promises_[w.object.number] == Promise::erased) {
        promises_[w.object.number] = Promise::none;
      }
      // No erase if an earlier put of the group has the same key. The store could acknowledge that
      // put as a duplicate of the object that the erase removes.
      const bool first = std::none_of(group.begin(), group.end() - 1, [&](const auto& other) {
        return other->object.number == w.object.number;
      });
      w.erasing =
          first && prng_.chance(25) && world_.store->erase(driver.ns, w.object.key, &w.erased).ok();
      if (w.erasing) promises_[w.object.number] = Promise::none;
      PutSpec spec = driver.spec_of(w.object, w.durability);
      spec.position = position_of(w.object.number);
      w.started = world_.store->open_writer(spec, &w.writer, &w.opened).ok();
    }
    world_.driver->until([&] {
      bool over = true;
      for (const auto& w : group) {
        over = advance(*w) && (!w->erasing || w->erased.over()) && over;
      }
      return over;
    });
  }

  /// Takes the next step of a put, if it is possible now. Returns true if the put has ended.
  bool advance(Writing& w) {
    if (!w.started) return true;
    if (!w.opened.over()) return false;
    if (!w.opened.status.ok()) {
      if (w.opened.status.code() == StatusCode::kAlreadyExists) acknowledged(w);
      w.started = false;
      return true;
    }
    if (!w.committing) {
      w.committing = true;
      w.started = world_.driver->fill(&w.writer, w.object).ok() &&
                  world_.store->commit(&w.writer, &w.committed).ok();
      return !w.started;
    }
    if (!w.committed.over()) return false;
    if (w.committed.status.ok()) acknowledged(w);
    w.started = false;
    return true;
  }

  void acknowledged(const Writing& w) {
    if (w.durability != Durability::nvme) {
      // A copy that only NVMe has may be lost, because its row may not be synced.
      const NamespaceId ns = namespace_of(w.object.number);
      const auto info = world_.store->find(ns, w.object.key);
      const bool in_dram = info && (info->tiers & mask_of(Tier::dram)) != 0;
      Promise& promise = promises_[w.object.number];
      // Without power, the node acknowledges nothing.
      const bool told = options_.warm && world_.disk.powered();
      if (told && in_dram && promise == Promise::none) promise = Promise::remembered;
      return;
    }
    promises_[w.object.number] = Promise::kept;
    ++result_.acknowledged;
  }

  const CrashOptions options_;
  StoreWorld world_;
  Prng prng_;
  std::map<uint64_t, Promise> promises_;
  Trouble trouble_ = Trouble::none;  // in this life
  uint16_t troubled_ = 0;
  uint64_t trouble_at_ = 0;
  bool impaired_ = false;    // a device is missing or has failed
  bool resized_ = false;     // DRAM was resized in this life
  std::set<uint64_t> away_;  // promised objects that a missing device made absent
  CrashResult result_;
};
}  // namespace

CrashResult run_lives(const CrashOptions& options) {
  return CrashRun(options).run();
}

#ifdef TERRACE_SANITIZED
constexpr uint64_t kShareOfSeeds = 4;
#else
constexpr uint64_t kShareOfSeeds = 1;
#endif

uint64_t part_of_run(uint64_t total) {
  return total / kShareOfSeeds;
}

std::vector<uint64_t> seeds_of_run(uint64_t count) {
  std::vector<uint64_t> seeds((count + kShareOfSeeds - 1) / kShareOfSeeds);
  std::iota(seeds.begin(), seeds.end(), uint64_t{1});
  return seeds;
}
}  // namespace terrace::testing
