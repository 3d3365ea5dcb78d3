// Where the blocks of a prompt are read, stored and copied, from what a search found. Pure: the
// client and the simulator link the same code.
#pragma once
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "cluster/prompt_search.h"

namespace terrace {

/// A node gets those of the first `blocks` blocks that it lacks.
struct PrefixCopy {
  uint32_t to = 0;
  uint32_t blocks = 0;
};

/// `owner` keeps the hint that the prompt's home has the block at `position`.
struct HintToSend {
  uint32_t owner = 0;
  uint32_t position = 0;
};

struct PromptPlan {
  std::optional<uint32_t> home;  // gets the new blocks; nullopt: no node takes puts
  std::vector<PrefixCopy> copies{};
  std::vector<HintToSend> hints{};
};

/// Plans a prompt after its search is over. A conversation stays with the holder of its last stored
/// block. The home of any other prompt is a node of the client's host, while that has room.
/// Otherwise an evicted conversation returns to its node. A new one leaves the full host if another
/// node evicts clearly less, but no node gets more than twice its share. Among equal nodes it goes
/// to the calmer of two that `seed` chooses. The home gets a copy of the stored blocks that it
/// lacks, such as a shared prefix, so that the prompt depends on one node only.
/// A plan may have hints in a cluster of any size. `home`: a search of later blocks has chosen it.
PromptPlan plan_prompt(Candidates nodes, std::span<const ChunkKey> keys, const PromptSearch& search,
                       const ChunkKey& seed, std::optional<uint32_t> home = {});

/// The home that plan_prompt() chooses, from a search for only `keys` blocks of a prompt.
/// `stored_share`: of the whole prompt. If it is small, the prompt counts as a new conversation.
std::optional<uint32_t> choose_home(Candidates nodes, const PromptSearch& search, size_t keys,
                                    const ChunkKey& seed, double stored_share);

/// The hints that tell the holders of a conversation that it goes on at `home`, so that their
/// answers are no longer final. plan_prompt() includes those for its own search of `keys` blocks.
std::vector<HintToSend> forwarding_hints(size_t keys, const PromptSearch& search, uint32_t home);

/// The node for blocks of a prompt that has no usable home: one of the client's host, else any, as
/// `seed` says. Nullopt: no node takes puts.
std::optional<uint32_t> choose_new_home(Candidates nodes, const ChunkKey& seed);

/// The indexes of `answers` in the order in which a client prefers to read from their nodes: one
/// that delivers, then the nearest, then one that is clearly less busy, then the one that holds
/// most.
std::vector<uint32_t> reading_order(Candidates nodes, std::span<const NodeAnswer> answers);

struct DrainTarget {
  double weight = 1;
  double free_bytes = 0;
};
/// Divides the `bytes` of a draining node. They fill the same share of each target's free space.
/// What does not fit there is divided by weight.
std::vector<double> drain_shares(std::span<const DrainTarget> targets, double bytes);
}  // namespace terrace
