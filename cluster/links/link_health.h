// How well a node delivers to one host and stores for it. The node keeps this, because an engine
// looks up in one process, and loads and saves in others. No clock. Thread-confined.
#pragma once
#include <cstdint>

#include "base/clock.h"
#include "base/loop/decaying_sum.h"

namespace terrace {

/// From good to bad. The numbers are part of the wire format.
enum class LinkHealth : uint8_t {
  good = 0,
  doubtful = 1,  // clients prefer other holders
  slow = 2,      // it also gets no new blocks
  avoided = 3,   // requests also count as missing what would be late, so engines store it elsewhere
};

class LinkRecord {
 public:
  /// A client has given up a load after it `waited`. Loads at the same time count as one.
  /// `bytes` of it had arrived.
  void late(Nanos waited, Nanos now, uint64_t bytes = 0);
  /// A load of so many bytes would probably arrive in time.
  uint64_t timely_bytes() const { return late_bytes_ / 2; }
  /// A load has arrived in time since.
  void recovered() { recovered_ = true; }
  LinkHealth health(Nanos now) const;
  /// The latest late load is so recent that an administrator should hear of it.
  bool is_recent(Nanos now) const;
  /// The record equals a new one.
  bool forgotten(Nanos now) const;

 private:
  uint32_t strikes_ = 0;
  Nanos struck_at_{0};
  uint64_t late_bytes_ = 0;
  bool recovered_ = false;
};

/// A node that fails a tenth of the saves gets none for a pause, which doubles while it goes on so.
class SaveRecord {
 public:
  void stored(Nanos now);
  /// A late save has taken its client's whole deadline, so one is enough. One refusal is not.
  void failed(bool late, Nanos now);
  bool pauses(Nanos now) const { return now < paused_until_; }
  /// Also for a while after a pause, in which clients try the node again.
  bool fails(Nanos now) const;
  /// The record equals a new one.
  bool forgotten(Nanos now) const;

 private:
  static constexpr Nanos kShareMemory = seconds(5);
  DecayingSum stored_{kShareMemory}, failed_{kShareMemory};
  DecayingSum evidence_{seconds(30)};
  Nanos used_at_ = Nanos::min();
  Nanos paused_until_ = Nanos::min();
  Nanos pause_{0};
};
}  // namespace terrace
