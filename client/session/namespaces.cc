#include "client/session/namespaces.h"

#include <algorithm>

#include "base/limits.h"
#include "client/coded/planes.h"
#include "proto/raw_key.h"

namespace terrace {
namespace {

/// Divides the object's bytes into the sections. `position`: of each layer in the need order.
void add_starts(const std::vector<uint16_t>& position, ObjectShape* shape) {
  shape->section_starts.push_back(0);
  for (const SectionSpec& section : shape->sections) {
    shape->section_starts.push_back(shape->section_starts.back() + section.bytes);
    shape->section_layer.push_back(position[section.layer]);
  }
}

std::vector<CodedPlane> planes_of_run(const NamespaceInfo& single, uint32_t chunks) {
  const std::vector<uint64_t>& starts = single.chunk_shape->section_starts;
  std::vector<CodedPlane> planes;
  for (uint32_t chunk = 0; chunk < chunks; ++chunk) {
    for (CodedPlane plane : single.codec->planes()) {
      const auto end = std::ranges::upper_bound(starts, plane.offset);
      const uint64_t begin = *std::prev(end);
      plane.offset += (chunks - 1) * begin + chunk * (*end - begin);
      plane.first_token += chunk * single.codec->score_tokens();
      planes.push_back(plane);
    }
  }
  std::ranges::stable_sort(planes, {}, &CodedPlane::offset);
  return planes;
}
}  // namespace

ObjectShape shape_of(const Geometry& geometry) {
  ObjectShape shape;
  if (geometry.layers.empty()) {
    shape.layer_source = {0};
    return shape;
  }
  shape.sections = sections_of(geometry, geometry.tokens_per_chunk);
  const std::vector<uint16_t> order = geometry.order();
  std::vector<uint16_t> position(order.size());
  for (size_t p = 0; p < order.size(); ++p) position[order[p]] = static_cast<uint16_t>(p);
  add_starts(position, &shape);
  for (const uint16_t layer : order) {
    uint16_t holder = layer;
    // An alias names an earlier layer, so this ends.
    while (geometry.layers[holder].alias_of >= 0) {
      holder = static_cast<uint16_t>(geometry.layers[holder].alias_of);
    }
    shape.layer_source.push_back(position[holder]);
  }
  return shape;
}

StatusOr<ChunkKey> NamespaceInfo::raw_key(std::string_view tenant, std::string_view key) const {
  if (key.size() > kRawKeyBytesMax) {
    return error(StatusCode::kInvalidArgument, "raw key of " + std::to_string(key.size()) +
                                                   " bytes; at most " +
                                                   std::to_string(kRawKeyBytesMax));
  }
  return raw_key_of(digest, tenant, key);
}

NamespaceInfo info_of(const std::string& name, const Fingerprint& fingerprint) {
  NamespaceInfo info;
  info.name = name;
  info.canonical = canonical_bytes(fingerprint);
  info.digest = digest_of(fingerprint);
  info.tokens_per_chunk = fingerprint.geometry.tokens_per_chunk;
  info.shape = std::make_shared<const ObjectShape>(shape_of(fingerprint.geometry));
  info.chunk_shape = info.shape;
  return info;
}

StatusOr<NamespaceInfo> coded_info_of(const std::string& name, const Fingerprint& fingerprint,
                                      std::span<const CodedPlane> planes) {
  std::vector<CodedPlane> all(planes.begin(), planes.end());
  if (all.empty()) {
    TERRACE_ASSIGN_OR_RETURN(all, planes_of(fingerprint.geometry));
  }
  const auto chunk = std::make_shared<const ObjectShape>(shape_of(fingerprint.geometry));
  TERRACE_RETURN_IF_ERROR(check_planes(all, chunk->bytes()));
  NamespaceInfo info = info_of(name, coded_fingerprint(fingerprint, all));
  info.chunk_shape = chunk;
  info.codec = std::make_shared<const ChunkCodec>(std::move(all), chunk->bytes());
  return info;
}

StatusOr<NamespaceInfo> info_of_runs(const NamespaceInfo& single, uint32_t chunks) {
  constexpr uint32_t kChunksMax = 1024;
  const uint64_t tokens = uint64_t{single.tokens_per_chunk} * chunks;
  if (chunks < 2 || chunks > kChunksMax || tokens == 0 || tokens > UINT32_MAX ||
      single.chunk_shape->bytes() * chunks > kObjectBytesMax) {
    return error(StatusCode::kInvalidArgument,
                 "runs of " + std::to_string(chunks) + " chunks of namespace \"" + single.name +
                     "\"; a run has 2 to " + std::to_string(kChunksMax) +
                     " chunks with tokens_per_chunk, and at most 1 GiB");
  }
  TERRACE_ASSIGN_OR_RETURN(Fingerprint fingerprint, parse_fingerprint(single.canonical));
  fingerprint.engine_layout = layout_of_runs(single.digest);
  fingerprint.geometry.tokens_per_chunk *= chunks;
  NamespaceInfo info = info_of(single.name + "-runs-" + std::to_string(chunks), fingerprint);
  info.run_chunks = chunks;
  if (single.codec == nullptr) return info;
  ObjectShape shape = *single.chunk_shape;
  for (SectionSpec& section : shape.sections) section.bytes *= chunks;
  for (uint64_t& start : shape.section_starts) start *= chunks;
  info.codec = std::make_shared<const ChunkCodec>(planes_of_run(single, chunks), shape.bytes());
  info.chunk_shape = std::make_shared<const ObjectShape>(std::move(shape));
  return info;
}

StatusOr<std::shared_ptr<const NamespaceInfo>> for_layer_inputs(
    std::shared_ptr<const NamespaceInfo> chunks, uint32_t token_bytes) {
  if (token_bytes == 0) return chunks;
  const ObjectShape& chunk = *chunks->shape;
  if (chunk.raw()) {
    return error(StatusCode::kInvalidArgument,
                 "namespace \"" + chunks->name + "\" holds raw objects: it has no layer inputs");
  }
  ObjectShape shape;
  shape.sections =
      layer_input_sections(chunk.sections, uint64_t{chunks->tokens_per_chunk} * token_bytes);
  if (const uint64_t bytes = total_bytes(shape.sections); bytes > kObjectBytesMax) {
    return error(StatusCode::kInvalidArgument, "layer inputs of " + std::to_string(token_bytes) +
                                                   " bytes per token make an object of " +
                                                   std::to_string(bytes) + " bytes; at most " +
                                                   std::to_string(kObjectBytesMax));
  }
  std::vector<uint16_t> position(kLayersMax);
  for (size_t s = 0; s < chunk.sections.size(); ++s) {
    position[chunk.sections[s].layer] = chunk.section_layer[s];
  }
  add_starts(position, &shape);
  shape.layer_source = chunk.layer_source;
  auto info = std::make_shared<NamespaceInfo>(*chunks);
  info->shape = std::make_shared<const ObjectShape>(std::move(shape));
  info->objects = "layer inputs";
  return std::shared_ptr<const NamespaceInfo>(std::move(info));
}

NamespaceId OpenedNamespaces::id_of(std::shared_ptr<const NamespaceInfo> info, uint32_t wished) {
  for (const auto& [ns, entry] : entries_) {
    // One name with two fingerprints is two namespaces. Nodes may disagree, or a node may have
    // restarted without its data.
    if (entry.info->name == info->name && entry.info->canonical == info->canonical) return ns;
  }
  NamespaceId ns{wished};
  while (entries_.contains(ns)) ns = NamespaceId{static_cast<uint32_t>(ns) + kNamespacesMax};
  entries_.emplace(ns, Entry{std::move(info), {}});
  return ns;
}

NamespaceId OpenedNamespaces::add(std::shared_ptr<const NamespaceInfo> info, uint32_t node,
                                  uint32_t remote_id) {
  const std::lock_guard lock(mutex_);
  const NamespaceId ns = id_of(std::move(info), remote_id);
  entries_.at(ns).remote_ids.insert_or_assign(node, remote_id);
  return ns;
}

NamespaceId OpenedNamespaces::add(std::shared_ptr<const NamespaceInfo> info) {
  const std::lock_guard lock(mutex_);
  return id_of(std::move(info), 0);
}

StatusOr<std::shared_ptr<const NamespaceInfo>> OpenedNamespaces::find(NamespaceId ns) const {
  const std::lock_guard lock(mutex_);
  const auto found = entries_.find(ns);
  if (found != entries_.end()) return found->second.info;
  return error(
      StatusCode::kInvalidArgument,
      "namespace " + std::to_string(static_cast<uint32_t>(ns)) + " was not opened by this client");
}

StatusOr<uint32_t> OpenedNamespaces::remote_id(NamespaceId ns, uint32_t node) const {
  const std::lock_guard lock(mutex_);
  const auto found = entries_.find(ns);
  if (found == entries_.end()) return error(StatusCode::kInvalidArgument, "unknown namespace");
  const auto remote_id = found->second.remote_ids.find(node);
  if (remote_id != found->second.remote_ids.end()) return remote_id->second;
  return error(StatusCode::kUnavailable,
               "the node has not opened namespace \"" + found->second.info->name + "\" yet");
}

void OpenedNamespaces::set_remote_id(NamespaceId ns, uint32_t node, StatusOr<uint32_t> remote_id) {
  const std::lock_guard lock(mutex_);
  const auto found = entries_.find(ns);
  if (found != entries_.end())
    found->second.remote_ids.insert_or_assign(node, std::move(remote_id));
}

void OpenedNamespaces::set_runs(NamespaceId ns, NamespaceId runs) {
  const std::lock_guard lock(mutex_);
  entries_.at(ns).runs = {runs, entries_.at(runs).info};
}

OpenedNamespaces::Listed OpenedNamespaces::runs_of(NamespaceId ns) const {
  const std::lock_guard lock(mutex_);
  const auto found = entries_.find(ns);
  return found == entries_.end() ? Listed() : found->second.runs;
}

std::vector<OpenedNamespaces::Listed> OpenedNamespaces::all() const {
  const std::lock_guard lock(mutex_);
  std::vector<Listed> all;
  for (const auto& [ns, entry] : entries_) all.push_back({ns, entry.info});
  return all;
}
}  // namespace terrace
