// A store on a simulated device, file system, clock and power supply. A StoreWorld covers many
// lives of a node: a life is one run of the node, until it stops or crashes. Used from one thread.
#pragma once
#include <gtest/gtest.h>

#include <list>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "storage/chunk_store.h"
#include "tests/sim/refusing_metadata.h"
#include "tests/sim/sim_accelerator.h"
#include "tests/sim/sim_device.h"
#include "tests/sim/sim_env.h"
#include "tests/sim/sim_keeper.h"
#include "tests/sim/store_driver.h"

namespace terrace::testing {

/// The connection between a store and its device. After cut(), operations in progress end with
/// kUnavailable, so that the objects of the dead node can be destroyed, and no new operation
/// reaches the device.
class PowerLine final : public Device {
 public:
  PowerLine(Device* device, Loop* loop) : device_(device), loop_(loop) {}
  void read(uint64_t offset, std::span<std::byte> into, Op* op) override {
    if (Relay* relay = enter(op)) device_->read(offset, into, relay);
  }
  void write(uint64_t offset, std::span<const std::byte> from, Op* op) override {
    if (Relay* relay = enter(op)) device_->write(offset, from, relay);
  }
  void sync(Op* op) override {
    if (Relay* relay = enter(op)) device_->sync(relay);
  }
  void discard(uint64_t offset, uint64_t bytes, Op* op) override {
    if (Relay* relay = enter(op)) device_->discard(offset, bytes, relay);
  }
  void resize(uint64_t bytes, Op* op) override {
    if (Relay* relay = enter(op)) device_->resize(bytes, relay);
  }
  void cancel_resize() override { device_->cancel_resize(); }
  uint64_t size_bytes() const override { return device_->size_bytes(); }
  void expect_memory(std::span<std::byte> memory) override { device_->expect_memory(memory); }
  void forget_memory(std::span<std::byte> memory) override { device_->forget_memory(memory); }
  void on_released(Released released) override { device_->on_released(std::move(released)); }
  void cut() {
    if (std::exchange(cut_, true)) return;
    for (Relay& relay : relays_) {
      if (Op* const op = std::exchange(relay.op, nullptr)) loop_->defer(op, gone());
    }
  }

 private:
  struct Relay final : Op {
    Op* op = nullptr;
    std::list<Relay>* home = nullptr;
    std::list<Relay>::iterator self;
    void done(Status result) override {
      Op* const outer = std::exchange(op, nullptr);
      home->erase(self);  // destroys this relay
      if (outer != nullptr) outer->done(std::move(result));
    }
  };
  static Status gone() { return error(StatusCode::kUnavailable, "no power"); }
  Relay* enter(Op* op) {
    if (cut_) {
      loop_->defer(op, gone());
      return nullptr;
    }
    Relay& relay = relays_.emplace_back();
    relay.op = op;
    relay.home = &relays_;
    relay.self = std::prev(relays_.end());
    return &relay;
  }
  Device* const device_;
  Loop* const loop_;
  bool cut_ = false;
  std::list<Relay> relays_;
};

class StoreWorld {
 public:
  static constexpr const char* kMetadataPath = "/world/index";

  explicit StoreWorld(uint64_t seed, uint64_t device_bytes = 48 * kMiB)
      : loop(*Loop::create({.ring_entries = 64}, &clock)),
        disk(seed),
        device(&disk, device_bytes, loop.get(), seconds(5)),
        env(&disk) {
    EXPECT_TRUE(env.files().make_directory("/world").ok());
    config.data_directory = "/world";
    config.uses_period = seconds(0);            // the file USES would be a real one
    config.uses_patience = seconds(1'000'000);  // simulated time outruns a real disk
    config.dram_bytes = 4 * kMiB;
    config.slab_bytes = 64 * kMiB;
    // Tests push objects out of a tier with others of about the same value. So the older ones must
    // leave first, although all this happens within a second.
    config.policy = PolicyKind::value;
    config.populate_memory = false;
    config.huge_pages = config.transparent_huge_pages = false;
    config.staging_bytes = 4 * kMiB;
    config.scrub_period = seconds(0);
    config.device_timeout = seconds(5);
    metadata_options.path = kMetadataPath;
    metadata_options.env = env.env();
    metadata_options.cache_bytes = kMiB;
    metadata_options.write_buffer_bytes = kMiB;
  }
  ~StoreWorld() {
    if (store != nullptr) stop();
  }

  /// Adds a device to the NVMe tier, from the next start on.
  sim::SimDevice& add_device(uint64_t bytes = 48 * kMiB) {
    others.push_back(std::make_unique<sim::SimDevice>(&disk, bytes, loop.get(), seconds(5)));
    return *others.back();
  }
  /// The device with this device index.
  sim::SimDevice& device_at(size_t place) { return place == 0 ? device : *others[place - 1]; }
  /// The devices for a store that starts, each with its own power line. Those in `absent` are
  /// missing.
  std::vector<NvmeDevice> plug_in() {
    lines.clear();
    std::vector<NvmeDevice> all;
    const auto devices = static_cast<uint16_t>(1 + others.size());
    for (uint16_t place = 0; place < devices; ++place) {
      NvmeDevice one;
      one.device_index = place;
      one.path = "/world/device" + std::to_string(place);
      if (!absent.contains(place)) {
        lines.push_back(std::make_unique<PowerLine>(&device_at(place), loop.get()));
        one.device = lines.back().get();
      }
      all.push_back(std::move(one));
    }
    return all;
  }

