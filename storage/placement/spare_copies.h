// Keeps a second NVMe copy of each prefix that many conversations share, on another device. Without
// it, one dead device would cost all of these conversations their next hit. Each new conversation
// asks for the copies that its prefix lacks. A slow scan of all units finds the prefixes whose
// copies were not possible then, or were lost since. Thread-confined.
#pragma once
#include <cstdint>
#include <deque>
#include <functional>
#include <utility>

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
    std::function<void(uint32_t id)> write_checkpoint;  // as Checkpoints::write_now()
    std::function<void(Task)> later;                    // as StoreParts::later()
  };
  explicit SpareCopies(Parts parts) : parts_(std::move(parts)) {}
  void start();
  void stop();
  bool idle() const { return running_ == 0; }

  void object_added(uint32_t id, const ObjectFacts& facts) override;

 private:
  struct Wanted {
    uint32_t id = 0;
    uint64_t generation = 0;
  };
  struct Prefix {
    uint32_t end = 0;  // its last unit
    /// Only then does a visit write its checkpoints. Otherwise each scan would repeat a refusal.
    bool has_new_branch = false;
  };
  bool lacks_spare(uint32_t id) const;
  bool has_room() const;
  /// Whether enough conversations share the prefix whose last unit is `end`.
  bool is_shared(uint32_t end) const;
  void queue(Prefix prefix);
  void write_checkpoint_later(uint32_t id);
  void write_checkpoint(uint32_t unit);
  void visit(Prefix prefix);
  void want(uint32_t unit);
  void visit_next();
  void write_next();
  void scan();
  void check();

  const Parts parts_;
  std::deque<Prefix> prefixes_;  // that wait for their visit
  std::deque<Wanted> wanted_;    // the objects of one prefix, in its order
  uint32_t running_ = 0;
  uint32_t last_scanned_ = 0;  // a unit
  bool has_failed_ = false;    // a write, since the last check
  Nanos scan_pause_{0};        // after the last failure
  Nanos scan_resumes_{0};
  bool is_started_ = false;
  Timer visits_{[this] { visit_next(); }};
  Timer checks_{[this] { check(); }};
};
}  // namespace terrace
