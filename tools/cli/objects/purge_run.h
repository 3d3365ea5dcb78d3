// Takes purges to the nodes, and waits until they and their controller have confirmed them.
// Blocking; single-threaded.
#pragma once
#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "base/purge/purge_log.h"
#include "tools/cli/node_round.h"

namespace terrace {

struct PurgeOutcome {
  // Of the nodes that have confirmed. An object counts once for each node that had it.
  uint64_t objects = 0;
  uint64_t bytes = 0;
  uint64_t pinned = 0;  // objects that stay
  uint64_t shared_objects = 0;
  uint64_t overwritten_bytes = 0;
  std::set<Purge> matched;                    // the selections that have erased anything
  std::set<std::string> confirmed;            // endpoints
  std::map<std::string, Status> unconfirmed;  // by endpoint, "controller" or "shared tier"
  std::set<std::string> index_services;       // that the nodes name
};

/// `selections`: at least one, of one tenant and without numbers. All share one pass that
/// overwrites. Begins with the nodes of `round`, and goes on with all that their controller names.
/// It waits while nodes work, and for --timeout-ms while one reports a failure. kInvalidArgument:
/// as Purge::validate().
StatusOr<PurgeOutcome> run_purges(const Globals& globals, const std::vector<Purge>& selections,
                                  const NodeRound& round);

/// Prints who has not confirmed on stderr, or with --json in one object with the fields of
/// `result`. Returns `code`, or a worse one if a server has not confirmed.
int finish_purge(const Globals& globals, const std::string& command, const PurgeOutcome& outcome,
                 const Json& result, int code = kExitOk);

/// Prints the question, and returns whether the user says yes. False with --json.
bool user_agrees(const Globals& globals, const std::string& question);
}  // namespace terrace
