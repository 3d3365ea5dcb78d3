#include "server/node/namespaces/retirement_plan.h"

#include <algorithm>
#include <map>
#include <tuple>

namespace terrace {
namespace {

struct Model {
  Nanos idle = Nanos::max();
  uint64_t newest = 0;
  bool open = false;
  bool empty = true;
  std::vector<const NamespaceState*> namespaces;
};

/// A namespace without weights is a model of its own.
std::vector<Model> models_of(std::span<const NamespaceState> tenant) {
  std::vector<Model> models;
  std::map<std::string_view, size_t> by_weights;
  for (const NamespaceState& ns : tenant) {
    const size_t at = ns.weights.empty()
                          ? models.size()
                          : by_weights.try_emplace(ns.weights, models.size()).first->second;
    Model& model = at == models.size() ? models.emplace_back() : models[at];
    model.idle = std::min(model.idle, ns.open ? Nanos(0) : ns.idle);
    model.newest = std::max(model.newest, ns.newest);
    model.open |= ns.open;
    model.empty &= ns.empty && !ns.pinned && !ns.shared;
    model.namespaces.push_back(&ns);
  }
  return models;
}
}  // namespace

std::vector<NamespaceId> plan_unused(std::span<const NamespaceState> tenant, Nanos idle) {
  std::vector<NamespaceId> ids;
  for (const Model& model : models_of(tenant)) {
    if (model.open || !model.empty || model.idle < idle) continue;
    for (const NamespaceState* ns : model.namespaces) ids.push_back(ns->id);
  }
  return ids;
}

std::vector<NamespaceId> plan_room(std::span<const NamespaceState> tenant, size_t wanted) {
  std::vector<NamespaceId> ids = plan_unused(tenant, Nanos(0));
  if (!ids.empty()) return ids;
  std::vector<Model> models = models_of(tenant);
  const auto order = [](const Model& model) {
    const bool pinned = std::ranges::any_of(model.namespaces, &NamespaceState::pinned);
    return std::tuple(model.open || pinned, -model.idle, model.newest);
  };
  std::ranges::stable_sort(models, {}, order);
  for (const Model& model : models) {
    // A model that is in use or pinned loses namespaces only if no other model can retire.
    const bool stays = std::get<0>(order(model));
    if (ids.size() >= (stays ? 1 : wanted)) break;
    for (const NamespaceState* ns : model.namespaces) {
      if (!ns->open && !ns->pinned && !ns->weights.empty() && !(stays && ns->label))
        ids.push_back(ns->id);
    }
  }
  return ids;
}
}  // namespace terrace
