#include "server/node/control/tier_status_report.h"

#include <string>

#include "proto/message_kind.h"
#include "storage/maintenance/explanation.h"
#include "storage/maintenance/store_admin.h"

namespace terrace {
namespace {

uint64_t ms_of(Nanos duration) {
  return static_cast<uint64_t>(std::chrono::duration_cast<milliseconds>(duration).count());
}

void add_copies(const Explanation& from, proto::ExplainReply* out) {
  for (const Explanation::Copy& each : from.copies) {
    proto::ExplainReply::Copy* const copy = out->add_copies();
    copy->set_tier(name_of(each.tier));
    copy->set_bytes(each.bytes);
    if (each.age) copy->set_age_ms(ms_of(*each.age));
    copy->set_price(each.price);
    copy->set_needed(each.needed);
    copy->set_load_us(each.load_us);
    copy->set_children(from.policy.children[static_cast<size_t>(each.tier)]);
  }
}

void add_removals(const Explanation& from, proto::ExplainReply* out) {
  for (const Removal& each : from.removals) {
    proto::ExplainReply::Departure* const removal = out->add_departures();
    removal->set_tier(name_of(each.tier));
    removal->set_reason(name_of(each.reason));
    removal->set_last(each.last);
    removal->set_age_ms(ms_of(each.at));
    removal->set_bytes(each.bytes);
    removal->set_value(static_cast<double>(each.value));
    removal->set_price(static_cast<double>(each.price));
    removal->set_misses(each.misses);
    if (each.misses > 0) removal->set_last_miss_age_ms(ms_of(each.last_miss));
  }
}

void fill_shared(const SharedMetrics& m, proto::TierStatusReply::Tier* out) {
  out->set_fenced(m.fenced.get() != 0);
  out->set_sweeper(m.sweeper.get() != 0);
  out->set_hanging_calls(m.hanging.get());
  for (size_t i = 0; i < kSharedFailures; ++i) {
    (*out->mutable_misses())[name_of(static_cast<SharedFailure>(i))] = m.misses[i].get();
  }
}

uint64_t failures_of(const StoreMetrics& m, Tier tier) {
  if (tier == Tier::hbm) return m.crc_failures_hbm.get() + m.hbm_errors.get();
  if (tier == Tier::dram) return m.crc_failures_dram.get();
  if (tier == Tier::nvme) return m.crc_failures_nvme.get() + m.device_errors.get();
  return m.shared.quarantined.get();
}
}  // namespace

proto::ExplainReply explain_reply(const NodeContext& context, NamespaceId ns, const ChunkKey& key) {
  const Explanation explanation = context.store->admin().explain(ns, key);
  proto::ExplainReply out;
  out.set_here(explanation.here);
  out.set_logical_bytes(explanation.info.logical_bytes);
  out.set_sections(explanation.info.sections);
  out.set_generation(explanation.info.generation);
  out.set_durable(explanation.info.durability != Durability::memory);
  add_copies(explanation, &out);
  out.set_value(explanation.value);
  out.set_uses_per_s(explanation.policy.uses_per_s);
  out.set_uses(explanation.policy.uses);
  out.set_recompute_s(explanation.recompute_s);
  out.set_recompute_us(explanation.worth.recompute_us);
  out.set_importance(explanation.worth.importance);
  out.set_since_use_ms(ms_of(explanation.since_use));
  out.set_uses_now(explanation.uses_now);
  if (explanation.parent) out.set_parent(pack_keys({&*explanation.parent, 1}));
  const RetentionRecord kept = explanation.kept.value_or(RetentionRecord());
  out.set_priority(name_of(kept.priority));
  out.set_pinned(kept.pinned);
  out.set_expires_unix_s(kept.expires_s);
  out.set_type(kept.type);
  out.set_turn(kept.turn);
  out.set_session(kept.session);
  out.set_namespace_pinned_bytes(explanation.pinned_bytes);
  out.set_namespace_pinned_bytes_max(context.pinned_quota());
  add_removals(explanation, &out);
  out.set_policy(name_of(context.config->store.policy));
  const bool learns = context.config->store.policy == PolicyKind::learned;
  out.set_lru_order(learns && context.store->evicts_in_lru_order());
  for (size_t t = 0; t < kTierCount; ++t) {
    if (!explanation.prices[t]) continue;
    (*out.mutable_prices())[name_of(static_cast<Tier>(t))] = *explanation.prices[t];
  }
  return out;
}

namespace {
template <class Pass, class Progress>
void set_end(const Pass& pass, Progress* out) {
  out->set_code(static_cast<int32_t>(pass.result.code()));
  out->set_message(pass.result.message());
  out->set_over(pass.over);
}
}  // namespace

proto::VerifyProgress verify_progress(const VerifyPass& pass) {
  proto::VerifyProgress out;
  out.set_expected(pass.expected);
  out.set_objects(pass.objects);
  out.set_bytes(pass.bytes);
  out.set_bad(pass.bad);
  out.set_skipped(pass.skipped);
  set_end(pass, &out);
  return out;
}

proto::PublishAllProgress publish_progress(const PublishPass& pass) {
  proto::PublishAllProgress out;
  out.set_published(pass.objects);
  out.set_lacking(pass.lacking);
  set_end(pass, &out);
  return out;
}

proto::ResizeProgress resize_progress(const ResizePass& pass) {
  proto::ResizeProgress out;
  out.set_target(pass.target);
  out.set_bytes(pass.bytes);
  out.set_to_leave(pass.to_leave);
  set_end(pass, &out);
  return out;
}

proto::TrimDevicesProgress trim_progress(const TrimPass& pass) {
  proto::TrimDevicesProgress out;
  for (const TrimPass::OfDevice& device : pass.devices) {
    proto::TrimDevicesProgress::Device* const to = out.add_devices();
    to->set_place(device.device_index);
    to->set_path(device.path);
    to->set_bytes(device.bytes);
    to->set_code(static_cast<int32_t>(device.result.code()));
    to->set_message(device.result.message());
  }
  out.set_over(pass.over);
  return out;
}

namespace {
void add_limits(const NodeContext& context, const std::optional<std::string>& only_tenant,
                proto::TierStatusReply* out) {
  const StoreConfig::PinLimits limits = context.config->store.pin_limits(context.pinned_quota());
  out->set_pinned_bytes(context.store->metrics().pinned_bytes.get());
  out->set_pinned_bytes_max(limits.of_node);
  std::map<std::string, proto::TierStatusReply::Tenant> tenants;
  for (const auto& ns : context.namespaces->all()) {
    if (only_tenant && ns->tenant != *only_tenant) continue;
    const NamespaceUsage usage = context.store->usage(ns->domain);
    proto::TierStatusReply::Tenant& tenant = tenants[ns->tenant];
    tenant.set_name(ns->tenant);
    tenant.set_bytes(usage.bytes);
    tenant.set_bytes_max(context.config->store.tenant_bytes_max);
    tenant.set_pinned_bytes(usage.pins_bytes);
    tenant.set_pinned_bytes_max(limits.of_tenant);
    tenant.set_namespaces(tenant.namespaces() + 1);
  }
  for (const auto& [name, tenant] : tenants) *out->add_tenants() = tenant;
}
}  // namespace

proto::TierStatusReply tier_status_reply(const NodeContext& context,
                                         const std::optional<std::string>& only_tenant) {
  proto::TierStatusReply out;
  add_limits(context, only_tenant, &out);
  const StoreMetrics& m = context.store->metrics();
  out.set_unreachable_bytes(m.unreachable_bytes.get());
  const AccountTable::Totals totals = context.counters->accounts.totals();
  out.set_objects_found(totals.found_objects);
  out.set_objects_missed(totals.missed_objects);
  const bool by_lru = context.store->evicts_in_lru_order();
  out.set_eviction_order(name_of(by_lru ? PolicyKind::lru : context.config->store.policy));
  for (Tier tier : {Tier::hbm, Tier::dram, Tier::nvme, Tier::shared}) {
    const ChunkStore::TierUse use = context.store->tier_use(tier);
    if (use.capacity == 0) continue;
    const auto t = static_cast<size_t>(tier);
    proto::TierStatusReply::Tier* const to = out.add_tiers();
    to->set_tier(name_of(tier));
    to->set_capacity_bytes(use.capacity);
    to->set_used_bytes(use.used);
    to->set_objects(use.objects);
    to->set_price(static_cast<double>(m.price_e18[t].get()) * 1e-18);
    to->set_hits(totals.served_objects[t]);
    to->set_reads(m.reads[t].get());
    to->set_read_bytes(m.read_bytes[t].get());
    to->set_writes(m.writes[t].get());
    to->set_write_bytes(m.write_bytes[t].get());
    to->set_evictions(tier == Tier::shared ? m.shared.swept_objects.get() : m.evictions[t].get());
    to->set_evicted_bytes(tier == Tier::shared ? m.shared.swept_bytes.get()
                                               : m.evicted_bytes[t].get());
    to->set_health(context.store->admin().health(tier));
    to->set_failures(failures_of(m, tier));
    for (size_t why = 0; why < kRemovalReasons; ++why) {
      const uint64_t count = m.removals[t][why].get();
      if (count > 0) (*to->mutable_departures())[name_of(static_cast<RemovalReason>(why))] = count;
    }
    if (tier == Tier::shared) fill_shared(m.shared, to);
  }
  for (const DeviceStatus& device : context.store->admin().devices()) {
    proto::TierStatusReply::Device* const to = out.add_devices();
    to->set_place(device.device_index);
    to->set_path(device.path);
    to->set_capacity_bytes(device.bytes);
    to->set_used_bytes(device.used);
    to->set_written_bytes(device.written_bytes);
    const uint64_t milli = m.devices[device.device_index].drive_writes_milli.get();
    to->set_drive_writes_per_day(1e-3 * static_cast<double>(milli));
    to->set_trimmed_bytes(device.trimmed_bytes);
    to->set_health(name_of(device.health));
  }
  out.set_keys_looked_up(context.counters->keys_looked_up.get());
  out.set_keys_found(context.counters->keys_found.get());
  for (size_t why = 0; why <= kRemovalReasons; ++why) {
    const char* const name =
        why == kMissUnknown ? "unknown" : name_of(static_cast<RemovalReason>(why));
    (*out.mutable_misses())[name] = m.misses[why].get();
  }
  return out;
}
}  // namespace terrace
