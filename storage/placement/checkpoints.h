// Objects of the type kCheckpointType, which a later turn of their conversation will probably
// replace. Their write to NVMe waits, so most of them never wear a device. A replaced one has a
// lower value, and is written only when it leaves DRAM. After a restart they are ordinary objects.
// Thread-confined.
#pragma once
#include <cstdint>
#include <deque>

#include "base/chunked_array.h"
#include "storage/catalog/catalog_observer.h"
#include "storage/catalog/store_parts.h"

namespace terrace {

class Checkpoints final : public CatalogObserver {
 public:
  explicit Checkpoints(StoreParts& store) : store_(store), timer_([this] { write_due(); }) {}
  void stop() { store_.loop->disarm(&timer_); }

  /// For a new object, in place of WriteBack::write_through().
  void add(uint32_t id);
  /// Does nothing to an object that is no checkpoint, or that is pinned.
  void replace(uint32_t id);
  /// The object is an ordinary one from now on, because several conversations need it.
  void keep(uint32_t id);
  /// Ends the delay of the object's write, because many conversations need it. Does nothing if it
  /// is replaced, or if its write has begun.
  void write_now(uint32_t id);
  bool replaced(uint32_t id) const { return state(id) == State::replaced; }

  void object_used(uint32_t id) override;
  void object_unlinked(uint32_t id) override;

 private:
  enum class State : uint8_t { ordinary, current, replaced };
  struct Waiting {
    Nanos due{0};
    uint64_t due_bytes = 0;  // or when so many bytes have been put into DRAM
    uint64_t generation = 0;
    uint32_t id = 0;
  };
  State state(uint32_t id) const { return id < states_.size() ? states_[id] : State::ordinary; }
  bool writes_through() const;
  void write_later(uint32_t id);
  bool first_is_due() const;
  void arm();
  void write_due();

  StoreParts& store_;
  ChunkedArray<State> states_;   // by index id
  std::deque<Waiting> waiting_;  // for their write, the earliest first
  Timer timer_;
};
}  // namespace terrace
