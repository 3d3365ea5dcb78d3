#include "tools/cli/objects/purge_list.h"

#include <array>
#include <cstdio>
#include <ctime>

#include "proto/tiers.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/objects/purge_run.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
constexpr size_t kFinishedRowsMax = 20;

/// The purges of one number.
struct PurgeRow {
  Purge first;
  uint64_t count = 0;
  std::vector<std::string> pending_on{};
};

std::string selection_of(const PurgeRow& row) {
  const Purge& purge = row.first;
  const std::string ns = purge.ns.empty() ? "" : "namespace " + purge.ns;
  const std::string within = ns.empty() ? "" : " in " + ns;
  const std::string many = human_count(row.count);
  if (purge.salt_tag != 0) return (row.count == 1 ? "1 salt" : many + " salts") + within;
  if (!purge.session.empty()) {
    return (row.count == 1 ? "session " + purge.session : many + " sessions") + within;
  }
  if (row.count > 1) return many + " namespaces";
  return (ns.empty() ? "the tenant" : ns) + (purge.keeps_pinned ? ", without pins" : "");
}

std::string utc_of(uint64_t number) {
  const auto unix_s = static_cast<time_t>(number / 1'000'000);
  if (unix_s == 0) return "unknown";  // a tenant's first purge, which no controller has accepted
  tm parts{};
  std::array<char, 64> text{};
  return {text.data(), strftime(text.data(), text.size(), "%F %T", gmtime_r(&unix_s, &parts))};
}

void print_rows(const std::map<uint64_t, PurgeRow>& rows) {
  Table table({"time (UTC)", "selection", "overwrites", "state"}, true);
  size_t left = rows.size(), hidden = 0;
  for (const auto& [number, row] : rows) {
    if (left-- > kFinishedRowsMax && row.pending_on.empty()) {
      ++hidden;
      continue;
    }
    const size_t nodes = row.pending_on.size();
    const std::string others = nodes > 1 ? " and " + human_count(nodes - 1) + " more" : "";
    table.add({utc_of(number), selection_of(row), row.first.overwrite ? "yes" : "no",
               nodes == 0 ? "finished" : "pending on " + row.pending_on[0] + others});
  }
  if (hidden > 0) std::printf("--json also has %s older ones\n", human_count(hidden).c_str());
  std::printf("%s", rows.empty() ? "the tenant has no purges\n" : table.text().c_str());
}

/// Also notes the nodes that give no list, and those that cannot finish a purge.
std::map<uint64_t, PurgeRow> collect_rows(const Globals& globals, PurgeOutcome* outcome) {
  proto::PurgeRequest request;
  request.set_tenant(globals.tenant);
  NodeRound round(globals, Scope::cluster);
  const auto replies = round.ask<proto::PurgeReply>([&](const std::string& node) {
    return admin_call<proto::TierAdmin>(globals, node, request, &proto::TierAdmin::Stub::Purge);
  });
  outcome->unconfirmed = round.failures();
  for (const ClusterMember& lost : known_cluster(globals).view.lost) {
    outcome->unconfirmed.emplace(lost.endpoint,
                                 error(StatusCode::kUnavailable, "node " + lost.name + " is lost"));
  }
  PurgeLog all;
  for (const auto& [node, reply] : replies) {
    const StatusOr<PurgeLog> its = PurgeLog::decode(reply.purges(), {&all});
    if (its.ok()) all.merge(*its);
    const std::string failure = its.ok() ? reply.failure() : its.status().message();
    if (failure.empty()) continue;
    outcome->unconfirmed.emplace(node,
                                 error(StatusCode::kUnavailable, "node " + node + ": " + failure));
  }
  std::map<uint64_t, PurgeRow> rows;
  for (const Purge& purge : all.purges()) {
    ++rows.try_emplace(purge.number, PurgeRow{purge}).first->second.count;
  }
  for (const auto& [node, reply] : replies) {
    const StatusOr<PurgeLog> known = PurgeLog::decode(reply.purges());
    const StatusOr<PurgeLog> pending = PurgeLog::decode(reply.pending());
    for (auto& [number, row] : rows) {
      if (known.ok() && pending.ok() && known->purges().contains(row.first) &&
          !pending->purges().contains(row.first)) {
        continue;
      }
      row.pending_on.push_back(node);
    }
  }
  return rows;
}
}  // namespace

int list_purges(const Globals& globals) {
  PurgeOutcome outcome;
  const std::map<uint64_t, PurgeRow> rows = collect_rows(globals, &outcome);
  Json purges = Json::array();
  bool pending = false;
  for (const auto& [number, row] : rows) {
    pending |= !row.pending_on.empty();
    purges.push_back({{"unix_s", number / 1'000'000},
                      {"selection", selection_of(row)},
                      {"count", row.count},
                      {"overwrite", row.first.overwrite},
                      {"pending_on", row.pending_on}});
  }
  if (!globals.json && (!rows.empty() || outcome.unconfirmed.empty())) print_rows(rows);
  return finish_purge(globals, "purge", outcome, {{"tenant", globals.tenant}, {"purges", purges}},
                      pending ? kExitNo : kExitOk);
}
}  // namespace terrace
