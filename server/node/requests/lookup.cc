#include "server/node/requests/lookup.h"

#include <algorithm>
#include <bit>

#include "base/limits.h"
#include "base/prefix_rule.h"
#include "proto/outcome.h"
#include "proto/run_chunks.h"
#include "server/node/cluster/link_reports.h"
#include "server/node/cluster/node_purges.h"
#include "server/node/cluster/prompt_advisor.h"
#include "server/node/learning/prompt_observer.h"

namespace terrace {
namespace {

WireInfo info_of(const NodeContext& context, const std::optional<ObjectInfo>& found) {
  if (!found) return {};
  WireInfo info;
  info.code = StatusCode::kOk;
  info.tiers = found->tiers;
  info.sections = static_cast<uint16_t>(found->sections);
  info.load_us = context.store->load_us(found->tiers);
  info.bytes = found->logical_bytes;
  info.generation = found->generation;
  return info;
}

constexpr TierMask kLocalTiers = mask_of(Tier::hbm) | mask_of(Tier::dram) | mask_of(Tier::nvme);

size_t fastest(TierMask tiers) {
  return static_cast<size_t>(std::countr_zero(tiers));
}

ObjectAccess lookup_access(const std::optional<ObjectInfo>& found, size_t position) {
  ObjectAccess access{"lookup", name_of(found ? StatusCode::kOk : StatusCode::kNotFound)};
  if (found && found->tiers != 0) access.tier = static_cast<Tier>(fastest(found->tiers));
  access.position = static_cast<uint32_t>(position);
  return access;
}

/// What probe() also returns. Each may be null.
struct Probed {
  std::string* infos = nullptr;           // packed
  std::vector<uint64_t>* held = nullptr;  // for each key, as PromptAdvisor::advise() takes it
  std::vector<Pin>* pins = nullptr;
};

/// Looks up every key, and returns which keys are present. Sets `there` except for `usable`.
std::vector<bool> probe(NodeContext* context, const AskedNamespace& ns,
                        std::span<const ChunkKey> keys, FoundBlocks* there, const Probed& out) {
  const auto [infos, held, pins] = out;
  if (held != nullptr) held->resize(keys.size());
  std::vector<bool> present(keys.size());
  uint64_t found_count = 0;
  std::vector<WireInfo> found_infos(infos != nullptr ? keys.size() : 0);
  const auto objects = context->store->find_all(ns.id, keys, pins);
  AccessLog& accesses = context->prompts->accesses();
  for (size_t i = 0; i < keys.size(); ++i) {
    const std::optional<ObjectInfo>& found = objects[i];
    if (accesses.recording()) accesses.add(ns, keys[i], lookup_access(found, i));
    present[i] = found.has_value();
    found_count += present[i] ? 1 : 0;
    if (found && found->tiers != 0) ++there->by_tier[fastest(found->tiers)];
    if (found && (found->tiers & kLocalTiers) != 0) {
      if (there->local == i) ++there->local;
      if (held != nullptr) (*held)[i] = found->logical_bytes;
    }
    if (infos != nullptr) found_infos[i] = info_of(*context, found);
  }
  if (infos != nullptr) *infos = pack_infos(found_infos);
  context->counters->keys_looked_up.add(keys.size());
  context->counters->keys_found.add(found_count);
  return present;
}

size_t leading(const std::vector<bool>& present) {
  return static_cast<size_t>(std::find(present.begin(), present.end(), false) - present.begin());
}

/// 0: there is none. The answer is right without a lease, so the lookup does not fail for one.
uint64_t lease_of(NodeContext* context, Session* session, std::vector<Pin> pins,
                  uint32_t lease_ms) {
  if (pins.empty()) return 0;
  const Nanos ttl = std::min<Nanos>(milliseconds(lease_ms), context->config->lease_max);
  const StatusOr<uint64_t> lease = session->leases().grant(std::move(pins), ttl);
  (lease.ok() ? context->counters->leases_granted : context->counters->leases_refused).add();
  return lease.ok() ? *lease : 0;
}

/// A node that may have missed a purge would refuse the second save.
void offer_claim(NodeContext* context, NamespaceId ns, proto::LookupReply* reply) {
  const std::optional<uint64_t> stamp = context->advisor->claim_stamp(ns);
  if (stamp && context->purges->informed()) reply->mutable_prompt()->set_claim_stamp(*stamp);
}

/// Names the run in `reply`. Empty: the node has the last run.
StatusOr<std::vector<ChunkKey>> keys_behind_runs(const NodeContext& context, Session* session,
                                                 const proto::ChunksBehindRuns& chunks,
                                                 proto::LookupReply* reply) {
  TERRACE_ASSIGN_OR_RETURN(const Namespace* ns,
                           session->opened_namespace(chunks.runs_namespace_id()));
  TERRACE_ASSIGN_OR_RETURN(const auto runs, view_keys(chunks.runs(), kKeysPerRequestMax));
  size_t depth = runs.size();
  while (depth > 0 && !context.store->find(ns->id, runs[depth - 1])) --depth;
  if (depth == runs.size()) return std::vector<ChunkKey>();
  reply->set_run(static_cast<uint32_t>(depth));
  return keys_of_run(chunks, depth);
}

Status fill(NodeContext* context, Session* session, const proto::LookupRequest& request,
            proto::LookupReply* reply) {
  TERRACE_ASSIGN_OR_RETURN(const Namespace* ns, session->opened_namespace(request.namespace_id()));
  TERRACE_ASSIGN_OR_RETURN(auto keys, view_keys(request.keys(), kKeysPerRequestMax));
  std::vector<ChunkKey> derived;
  if (request.has_chunks()) {
    TERRACE_ASSIGN_OR_RETURN(derived, keys_behind_runs(*context, session, request.chunks(), reply));
    keys = derived;
  }
  FoundBlocks found;
  std::vector<uint64_t> held;
  std::vector<Pin> pins;
  const bool has_tail = request.tail_keys() > 0 && request.tail_keys() <= keys.size();
  const Probed out{reply->mutable_infos(), request.prompt() || has_tail ? &held : nullptr,
                   request.lease_ms() > 0 ? &pins : nullptr};
  const std::vector<bool> present = probe(context, ns->asked, keys, &found, out);
  if (request.prompt()) {
    TERRACE_RETURN_IF_ERROR(
        context->advisor->advise(ns->id, keys, held, request, reply->mutable_prompt()));
    const LinkReports::Verdict link = context->reports->verdict(session->link());
    reply->mutable_prompt()->set_link(static_cast<uint32_t>(link.health));
    reply->mutable_prompt()->set_timely_bytes(link.timely_bytes);
  }
  if (has_tail)
    context->advisor->advise_on_tail(ns->id, keys, held, request, reply->mutable_tail());
  if (request.request()) {
    const uint64_t engine = session->client_number(request.client());
    if (request.prompt()) context->advisor->note_search(ns->id, engine, keys);
    offer_claim(context, ns->id, reply);
  }
  if (!request.uncounted()) {
    found.usable = static_cast<uint32_t>(leading(present));
    context->prompts->asked(ns->asked, keys, found);
    for (size_t i = 0; i < keys.size(); ++i) {
      if (!present[i]) context->store->count_miss(ns->id, keys[i]);
    }
    session->account().looked_up(ns->asked, keys, present);
  }
  reply->set_lease(lease_of(context, session, std::move(pins), request.lease_ms()));
  return ok_status();
}

Status fill(NodeContext* context, Session* session, const proto::MatchRequest& request,
            proto::MatchReply* reply) {
  TERRACE_ASSIGN_OR_RETURN(const Namespace* ns, session->opened_namespace(request.namespace_id()));
  std::vector<GroupPresence> groups;
  std::vector<std::span<const ChunkKey>> keys;
  std::vector<FoundBlocks> found;
  size_t left = kKeysPerRequestMax;
  for (const proto::MatchRequest::Group& group : request.groups()) {
    TERRACE_ASSIGN_OR_RETURN(const auto group_keys, view_keys(group.keys(), left));
    left -= group_keys.size();
    if (!keys.empty() && group_keys.size() != keys[0].size()) {
      return error(StatusCode::kInvalidArgument,
                   "match_prefix: groups of " + std::to_string(keys[0].size()) + " and " +
                       std::to_string(group_keys.size()) + " keys; all need the same number");
    }
    std::string* infos = keys.empty() ? reply->mutable_infos() : nullptr;
    found.emplace_back();
    groups.push_back(
        {probe(context, ns->asked, group_keys, &found.back(), {.infos = infos}), group.trailing()});
    // Only the first missing key counts as a miss, because later keys are useless without it.
    const size_t end = leading(groups.back().present);
    if (end != group_keys.size() && !request.uncounted()) {
      context->store->count_miss(ns->id, group_keys[end]);
    }
    keys.push_back(group_keys);
  }
  const std::vector<bool> restorable = restorable_prefixes(groups);
  std::string bits((restorable.size() + 7) / 8, '\0');
  const uint32_t longest = longest_prefix(restorable);
  for (size_t i = 0; i < restorable.size(); ++i) {
    if (!restorable[i]) continue;
    bits[i / 8] = static_cast<char>(static_cast<unsigned char>(bits[i / 8]) | (1u << (i % 8)));
  }
  if (!request.uncounted()) {
    // Chunks after the longest prefix count as missed, because the engine must compute them.
    std::vector<bool> usable(restorable.size());
    std::fill_n(usable.begin(), longest, true);
    for (size_t g = 0; g < keys.size(); ++g) {
      session->account().looked_up(ns->asked, keys[g], usable);
      found[g].usable = longest;
      // A group that needs only its last keys may lack the first ones.
      found[g].local = groups[g].trailing > 0 ? longest : std::min(found[g].local, longest);
      context->prompts->asked(ns->asked, keys[g], found[g]);
    }
  }
  reply->set_longest(longest);
  reply->set_restorable(bits);
  if (request.lease_ms() == 0 || longest == 0) return ok_status();
  std::vector<Pin> pins;
  for (const auto group_keys : keys) {
    context->store->find_all(ns->id, group_keys.first(longest), &pins);
  }
  reply->set_lease(lease_of(context, session, std::move(pins), request.lease_ms()));
  return ok_status();
}
}  // namespace

proto::LookupReply lookup(NodeContext* context, Session* session,
                          const proto::LookupRequest& request) {
  proto::LookupReply reply;
  set_outcome(&reply, fill(context, session, request, &reply));
  return reply;
}

proto::MatchReply match_prefix(NodeContext* context, Session* session,
                               const proto::MatchRequest& request) {
  proto::MatchReply reply;
  set_outcome(&reply, fill(context, session, request, &reply));
  return reply;
}
}  // namespace terrace
