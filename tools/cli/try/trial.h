// The steps of `terrace try`: ask, empty the engine's own cache, and ask again. Blocking;
// single-threaded.
#pragma once
#include <cstdint>
#include <string>

#include "base/clock.h"
#include "base/status.h"
#include "tools/cli/command.h"
#include "tools/cli/try/engine_server.h"

namespace terrace {

struct TrialOptions {
  int64_t tokens = 0;           // of the prompt; 0: by the engine's speed
  int64_t displace_tokens = 0;  // 0: reset the cache if the engine can
  Nanos wait{0};                // for an engine that refuses the reset
};

/// What a trial has observed.
struct TrialRecord {
  EngineFacts facts;
  EngineAnswer first;
  EngineAnswer repeated;         // before the cache was emptied
  EngineAnswer second;           // after that
  int64_t displaced_tokens = 0;  // 0: the cache was reset
  /// The growth of EngineServer::counters() and of the nodes' counters, around the first and the
  /// second answer. The nodes count "nodes/writes", "hits/TIER" and the misses "nodes/evicted".
  NamedCounts saving, loading;
  std::string node_failure;  // empty: all nodes have answered
};

/// Empties the cache of `server`, which must be open, so the user must have agreed. Prints each
/// step on stderr, except with --json. A failure of a node is no error.
StatusOr<TrialRecord> run_trial(EngineServer* server, const TrialOptions& options,
                                const Globals& globals);
}  // namespace terrace
