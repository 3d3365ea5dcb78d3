// Takes one purge to the nodes, and waits until they and their controller have confirmed it.
// Blocking; single-threaded.
#pragma once
#include <cstdint>
#include <map>
#include <set>
#include <string>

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
  std::set<std::string> confirmed;            // endpoints
  std::map<std::string, Status> unconfirmed;  // by endpoint, or "controller"
  std::set<std::string> index_services;       // that the nodes name
};

/// Gives `selection` its number. Begins with the nodes of `round`, and goes on with all that their
/// controller names. It waits while nodes work, and for --timeout-ms while one reports a failure.
/// kInvalidArgument: as Purge::validate().
StatusOr<PurgeOutcome> run_purge(const Globals& globals, Purge selection, const NodeRound& round);

/// Prints who has not confirmed on stderr, or with --json in one object with the fields of
/// `result`. Returns `code`, or a worse one if a server has not confirmed.
int finish_purge(const Globals& globals, const std::string& command, const PurgeOutcome& outcome,
                 const Json& result, int code = kExitOk);

/// Prints the question, and returns whether the user says yes. False with --json.
bool user_agrees(const Globals& globals, const std::string& question);
}  // namespace terrace
