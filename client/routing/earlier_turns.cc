#include "client/routing/earlier_turns.h"

#include <algorithm>

namespace terrace {
namespace {

/// Of the last one of the prompt's first `chunks`.
uint64_t hash_of_end(const EarlierTurns::Prompt& prompt, size_t chunks) {
  return ChunkKeyHash()(prompt.key_at(chunks - 1));
}

/// The first chunk stands for the run of a prompt that has none.
uint64_t hash_of_runs(const EarlierTurns::Prompt& prompt, size_t runs) {
  return hash_of_end(prompt, std::max<size_t>(runs * prompt.run_chunks, 1));
}
}  // namespace

void EarlierTurns::add(const Prompt& prompt, const Turn& turn) {
  Turn& entry = by_last_chunk_.use(hash_of_end(prompt, prompt.chunks));
  entry = turn;
  entry.chunks = prompt.chunks;
  Lengths& lengths = by_last_run_.use(hash_of_runs(prompt, prompt.chunks / prompt.run_chunks));
  lengths.shortest = std::min(lengths.shortest, prompt.chunks);
  lengths.longest = std::max(lengths.longest, prompt.chunks);
}

std::optional<EarlierTurns::Turn> EarlierTurns::find(const Prompt& prompt) const {
  for (size_t runs = prompt.chunks / prompt.run_chunks + 1; runs-- > 0;) {
    const Lengths* const lengths = by_last_run_.find(hash_of_runs(prompt, runs));
    if (lengths == nullptr) continue;
    for (size_t end = std::min(lengths->longest, prompt.chunks); end >= lengths->shortest; --end) {
      const Turn* const turn = by_last_chunk_.find(hash_of_end(prompt, end));
      if (turn != nullptr && turn->chunks == end) return *turn;
    }
  }
  return std::nullopt;
}

void EarlierTurns::forget(const Prompt& prompt, const Turn& turn) {
  by_last_chunk_.use(hash_of_end(prompt, turn.chunks)) = {};
}
}  // namespace terrace
