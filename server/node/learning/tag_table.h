// The tags that clients gave to the objects that they stored last: type, turn and session
// (base/retention.h), and the length of the answer that ended in a block. A request gets them from
// the last block that it has in common with an earlier one. Uses no memory until a client gives
// tags. Thread-confined.
#pragma once
#include <cstdint>
#include <optional>
#include <vector>

#include "base/retention.h"
#include "storage/policy/learned/prompt_use.h"

namespace terrace {

struct ObjectTags {
  int64_t session = -1;  // a hash; -1: none
  uint32_t turn = 0;
  uint32_t category = 0;       // of the type; 0: none
  uint32_t output_tokens = 0;  // 0: not reported
};

class TagTable {
 public:
  void add(uint64_t name, const Retention& retention);
  /// A request that ended in this block generated so many tokens. May come before or after add().
  void add_output(uint64_t name, uint32_t tokens);
  std::optional<ObjectTags> of(uint64_t name) const;
  /// Sets type, turn and session of a request whose first `found` blocks are not new. Its output is
  /// expected to be as long as the previous one. Leaves them unknown if no tags are known.
  void describe(size_t found, PromptUse* prompt) const;

 private:
  static constexpr size_t kTags = 1 << 14;
  static constexpr size_t kTries = 8;  // blocks before the last one that may have the tags
  struct Entry {
    uint64_t name = 0;
    ObjectTags tags;
  };
  ObjectTags& entry_for(uint64_t name);
  std::vector<Entry> tags_;  // by name % kTags; a later object replaces an earlier one
};
}  // namespace terrace
