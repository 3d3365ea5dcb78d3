// The prompts to which puts are adding units, until each has paused. No I/O, no clock.
#pragma once
#include <cstdint>
#include <unordered_map>
#include <vector>

#include "base/clock.h"
#include "base/prompt_position.h"

namespace terrace {

/// An object of the index, which may have left it since.
struct ObjectRef {
  uint32_t id = 0;
  uint64_t generation = 0;
  bool operator==(const ObjectRef&) const = default;
};

class GrowingPrompts {
 public:
  /// One object for each new unit, the prompt's end first.
  using Prompt = std::vector<ObjectRef>;

  /// The position is known.
  void add(const PromptPosition& position, ObjectRef object, Nanos now);
  /// Removes the prompts whose ends have got no object after `time`. The latest comes last. Units
  /// that several of them share are in one.
  std::vector<Prompt> take_paused_since(Nanos time);
  bool empty() const { return units_.empty(); }

 private:
  struct Unit {
    uint64_t before = 0;
    ObjectRef object;
    Nanos added{0};
  };
  std::unordered_map<uint64_t, Unit> units_;
};
}  // namespace terrace
