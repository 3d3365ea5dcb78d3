#include "server/node/control/node_problems.h"

#include <algorithm>

#include "base/identity.h"
#include "cluster/certificate_warning.h"
#include "server/node/cluster/link_reports.h"
#include "server/node/cluster/node_purges.h"
#include "server/node/control/namespace_retirer.h"
#include "storage/maintenance/purger.h"

namespace terrace {
namespace {

constexpr Nanos kIndexRepairShown = seconds(3600);

bool is_near(uint64_t used, uint64_t limit) {
  return used > 0 && used >= limit - limit / 10;
}

/// Never 0, and exact as a value of Prometheus.
uint64_t setting_digest(const std::string& text) {
  return (ChunkKeyHash()(sha256(text)) >> 16) | 1;
}

std::string hosts(size_t count) {
  return std::to_string(count) + (count == 1 ? " host" : " hosts");
}

const char* late_save_reason(DelayCause cause) {
  constexpr const char* kReasons[kDelayCauses] = {
      "their bytes arrive too slowly, so check the link to the node",
      "their tenant is at its bytes_per_s_max", "they wait for NVMe or for space in DRAM",
      "they wait for the shared tier"};
  return kReasons[static_cast<size_t>(cause)];
}
}  // namespace

std::vector<std::string> NodeProblems::update(std::span<const LinkFault> explained) {
  check_loads();
  check_saves();
  check_tiers();
  check_access();
  check_limits();
  check_pins();
  digest_settings();
  std::array<bool, kProblemNames.size()> has{};
  std::vector<std::string> texts;
  for (auto& [kind, text] : std::exchange(found_, {})) {
    has[static_cast<size_t>(kind)] = true;
    if (!is_explained(kind, explained)) texts.push_back(std::move(text));
  }
  HealthGauges& gauges = context_.counters->health;
  for (size_t i = 0; i < has.size(); ++i) gauges.problems[i].set(has[i] ? 1 : 0);
  gauges.pending_purges.set(context_.store->purger().guard().rules.pending());
  gauges.stale_slabs.set(context_.store->stale_slabs());
  return texts;
}

void NodeProblems::note_index_repairs(uint64_t repairs) {
  if (repairs == index_repairs_) return;
  index_repairs_ = repairs;
  index_repair_shown_until_ = context_.loop->now() + kIndexRepairShown;
}

void NodeProblems::add(Problem kind, std::string text) {
  found_.emplace_back(kind, std::move(text));
}

bool NodeProblems::is_explained(Problem kind, std::span<const LinkFault> faults) const {
  const auto has = [faults](LinkFault::Kind wanted) {
    return std::ranges::count(faults, wanted, &LinkFault::kind) > 0;
  };
  if (kind == Problem::slow_link) return has(LinkFault::Kind::late_loads);
  return kind == Problem::late_saves && has(LinkFault::Kind::late_saves) &&
         context_.reports->troubles().late_save_cause == DelayCause::link;
}

void NodeProblems::check_loads() {
  const LinkReports& reports = *context_.reports;
  if (const uint64_t links = reports.metrics().slow_links.get(); links > 0) {
    add(Problem::slow_link,
        "delivers too slowly, so clients on " + hosts(links) + " avoid it: its log names them");
  } else if (reports.delays_loads(DelayCause::link)) {
    add(Problem::slow_link, "delivers too slowly over its link: its log names the hosts");
  }
  if (reports.delays_loads(DelayCause::tenant_limit)) {
    add(Problem::tenant_limit,
        "has late loads, because a tenant is at its bytes_per_s_max: its log names the tenant");
  }
  if (reports.delays_loads(DelayCause::nvme)) {
    add(Problem::slow_nvme, "has late loads, because its NVMe tier reads too slowly");
  }
  if (reports.delays_loads(DelayCause::shared_tier)) {
    add(Problem::slow_shared_tier, "has late loads, because the shared tier reads too slowly");
  }
}

void NodeProblems::check_saves() {
  const LinkReports::Troubles saves = context_.reports->troubles();
  if (saves.late_save_links > 0) {
    add(Problem::late_saves, "has late saves from " + hosts(saves.late_save_links) + ": " +
                                 late_save_reason(saves.late_save_cause));
  }
  if (saves.refused_save_links > 0) {
    add(Problem::refused_saves,
        "refuses saves from " + hosts(saves.refused_save_links) + ": " + saves.refusal.message());
  }
}

void NodeProblems::check_tiers() {
  const StoreMetrics& metrics = context_.store->metrics();
  for (size_t i = 0; i < metrics.device_count.get(); ++i) {
    const auto health = static_cast<DeviceHealth>(metrics.devices[i].health.get());
    if (health == DeviceHealth::ok || health == DeviceHealth::draining) continue;
    add(health == DeviceHealth::slow ? Problem::slow_nvme : Problem::nvme_fails,
        "has an NVMe device that is " + std::string(name_of(health)) + ": " +
            metrics.devices[i].path);
  }
  if (const Status index = context_.store->index_failure(); !index.ok()) {
    add(Problem::nvme_fails, "writes nothing to NVMe: " + index.message());
  }
  const Nanos now = context_.loop->now();
  if (now < index_repair_shown_until_) {
    add(Problem::index_repaired,
        "has repaired a damaged log of its index: check the disk of its data_directory");
  }
  const auto follow = [now](const Counter& total, uint64_t* before, DecayingSum* sum) {
    sum->add(static_cast<double>(total.get() - std::exchange(*before, total.get())), now);
  };
  follow(metrics.evictions[kDram], &evictions_, &evicted_);
  follow(metrics.evictions_undemoted, &unwritten_evictions_, &unwritten_);
  if (unwritten_.at(now) > std::max(2.0, evicted_.at(now) / 10)) {
    add(Problem::slow_nvme, "loses objects, because its NVMe tier writes too slowly or not at all");
  }
  if (metrics.shared.fenced.get() != 0) {
    add(Problem::shared_tier_fails, "does not use the shared tier, because that does not answer");
  } else if (const auto lack = static_cast<SharedShortage>(metrics.shared.shortage.get());
             lack != SharedShortage::none) {
    add(Problem::shared_tier_fails,
        "cannot write to the shared tier, which is short of " + std::string(name_of(lack)));
  }
}

void NodeProblems::check_access() {
  if (const Status purges = context_.purges->failure(); !purges.ok()) {
    add(Problem::purges_delayed, "cannot finish a purge: " + purges.message());
  }
  if (const size_t slabs = context_.store->stale_slabs(); slabs > 0) {
    add(Problem::old_mappings,
        "still renews " + std::to_string(slabs) + " slabs that a revoked token has mapped");
  }
  const ServerCredentials& credentials = *context_.credentials;
  if (credentials.tokens_refused() || credentials.certificate_refused()) {
    add(Problem::file_refused,
        std::string("cannot use its new ") +
            (credentials.tokens_refused() ? "configuration" : "certificate") +
            " file, and keeps the old one: its log has the reason");
  }
  const TlsCredentials::Shared tls = credentials.tls();
  if (std::string end = certificate_warning(tls == nullptr ? 0 : tls->expires(), unix_seconds());
      !end.empty()) {
    add(Problem::certificate_ends, std::move(end));
  }
}

void NodeProblems::check_limits() {
  const uint64_t sessions = context_.counters->sessions.get();
  if (is_near(sessions, context_.config->sessions_max)) {
    add(Problem::near_limit, "has " + std::to_string(sessions) + " sessions of at most " +
                                 std::to_string(context_.config->sessions_max) +
                                 ": raise sessions_max");
  }
  if (const size_t tenants = tenants_without_room(context_); tenants > 0) {
    add(Problem::near_limit,
        "has no namespace left for " + std::to_string(tenants) +
            " of its tenants, so their new models get no cache: purge retired models, or raise "
            "--namespaces-per-tenant-max on all nodes");
  }
}

void NodeProblems::check_pins() {
  const ChunkStore& store = *context_.store;
  const uint64_t all = store.metrics().pinned_bytes.get();
  if (all == 0) return;
  const StoreConfig::PinLimits limits = context_.config->store.pin_limits(context_.pinned_quota());
  const auto check = [this](uint64_t bytes, uint64_t limit, const std::string& whose,
                            const char* option) {
    if (!is_near(bytes, limit)) return false;
    add(Problem::near_limit, "has " + std::to_string(bytes) + " pinned bytes of at most " +
                                 std::to_string(limit) + " for " + whose +
                                 ": unpin some, or raise " + option);
    return true;
  };
  if (check(all, limits.of_node, "all tenants", "pinned_bytes_max")) return;
  if (!is_near(all, std::min(limits.of_namespace, limits.of_tenant))) return;
  // Every tenant may read the text, so it names none.
  for (const auto& ns : context_.namespaces->all()) {
    if (check(store.usage(ns->domain).pins_bytes, limits.of_tenant, "one tenant",
              "tenant_pinned_bytes_max") ||
        check(store.usage(ns->id).pins_bytes, limits.of_namespace, "one namespace",
              "namespace_pinned_bytes_max")) {
      return;
    }
  }
}

void NodeProblems::digest_settings() {
  auto& [tokens, ages, namespaces, shared] = context_.counters->health.settings;
  const ServerCredentials::Tokens known = context_.credentials->tokens();
  if (std::exchange(digested_tokens_, known) != known) {
    uint64_t sum = 0;  // the order of the tables does not matter
    for (const TokenConfig& token : *known) {
      sum += setting_digest(token.sha256 + (token.admin ? "a" : "-") +
                            (token.any_tenant ? "a" : "-") + token.tenant);
    }
    tokens.set(setting_digest(context_.config->dev ? "any" : std::to_string(sum)));
  }
  std::string text;
  for (const auto& [tenant, age] : context_.store->purger().guard().max_ages) {
    text += std::to_string(age.count()) + " " + tenant + "\n";
  }
  ages.set(setting_digest(text));
  namespaces.set(context_.config->namespaces_per_tenant_max);
  shared.set(context_.store->tier_use(Tier::shared).capacity);
}
}  // namespace terrace
