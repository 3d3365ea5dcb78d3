#include "client/routing/earlier_turns.h"

namespace terrace {
namespace {

/// Of the last one of the prompt's first `chunks`.
uint64_t hash_of_end(const EarlierTurns::Prompt& prompt, size_t chunks) {
  return ChunkKeyHash()(prompt.key_at(chunks - 1));
}

size_t chunks_in_runs(const EarlierTurns::Prompt& prompt) {
  return prompt.chunks / prompt.run_chunks * prompt.run_chunks;
}
}  // namespace

void EarlierTurns::add(const Prompt& prompt, const Turn& turn) {
  if (chunks_in_runs(prompt) == 0) return;
  Entry& entry = by_last_run_.use(hash_of_end(prompt, chunks_in_runs(prompt)));
  entry = {turn, hash_of_end(prompt, prompt.chunks)};
  entry.turn.chunks = prompt.chunks;
}

std::optional<EarlierTurns::Turn> EarlierTurns::find(const Prompt& prompt) const {
  for (size_t end = chunks_in_runs(prompt); end > 0; end -= prompt.run_chunks) {
    const Entry* const entry = by_last_run_.find(hash_of_end(prompt, end));
    if (entry == nullptr || entry->turn.chunks > prompt.chunks) continue;
    if (entry->last_chunk == hash_of_end(prompt, entry->turn.chunks)) return entry->turn;
  }
  return std::nullopt;
}
}  // namespace terrace
