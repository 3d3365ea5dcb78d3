// Gives puts their space in DRAM, in the order of their arrival. A put that finds none waits for
// writes to NVMe, for readers, or for a slab of another tenant. Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <list>
#include <map>
#include <memory>

#include "storage/catalog/store_parts.h"
#include "storage/dram/arena.h"

namespace terrace {

class SpaceQueue {
 public:
  /// Null: there is no space. With space, it must not call the queue.
  using Then = std::function<void(std::shared_ptr<ArenaSpace>)>;
  explicit SpaceQueue(StoreParts& store) : store_(store), timer_([this] { serve(); }) {}
  void stop() { store_.loop->disarm(&timer_); }

  /// Null: there is none now, or earlier puts wait for it. `patient`: wait() follows then.
  std::shared_ptr<ArenaSpace> take(DomainId domain, uint64_t bytes, bool patient);
  /// False: waiting cannot help, and `then` never runs. Otherwise it runs once, on a later turn
  /// and within `patience`, unless leave() comes first.
  bool wait(const void* owner, DomainId domain, uint64_t bytes, Nanos patience, Then then);
  /// False: the owner does not wait.
  bool leave(const void* owner, DomainId domain);

 private:
  struct Waiter {
    const void* owner = nullptr;
    uint64_t bytes = 0;
    Nanos drops_at{0};  // from then on, victims are dropped without their write
    Nanos ends_at{0};
    Then then;
  };
  bool overloaded() const;
  void serve();

  StoreParts& store_;
  std::map<DomainId, std::list<Waiter>> waiting_;  // only serve() removes an empty list
  Timer timer_;
};
}  // namespace terrace
