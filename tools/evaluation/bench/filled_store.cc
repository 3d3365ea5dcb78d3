#include "tools/evaluation/bench/filled_store.h"

#include <cstring>
#include <list>

#include "base/loop/callback_ops.h"
#include "storage/chunk_store.h"
#include "storage/format/unit_crcs.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
constexpr uint32_t kScalePutsInFlight = 256;
constexpr NamespaceId kScaleNamespace{1};
constexpr SectionSpec kScaleSection{SectionKind::raw, Codec::identity, 0, 16};

class DroppingDevice final : public Device {
 public:
  DroppingDevice(Loop* loop, uint64_t bytes) : loop_(loop), bytes_(bytes) {}
  void read(uint64_t, std::span<std::byte>, Op* op) override { refuse(op); }
  void write(uint64_t, std::span<const std::byte>, Op* op) override { sync(op); }
  void sync(Op* op) override { loop_->defer(op, ok_status()); }
  void discard(uint64_t, uint64_t, Op* op) override { refuse(op); }
  uint64_t size_bytes() const override { return bytes_; }
  void resize(uint64_t, Op* op) override { refuse(op); }
  void cancel_resize() override {}
  void expect_memory(std::span<std::byte>) override {}
  void forget_memory(std::span<std::byte>) override {}
  void on_released(Released) override {}

 private:
  void refuse(Op* op) { loop_->defer(op, StatusCode::kFailedPrecondition); }
  Loop* const loop_;
  const uint64_t bytes_;
};

ChunkKey scale_key(uint64_t object) {
  Prng prng(object);
  ChunkKey key;
  for (size_t at = 0; at < sizeof(key); at += sizeof(uint64_t)) {
    const uint64_t word = prng.next();
    std::memcpy(key.digest.data() + at, &word, sizeof(word));
  }
  return key;
}

class StoreOverNothing final : public FilledStore {
 public:
  StoreOverNothing(Loop* loop, uint32_t objects)
      : loop_(loop), objects_(objects), device_(loop, (10 * kKiB * objects / kGiB + 2) * kGiB) {}
  ~StoreOverNothing() override {
    bool closed = store_ == nullptr;
    if (!closed) store_->close(calls_.make([&closed](const Status&) { closed = true; }));
    while (!closed) loop_->turn(milliseconds(10));
  }

  Status open(const std::string& directory) {
    StoreConfig config;
    config.dram_bytes = 8 * kMiB;
    config.populate_memory = false;
    config.scrub_period = config.uses_period = seconds(0);
    config.objects_max = 2 * uint64_t{objects_ + kScalePutsInFlight};
    TERRACE_ASSIGN_OR_RETURN(metadata_,
                             MetadataStore::open({.path = directory, .sync = false}, loop_));
    TERRACE_ASSIGN_OR_RETURN(
        store_, ChunkStore::open(config, loop_, {{&device_, 0, "none"}}, metadata_.get()));
    return ok_status();
  }

  Status fill(bool talk) override {
    Progress progress("store", objects_, talk);
    for (uint32_t next = 0; (next < objects_ && failure_.ok()) || !writers_.empty();) {
      while (next < objects_ && failure_.ok() && writers_.size() < kScalePutsInFlight) put(next++);
      loop_->turn(milliseconds(10));
      progress.show(next);
    }
    return failure_;
  }

  StatusOr<double> lookup_ns(uint32_t batch, Nanos duration, Prng* prng) override {
    std::vector<ChunkKey> keys(batch);
    uint64_t looked_up = 0;
    Nanos took{0};
    for (; took < duration; looked_up += batch) {
      for (ChunkKey& key : keys) key = scale_key(prng->below(objects_));
      const Nanos began = loop_->now();
      store_->will_find(kScaleNamespace, keys);
      for (const ChunkKey& key : keys) {
        if (store_->find(kScaleNamespace, key)) continue;
        return error(StatusCode::kFailedPrecondition, "a stored object was not found");
      }
      took += loop_->now() - began;
    }
    return static_cast<double>(took.count()) / static_cast<double>(looked_up);
  }

 private:
  using Writer = std::list<ChunkWriter>::iterator;
  void put(uint32_t object) {
    PutSpec spec;
    spec.ns = kScaleNamespace;
    spec.key = scale_key(object);
    spec.sections = {kScaleSection};
    spec.durability = Durability::nvme;
    const auto writer = writers_.emplace(writers_.end());
    Op* const opened = calls_.make([this, writer, key = spec.key](const Status& result) {
      result.ok() ? write(writer, key) : end(writer, result);
    });
    const Status started = store_->open_writer(std::move(spec), &*writer, opened);
    if (!started.ok()) opened->done(started);
  }

  /// The object's bytes are those that its memory happens to have.
  void write(Writer writer, const ChunkKey& key) {
    UnitCrcs unit{key, {&kScaleSection, 1}};
    unit.memory = store_->memory(&*writer, 0, 0, kScaleSection.bytes);
    unit.compute();
    Op* const committed =
        calls_.make([this, writer](const Status& result) { end(writer, result); });
    Status started = store_->landed(&*writer, 0, 0, unit.crcs);
    if (started.ok()) started = store_->commit(&*writer, committed);
    if (!started.ok()) committed->done(started);
  }

  void end(Writer writer, const Status& result) {
    failure_.update(result);
    writers_.erase(writer);
  }

  Loop* const loop_;
  const uint32_t objects_;
  DroppingDevice device_;
  CallbackOps calls_;
  std::unique_ptr<MetadataStore> metadata_;
  std::unique_ptr<ChunkStore> store_;
  std::list<ChunkWriter> writers_;
  Status failure_;
};
}  // namespace

StatusOr<std::unique_ptr<FilledStore>> FilledStore::open(Loop* loop, uint32_t objects,
                                                         const std::string& directory) {
  auto store = std::make_unique<StoreOverNothing>(loop, objects);
  TERRACE_RETURN_IF_ERROR(store->open(directory));
  return std::unique_ptr<FilledStore>(std::move(store));
}
}  // namespace terrace
