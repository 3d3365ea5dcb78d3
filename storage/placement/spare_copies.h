// Keeps a second NVMe copy of each prefix that many conversations share, on another device. Without
// it, one dead device would cost all of these conversations their next hit. Thread-confined.
#pragma once
#include <cstdint>
#include <deque>

#include "base/loop/loop.h"
#include "storage/catalog/catalog_observer.h"

namespace terrace {

class Index;
class NvmeTier;
class ObjectCatalog;
class PromptUnits;
class Relocator;

class SpareCopies final : public CatalogObserver {
 public:
  /// All outlive the object.
  struct Parts {
    Loop* loop;
    Index* index;
    const PromptUnits* units;
    const NvmeTier* nvme;
    ObjectCatalog* catalog;
    Relocator* relocator;
  };
  explicit SpareCopies(const Parts& parts) : parts_(parts) {}
  void start();
  void stop();
  bool idle() const { return running_ == 0; }

  /// Each new conversation behind a shared prefix asks for the copies that the prefix lacks.
  void object_added(uint32_t id, const ObjectFacts& facts) override;

 private:
  struct Wanted {
    uint32_t id = 0;
    uint64_t generation = 0;
  };
  /// A shared prefix that may lack copies.
  struct Prefix {
    uint32_t end = 0;  // its last unit. Another prefix gets that number when the unit is free
    Wanted branch;     // the first object of its newest conversation
    Nanos retries_end{};
    bool is_due = true;
  };
  bool lacks_spare(uint32_t id) const;
  bool has_room() const;
  /// The last unit of the shared prefix that the object follows. kNoEntry: there is none.
  uint32_t shared_prefix_of(uint32_t id) const;
  /// Returns whether NVMe has all objects of the unit.
  bool want(uint32_t unit);
  /// Returns whether the prefix needs no further visit.
  bool visit(const Prefix& prefix);
  void visit_next();
  void write_next();
  void check();

  const Parts parts_;
  std::deque<Prefix> prefixes_;  // the oldest first
  std::deque<Wanted> wanted_;    // the objects of one prefix, in its order
  uint32_t running_ = 0;
  bool is_started_ = false;
  Timer visits_{[this] { visit_next(); }};
  Timer checks_{[this] { check(); }};
};
}  // namespace terrace
