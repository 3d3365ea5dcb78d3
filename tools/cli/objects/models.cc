#include "tools/cli/objects/models.h"

#include <algorithm>
#include <map>
#include <set>
#include <tuple>

#include "base/identity.h"
#include "base/text/nearest.h"

namespace terrace {
namespace {
constexpr size_t kShortDigest = 12;
constexpr size_t kListedMax = 8;

/// The vLLM connector names its namespaces by the architecture. An empty one has the user's name.
bool is_label(const Fingerprint& fingerprint) {
  return fingerprint.engine_layout == "vllm, label";
}

bool has_checkpoint(const StoredModel& model, std::string_view text) {
  return !text.empty() && text.starts_with(model.short_checkpoint()) &&
         model.checkpoint.starts_with(text);
}

bool fits(const StoredModel& model, std::string_view wanted) {
  const auto has_name = [&](std::string_view name) {
    return std::ranges::count(model.names, name) > 0;
  };
  const size_t at = wanted.rfind('@');
  if (has_name(wanted) || has_checkpoint(model, wanted)) return true;
  return at != std::string_view::npos && has_name(wanted.substr(0, at)) &&
         (wanted.substr(at + 1) == model.checkpoint ||
          has_checkpoint(model, wanted.substr(at + 1)));
}
}  // namespace

std::string StoredModel::short_checkpoint() const {
  const bool is_digest = checkpoint.find_first_not_of("0123456789abcdef") == std::string::npos;
  return is_digest ? checkpoint.substr(0, kShortDigest) : checkpoint;
}

std::vector<StoredModel> models_of(
    std::span<const proto::ListNamespacesReply::Namespace> namespaces) {
  std::vector<Fingerprint> fingerprints;
  std::map<std::string, std::set<std::string>> labels;  // by weights
  for (const auto& ns : namespaces) {
    const StatusOr<Fingerprint> parsed = parse_fingerprint(ns.fingerprint());
    Fingerprint& its = fingerprints.emplace_back(parsed.ok() ? *parsed : Fingerprint());
    its.model_id = ns.model_id();
    if (is_label(its)) labels[its.weights_digest].insert(its.model_id);
  }
  std::map<std::pair<std::string, std::string>, StoredModel> by_key;
  for (size_t i = 0; i < namespaces.size(); ++i) {
    const auto& ns = namespaces[i];
    const Fingerprint& its = fingerprints[i];
    const std::string& checkpoint =
        its.weights_digest.empty() ? its.model_revision : its.weights_digest;
    const auto label = labels.find(its.weights_digest);
    StoredModel& model = by_key[{label == labels.end() ? its.model_id : "", checkpoint}];
    model.names = label == labels.end() ? std::vector{its.model_id}
                                        : std::vector(label->second.begin(), label->second.end());
    model.checkpoint = checkpoint;
    model.namespaces.push_back(ns.name());
    model.objects += ns.objects();
    model.bytes += ns.bytes();
    model.pinned_bytes += ns.pinned_bytes();
    if (ns.has_idle_ms())
      model.idle_ms = std::min(model.idle_ms.value_or(UINT64_MAX), ns.idle_ms());
  }
  std::vector<StoredModel> models;
  models.reserve(by_key.size());
  for (auto& [key, model] : by_key) models.push_back(std::move(model));
  std::ranges::stable_sort(
      models, {}, [](const StoredModel& model) { return model.idle_ms.value_or(UINT64_MAX); });
  return models;
}

StatusOr<StoredModel> find_model(std::span<const StoredModel> models, const std::string& wanted) {
  std::vector<const StoredModel*> found;
  for (const StoredModel& model : models) {
    if (fits(model, wanted)) found.push_back(&model);
  }
  if (found.size() == 1) return *found[0];
  if (found.empty()) {
    std::vector<std::string> names;
    for (const StoredModel& model : models)
      names.insert(names.end(), model.names.begin(), model.names.end());
    return error(StatusCode::kNotFound, "no node has the model \"" + wanted + "\"" +
                                            did_you_mean(wanted, names) +
                                            "; see terrace ls --models");
  }
  std::string list;
  for (const StoredModel* model : std::span(found).first(std::min(found.size(), kListedMax)))
    list += (list.empty() ? "" : ", ") + model->full_name();
  return error(StatusCode::kInvalidArgument, "\"" + wanted + "\" fits " +
                                                 std::to_string(found.size()) +
                                                 " models; name one of them: " + list +
                                                 (found.size() > kListedMax ? ", ..." : ""));
}
}  // namespace terrace
