// A fake Client for tests of code that uses the SDK. It replaces the real one at link time, and its
// node is a map in this process. Every call takes effect at once, except that a fetched layer is
// copied only in wait_layer(). Thread-confined.
#pragma once
#include <cstdint>
#include <map>
#include <set>
#include <string>

#include "client/terrace.h"

namespace terrace {

inline constexpr uint32_t kHangs = ~0u;

/// The objects of the node, and how it fails. The process has one; each test resets it.
struct FakeStore {
  std::map<ChunkKey, std::string> objects;
  std::set<ChunkKey> damaged;    // match_prefix() finds them; fetch() gives kDataLoss
  uint32_t failing_layer = ~0u;  // at this layer, wait_layer() and the fetch fail with kUnavailable
  bool down = false;             // every operation completes with kUnavailable
  uint32_t slow_waits = 0;       // so often wait() finds a fetch not complete; kHangs: always
  StatusCode put_code = StatusCode::kOk;
  uint32_t fetches = 0, puts = 0, leases_open = 0, regions_open = 0;
  uint32_t layers_readied = 0;
};
FakeStore& fake_store();
}  // namespace terrace
