// Links the objects of one node to conversations, by their positions and their parents. Pure.
#pragma once
#include <cstdint>
#include <limits>
#include <unordered_set>
#include <utility>
#include <vector>

#include "base/chunk_key.h"
#include "base/prompt_position.h"

namespace terrace {

inline constexpr uint32_t kNoObject = std::numeric_limits<uint32_t>::max();

struct ListedObject {
  ChunkKey key;
  NamespaceId ns{};
  uint64_t bytes = 0;
  double value = 0;             // by the node's policy; infinite if it is pinned
  uint64_t session = 0;         // a hash of its tag; 0: it has none
  bool hashed = false;          // clients look for it on the node that its key chooses
  uint32_t parent = kNoObject;  // an index; kNoObject: the node does not have it
  PromptPosition position{};
  bool needs_hint = false;  // in a large cluster, a search asks for hints at this block
};

/// The objects of one conversation, after the prefix that it shares with other conversations.
/// Objects without positions form one chain for each rank and KV cache group.
struct BlockChain {
  std::vector<uint32_t> ends;  // its steps that no other step needs
  uint32_t last = kNoObject;   // an object of its last run, or of its last step if it has no run
  uint64_t bytes = 0;          // that its objects take on a node
  double value = std::numeric_limits<double>::lowest();  // the highest of its ends
  /// Equal for the chains of a conversation: its session tag, or else its last unit, or else its
  /// length.
  std::pair<uint64_t, uint32_t> shape{};
  uint32_t target = kNoObject;  // for the caller
};

/// A *step* is a unit with the checkpoints that resume at it, or one object without a position. It
/// includes the cold parts of its objects.
class PromptTree {
 public:
  PromptTree() = default;
  /// Sets `needs_hint` of the objects. Their parents and positions may form cycles.
  explicit PromptTree(std::vector<ListedObject> objects);

  const std::vector<ListedObject>& objects() const { return objects_; }
  /// Every step is an end of one chain, or such an end needs it.
  const std::vector<BlockChain>& chains() const { return chains_; }
  /// The objects of `end` and of all steps that it needs, parents first. Leaves out the steps in
  /// `taken`, and adds the others to it.
  std::vector<uint32_t> take_prefix(uint32_t end, std::unordered_set<uint32_t>* taken) const;

 private:
  struct Step {
    std::vector<uint32_t> objects;  // parents first
    /// The steps of the unit before it and of its objects' parents. The window of an answer, for
    /// example, lacks the blocks that the window of its prompt has.
    std::vector<uint32_t> needs;
    uint32_t parent = kNoObject;  // the first of `needs`, whose chain it can continue
    UnitKind kind = UnitKind::none;
  };

  void mark_hints(const std::vector<uint32_t>& depths);
  void form_steps(const std::vector<uint32_t>& order);
  std::vector<bool> find_ends() const;
  void form_chains();
  void add_to_chain(const Step& step, BlockChain* chain) const;

  std::vector<ListedObject> objects_;
  std::vector<Step> steps_;
  std::vector<BlockChain> chains_;
};
}  // namespace terrace
