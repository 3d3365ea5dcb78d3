// Owns the parts of a store, and opens and closes them.
#pragma once
#include <memory>
#include <vector>

#include "storage/catalog/store_parts.h"
#include "storage/dram/slab_fd_store.h"
#include "storage/nvme/nvme_device.h"
#include "storage/types/store_config.h"

namespace terrace {

class Accelerator;
class ObjectReads;
class Prefetcher;
class Purger;
class SharedMedium;
class SingleFlight;
class StoreAdmin;

/// The arguments of Store::open. Pointers are null, and lists are empty, for tiers that the store
/// does not have.
struct StoreSetup {
  StoreConfig config;
  Loop* loop = nullptr;
  std::vector<NvmeDevice> devices;
  MetadataStore* metadata = nullptr;
  std::shared_ptr<SharedMedium> shared;
  RetainedSlabs retained;
  std::shared_ptr<Accelerator> accelerator;
};

class Store {
 public:
  /// As ChunkStore::open.
  static StatusOr<std::unique_ptr<Store>> open(StoreSetup setup);
  ~Store();
  /// As ChunkStore::close.
  void close(Op* op);

  StoreParts& parts();
  ObjectReads& reads();
  Prefetcher& prefetcher();
  SingleFlight& single_flight();
  StoreAdmin& admin();
  Purger& purger();
  /// The highest namespace number among the objects that open() found; 0 if it found none.
  uint32_t highest_namespace() const { return highest_namespace_; }

 private:
  class Closing;
  struct Owned;
  explicit Store(std::unique_ptr<Owned> owned);
  void subscribe();
  Status recover(const RetainedSlabs& retained);
  void start();
  void stop_background();
  bool idle() const;
  void update_gauges();

  const std::unique_ptr<Owned> owned_;
  std::shared_ptr<Closing> closing_;
  uint32_t highest_namespace_ = 0;
};
}  // namespace terrace
