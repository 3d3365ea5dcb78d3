// The prompts that a client has looked up lately, so that it recognizes the next turn of a
// conversation. It is only advice. Loop thread.
#pragma once
#include <cstdint>
#include <functional>
#include <optional>

#include "base/chunk_key.h"
#include "base/node_id.h"
#include "cluster/recent_map.h"

namespace terrace {

class EarlierTurns {
 public:
  /// The chunks of a prompt's first part.
  struct Prompt {
    size_t chunks = 0;
    size_t run_chunks = 1;
    /// May derive the key, so only the last chunk of each run and a few others are asked for.
    std::function<ChunkKey(size_t chunk)> key_at;
  };
  struct Turn {
    NodeId home{};
    uint16_t session_epoch = 0;  // NodeSession::epoch() of the home
    /// The first chunks that the home must have if the conversation is still there: those that it
    /// had then, or else all. The engine may have dropped the request before it saved.
    size_t stored_chunks = 0;
    bool has_single_run = false;  // as in PromptRuns
    size_t chunks = 0;            // of the prompt; add() sets it
  };

  /// Replaces an earlier prompt that ends in the same run. Ignores a prompt without a whole run.
  void add(const Prompt& prompt, const Turn& turn);
  /// The longest of the prompts with which this one begins.
  std::optional<Turn> find(const Prompt& prompt) const;

 private:
  struct Entry {
    Turn turn;
    uint64_t last_chunk = 0;  // the hash of its key
  };
  static constexpr size_t kTurnsKept = size_t{1} << 13;
  RecentMap<Entry> by_last_run_{kTurnsKept};
};
}  // namespace terrace
