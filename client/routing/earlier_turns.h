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
    /// had then, or else all. The engine may have dropped the request before it saved. They are
    /// whole runs if the conversation has a run of its own.
    size_t stored_chunks = 0;
    bool has_single_run = false;  // as in PromptRuns
    size_t chunks = 0;            // of the prompt; add() sets it
  };

  void add(const Prompt& prompt, const Turn& turn);
  /// The longest of the prompts with which this one begins.
  std::optional<Turn> find(const Prompt& prompt) const;
  /// `turn`: as find() has returned it for this prompt.
  void forget(const Prompt& prompt, const Turn& turn);

 private:
  /// The chunks of the prompts that end in one run.
  struct Lengths {
    size_t shortest = SIZE_MAX, longest = 0;
  };
  static constexpr size_t kTurnsKept = size_t{1} << 13;
  RecentMap<Turn> by_last_chunk_{kTurnsKept};
  RecentMap<Lengths> by_last_run_{kTurnsKept};  // so that find() need not derive every key
};
}  // namespace terrace