  /// Starts the node on the current media.
  Status start() {
    StatusOr<std::unique_ptr<MetadataStore>> opened =
        MetadataStore::open(metadata_options, loop.get());
    if (!opened.ok()) return opened.status();
    metadata = refusal == nullptr
                   ? std::move(*opened)
                   : std::make_unique<RefusingMetadata>(std::move(**opened), refusal);
    RetainedSlabs retained;
    retained.owner = owner;
    retained.namespaces = namespaces;
    if (keeper != nullptr) {
      retained.keeper = keeper.get();
      retained.files = keeper->take();
    }
    StatusOr<std::unique_ptr<ChunkStore>> recovered = ChunkStore::open(
        config, loop.get(), plug_in(), metadata.get(), nullptr, std::move(retained), accelerator);
    if (!recovered.ok()) {
      metadata.reset();
      return recovered.status();
    }
    store = std::move(*recovered);
    driver = std::make_unique<StoreDriver>(store.get(), [this] { return turn(); });
    return ok_status();
  }
  /// Stops the node with an orderly shutdown.
  void stop() {
    EXPECT_EQ(driver->close().to_string(), ok_status().to_string());
    take_apart();
  }
  /// Cuts the power if it is still on, destroys the node and restores the power. Does not start the
  /// next node. With a keeper this is a kill instead: the retained memory survives as it is now.
  void crash() {
    disk.cut();
    if (keeper != nullptr) keeper->freeze();
    if (store != nullptr) {
      EXPECT_EQ(driver->close().to_string(), ok_status().to_string());
      take_apart();
    }
    device.restart(loop.get());
    for (const auto& each : others) each->restart(loop.get());
    env.files().restart();
    disk.power_on();
  }
  /// Advances the simulation by a short time.
  bool turn() {
    clock.advance(microseconds(200));
    if (!disk.powered() && !lines.empty()) {
      if (keeper != nullptr) keeper->freeze();
      for (const auto& line : lines) line->cut();
    }
    if (loop->turn(Nanos(0)) > 0 || loop->turn(patience) > 0) return true;
    clock.advance(milliseconds(10));  // nothing happened: the node waits for a deadline or a thread
    return true;
  }

  /// Lets `time` pass, in steps of 50 ms.
  void wait(Nanos time) {
    for (const Nanos until = clock.now() + time; clock.now() < until;) {
      clock.advance(milliseconds(50));
      for (int i = 0; i < 3; ++i) turn();
    }
  }
  /// The device index of each object, from the durable index.
  std::map<ChunkKey, uint16_t> places() {
    std::map<ChunkKey, uint16_t> out;
    const auto see = [&out](const MetadataRow& row) {
      for (const Extent& extent : row.extents) {
        EXPECT_EQ(extent.device, row.extents[0].device) << "whole on one device";
      }
      out[row.key] = row.extents[0].device;
    };
    EXPECT_TRUE(metadata->recover(see, [](std::string_view, const Status&) {}).ok());
    return out;
  }

  ManualClock clock;
  std::unique_ptr<Loop> loop;
  sim::SimDisk disk;
  sim::SimDevice device;
  sim::SimEnv env;
  StoreConfig config;
  /// How long an idle turn waits for the index's thread, in real time, before the clock moves on.
  Nanos patience = microseconds(200);
  MetadataStore::Options metadata_options;
  std::shared_ptr<SimAccelerator> accelerator;  // needed if config.hbm_bytes > 0
  std::shared_ptr<RowRefusal> refusal;  // used from the next start on; null: no row is refused
  std::unique_ptr<SimKeeper> keeper;    // null: the DRAM tier ends with each life
  std::array<std::byte, 16> owner{std::byte{1}};
  std::vector<std::pair<NamespaceId, DomainId>> namespaces;  // known at the start
  std::vector<std::unique_ptr<sim::SimDevice>> others;       // devices 1, 2, ...
  std::set<uint16_t> absent;                                 // device indices of missing devices
  std::vector<std::unique_ptr<PowerLine>> lines;
  std::unique_ptr<MetadataStore> metadata;
  std::unique_ptr<ChunkStore> store;
  std::unique_ptr<StoreDriver> driver;

 private:
  void take_apart() {
    driver.reset();
    store.reset();
    metadata.reset();
    for (int i = 0; i < 3; ++i) loop->turn(Nanos(0));
    // The power lines stay until the next start, because a device may still answer operations that
    // hung.
  }
};
}  // namespace terrace::testing
