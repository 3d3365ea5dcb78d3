// Verifies every byte of an object that was recovered from an earlier run, once, before its first
// use. Each turn does a bounded step. Objects that a reader waits for come before background work.
// Thread-confined.
#pragma once
#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <unordered_map>
#include <vector>

#include "storage/catalog/store_parts.h"
#include "storage/dram/arena.h"

namespace terrace {

class FirstUseVerifier {
 public:
  using Then = std::function<void(Status)>;
  explicit FirstUseVerifier(StoreParts& store) : store_(store) {}

  /// Verifies the entry's DRAM copy, also one that a client has reported. The entry is pinned
  /// meanwhile. `then` runs once, on a later turn. OK: the copy is as good as one that was just
  /// put. kDataLoss: the copy is damaged and was quarantined. `urgent`: a caller waits for the
  /// bytes.
  void verify(uint32_t id, bool urgent, Then then);
  /// Records the result of a check of the whole DRAM copy, by this class or by the scrubber.
  void looked_at(uint32_t id, bool good);

 private:
  struct Job;
  using Line = std::deque<std::shared_ptr<Job>>;
  void step();
  Status check(Job* job);
  void end(const std::shared_ptr<Job>& job, const Status& result);

  StoreParts& store_;
  std::unordered_map<uint32_t, std::shared_ptr<Job>> jobs_;  // by index entry
  Line urgent_, background_;                                 // jobs of a queue take turns
  bool stepping_ = false;
};
}  // namespace terrace
