#include "server/node/control/namespace_retirer.h"

#include <algorithm>
#include <condition_variable>
#include <map>
#include <mutex>
#include <unordered_set>

#include "base/system/log.h"
#include "base/system/thread_name.h"
#include "server/node/cluster/prompt_advisor.h"
#include "server/node/control/call_service.h"

namespace terrace {
namespace {
constexpr Nanos kLookPeriodMax = seconds(60);
/// Evicting visits the whole index, so it frees this share of the tenant's limit at once.
constexpr uint32_t kRoomShare = 16;

std::map<std::string, std::vector<NamespaceTable::Use>> uses_by_tenant(NamespaceTable* table) {
  std::map<std::string, std::vector<NamespaceTable::Use>> by_tenant;
  for (const NamespaceTable::Use& use : table->uses()) by_tenant[use.tenant].push_back(use);
  return by_tenant;
}

std::vector<NamespaceState> states_in(const ChunkStore& store,
                                      std::span<const NamespaceTable::Use> uses) {
  std::vector<NamespaceState> states;
  for (const NamespaceTable::Use& use : uses) {
    const NamespaceUsage usage = store.usage(use.id);
    states.push_back({use.id, use.weights, use.idle, use.open, usage.objects == 0,
                      usage.pins_bytes > 0, use.label, usage.newest, store.may_be_shared(use.id)});
  }
  return states;
}
}  // namespace

size_t tenants_without_room(const NodeContext& context) {
  if (context.namespaces->tenants_without_room() == 0) return 0;
  size_t count = 0;
  for (const auto& [tenant, uses] : uses_by_tenant(context.namespaces)) {
    if (context.namespaces->has_room(tenant)) continue;
    count += plan_room(states_in(*context.store, uses), 1).empty() ? 1 : 0;
  }
  return count;
}

NamespaceRetirer::NamespaceRetirer(NodeContext* context)
    : context_(context), thread_([this](const std::stop_token& stop) { run(stop); }) {}

void NamespaceRetirer::run(const std::stop_token& stop) {
  name_this_thread("namespaces");
  const Nanos period = std::min<Nanos>(kLookPeriodMax, Nanos(context_->config->namespace_idle) / 2);
  std::mutex mutex;
  std::condition_variable_any never;
  std::unique_lock lock(mutex);
  while (!never.wait_for(lock, stop, period, [&stop] { return stop.stop_requested(); })) {
    if (const Status done = drop_unused(); !done.ok() && !context_->draining)
      log_warning("event=namespaces_not_dropped reason=\"{}\"", done.message());
  }
}

StatusOr<std::vector<NamespaceState>> NamespaceRetirer::states_of(const Uses& uses) const {
  return on_loop(context_->loop,
                 [store = context_->store, uses] { return states_in(*store, uses); });
}

Status NamespaceRetirer::drop_unused() {
  const MutexLock lock(&mutex_);
  for (const auto& [tenant, uses] : uses_by_tenant(context_->namespaces)) {
    TERRACE_ASSIGN_OR_RETURN(const auto states, states_of(uses));
    TERRACE_RETURN_IF_ERROR(
        drop(plan_unused(states, context_->config->namespace_idle), uses, "unused"));
  }
  return ok_status();
}

Status NamespaceRetirer::make_room(const std::string& tenant) {
  const MutexLock lock(&mutex_);
  if (context_->namespaces->has_room(tenant)) return ok_status();
  const Uses uses = uses_by_tenant(context_->namespaces)[tenant];
  TERRACE_ASSIGN_OR_RETURN(const auto states, states_of(uses));
  const std::vector<NamespaceId> ids =
      plan_room(states, std::max<size_t>(1, uses.size() / kRoomShare));
  const bool has_objects = std::ranges::any_of(states, [&ids](const NamespaceState& state) {
    return !state.empty && std::ranges::count(ids, state.id) > 0;
  });
  if (has_objects) TERRACE_RETURN_IF_ERROR(evict(ids));
  return drop(ids, uses, has_objects ? "evicted for a new namespace" : "unused");
}

Status NamespaceRetirer::evict(const std::vector<NamespaceId>& ids) const {
  const auto scan = std::make_shared<ChunkStore::EvictScan>();
  scan->namespaces.insert(ids.begin(), ids.end());
  const Nanos until = context_->loop->clock().now() + context_->config->operation_deadline_max;
  while (!context_->draining && context_->loop->clock().now() < until) {
    TERRACE_ASSIGN_OR_RETURN(const bool over,
                             on_loop(context_->loop, [store = context_->store, scan] {
                               return store->evict_step(scan.get());
                             }));
    if (over) return ok_status();
    pause_call(microseconds(200));
  }
  return error(StatusCode::kUnavailable, "the objects of retired models are still being evicted");
}

Status NamespaceRetirer::drop(const std::vector<NamespaceId>& ids, const Uses& uses,
                              const char* reason) const {
  if (ids.empty()) return ok_status();
  const std::unordered_set<NamespaceId> planned(ids.begin(), ids.end());
  Uses chosen = uses;
  std::erase_if(chosen, [&planned](const auto& use) { return !planned.contains(use.id); });
  // An administrator may have pinned an object meanwhile, which eviction has left.
  TERRACE_ASSIGN_OR_RETURN(const auto states, states_of(chosen));
  Uses empty;
  for (size_t i = 0; i < chosen.size(); ++i) {
    if (states[i].empty && !states[i].pinned) empty.push_back(chosen[i]);
  }
  TERRACE_ASSIGN_OR_RETURN(const auto dropped, context_->namespaces->drop(empty));
  for (const auto& ns : dropped) {
    log_info("event=namespace_dropped tenant=\"{}\" name=\"{}\" id={} reason=\"{}\"", ns->tenant,
             ns->name, static_cast<uint32_t>(ns->id), reason);
  }
  return context_->loop->post([context = context_, dropped] {
    for (const auto& ns : dropped) {
      context->store->forget_namespace(ns->id);
      context->advisor->forget(ns->id);
      context->counters->namespaces_dropped.add();
    }
  });
}
}  // namespace terrace
