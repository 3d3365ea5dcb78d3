// How well a node delivers to one host, from the reports of the clients there. The node keeps it,
// because an engine looks up in one process and loads in others. No clock. Thread-confined.
#pragma once
#include <cstdint>

#include "base/clock.h"

namespace terrace {

/// From good to bad. The numbers are part of the wire format.
enum class LinkHealth : uint8_t {
  good = 0,
  doubtful = 1,  // clients prefer other holders
  slow = 2,      // it also gets no new blocks
  avoided = 3,   // requests also count its blocks as missing, so engines store them elsewhere
};

class LinkRecord {
 public:
  /// A client has given up a load after it `waited`. Loads at the same time count as one.
  void late(Nanos waited, Nanos now);
  /// A load has arrived in time since.
  void recovered() { recovered_ = true; }
  LinkHealth health(Nanos now) const;
  /// The record equals a new one.
  bool forgotten(Nanos now) const;

 private:
  uint32_t strikes_ = 0;
  Nanos struck_at_{0};
  bool recovered_ = false;
};
}  // namespace terrace
