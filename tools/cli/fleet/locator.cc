#include "tools/cli/fleet/locator.h"

#include <algorithm>
#include <bit>
#include <charconv>
#include <set>
#include <tuple>

#include "base/clock.h"
#include "base/limits.h"
#include "client/session/namespaces.h"

namespace terrace {
namespace {
/// Lookups in flight for one query, so that many queries fit into the client's operations.
constexpr size_t kNodesAskedAtOnce = 32;

/// The connector names a model by the last part of its path.
std::string_view model_name(std::string_view path) {
  while (path.ends_with('/')) path.remove_suffix(1);
  return path.substr(path.rfind('/') + 1);
}

/// 0: the layout of the vLLM connector does not say how many objects a block has.
uint32_t shards_in(std::string_view layout) {
  constexpr std::string_view kField = ", shards ";
  uint32_t shards = 0;
  if (const size_t at = layout.find(kField); at != std::string_view::npos)
    std::from_chars(layout.data() + at + kField.size(), layout.data() + layout.size(), shards);
  return shards <= kLocateRanksMax ? shards : 0;
}

bool is_missing(const KeyInfo& key) {
  return key.code != StatusCode::kOk || key.tiers == 0;
}
}  // namespace

Status Locator::add_namespace(const std::string& name, const Fingerprint& fingerprint) {
  {
    const MutexLock lock(&mutex_);
    if (namespaces_.contains(name)) return ok_status();
  }
  Opened ns{name,
            {},
            fingerprint.model_id,
            fingerprint.weights_digest,
            fingerprint.geometry.tokens_per_chunk};
  TERRACE_ASSIGN_OR_RETURN(ns.id, client_->open_namespace(name, fingerprint));
  // Beside the namespace of its blocks, an engine has those of runs, documents and layer inputs.
  const std::string& layout = fingerprint.engine_layout;
  const bool of_vllm = layout.starts_with("vllm, ");
  const bool of_blocks =
      of_vllm ? layout.find(" tokens, ") != std::string::npos : !layout.starts_with("documents, ");
  ns.of_prompts = of_blocks && ns.block_tokens > 0 && !layout.starts_with("runs of ");
  ns.layout = layout;
  ns.layout_of_runs = layout_of_runs(digest_of(fingerprint));
  if (ns.of_prompts && of_vllm) {
    if (ns.block_tokens <= kVllmBlockTokensMax) ns.keys = Opened::Keys::vllm;
    ns.lookahead = vllm_lookahead_tokens(fingerprint.block_hash);
    ns.superseded = layout.find(", settings ") != std::string::npos;
  } else if (ns.of_prompts && !fingerprint.raw()) {
    ns.keys = Opened::Keys::sdk;
  }
  const MutexLock lock(&mutex_);
  namespaces_[name] = std::move(ns);
  return ok_status();
}

StatusOr<Locator::Opened> Locator::choose(const LocateQuery& query) const {
  const MutexLock lock(&mutex_);
  if (const auto given = namespaces_.find(query.ns); given != namespaces_.end()) {
    return given->second;
  }
  // The vLLM connector's blocks belong to weights. It names them in a namespace of its own.
  std::set<std::string_view> named, current;
  for (const auto& [name, ns] : namespaces_) {
    if (model_name(query.model) == model_name(ns.model)) named.insert(ns.weights);
    if (ns.keys == Opened::Keys::vllm && !ns.superseded) current.insert(ns.weights);
  }
  const auto fits = [&](const auto& entry) {
    const Opened& ns = entry.second;
    const bool of_model =
        query.model.empty() || model_name(query.model) == model_name(ns.model) ||
        (ns.keys == Opened::Keys::vllm && !ns.weights.empty() && named.contains(ns.weights));
    const bool only_read = ns.superseded && current.contains(ns.weights);
    return query.ns.empty() && ns.of_prompts && of_model && !only_read;
  };
  const auto fitting = std::ranges::count_if(namespaces_, fits);
  if (fitting == 1) return std::ranges::find_if(namespaces_, fits)->second;
  constexpr size_t kNamesBytesMax = 2000;
  std::string names;  // of those that fit, or else of all
  for (const auto& entry : namespaces_) {
    if (names.size() >= kNamesBytesMax) break;
    if (fitting == 0 || fits(entry)) names += (names.empty() ? "" : ", ") + entry.first;
  }
  if (fitting == 0) {
    return error(StatusCode::kNotFound,
                 "no namespace of the tenant fits; there are: " + (names.empty() ? "none" : names));
  }
  return error(StatusCode::kInvalidArgument,
               "several namespaces fit; give one as \"namespace\": " + names);
}

StatusOr<std::vector<ChunkKey>> Locator::keys_of(const Opened& ns, const LocateQuery& query) const {
  if (query.tokens.empty()) return query.keys;
  if (ns.keys == Opened::Keys::own) {
    return error(StatusCode::kInvalidArgument,
                 "the engine of namespace " + ns.name + " makes its own keys: give \"keys\"");
  }
  const size_t hashed = query.tokens.size() - std::min<size_t>(query.tokens.size(), ns.lookahead);
  const size_t count = hashed / ns.block_tokens * query.ranks;
  if (count > kPromptKeysMax) {
    return error(StatusCode::kInvalidArgument, "the prompt has " + std::to_string(count) +
                                                   " keys on all ranks; at most " +
                                                   std::to_string(kPromptKeysMax));
  }
  std::vector<ChunkKey> keys(count), blocks;
  const bool of_vllm = ns.keys == Opened::Keys::vllm;
  if (of_vllm)
    blocks = vllm_block_hashes(options_.vllm, query.tokens, ns.block_tokens, ns.lookahead);
  for (uint16_t rank = 0; rank < query.ranks; ++rank) {
    if (!of_vllm) {
      TERRACE_ASSIGN_OR_RETURN(blocks, client_->prefix_keys(ns.id, query.tokens, rank));
    }
    for (size_t i = 0; i < blocks.size(); ++i) {
      TERRACE_ASSIGN_OR_RETURN(keys[i * query.ranks + rank],
                               of_vllm ? client_->raw_key(ns.id, vllm_object_name(blocks[i], rank))
                                       : StatusOr<ChunkKey>(blocks[i]));
    }
  }
  return keys;
}

/// False: the prefix ends among these blocks.
bool Locator::add_blocks(std::span<const KeyInfo> infos, uint32_t ranks, NodePrefix* prefix) const {
  for (; !infos.empty(); infos = infos.subspan(ranks)) {
    const std::span<const KeyInfo> block = infos.first(ranks);
    if (std::ranges::any_of(block, is_missing)) return false;
    size_t slowest = 0;
    for (const KeyInfo& key : block) {
      const auto tier = std::min(static_cast<size_t>(std::countr_zero(key.tiers)), kTierCount - 1);
      slowest = std::max(slowest, tier);
      prefix->bytes += key.bytes;
      prefix->load_s += static_cast<double>(key.bytes) / options_.bytes_per_s[tier];
    }
    // A load waits once for the first byte of each tier, which includes the node's queue.
    if (prefix->blocks_by_tier[slowest]++ == 0) {
      prefix->load_s += 1e-6 * std::ranges::max(block, {}, &KeyInfo::load_us).load_us;
    }
    ++prefix->blocks;
  }
  return true;
}

std::vector<Locator::Source> Locator::sources_of(const Opened& ns) const {
  const MutexLock lock(&mutex_);
  std::vector<Source> sources;
  for (const auto& [name, other] : namespaces_) {
    if (other.layout == ns.layout_of_runs && ns.block_tokens > 0 &&
        other.block_tokens > ns.block_tokens) {
      sources.push_back({other.id, other.block_tokens / ns.block_tokens});
    }
  }
  sources.push_back({ns.id});
  return sources;
}

void Locator::ask(const Source& source, std::span<const ChunkKey> prompt, size_t first,
                  uint32_t ranks, std::span<Candidate> nodes) {
  // An object has the key of its last block.
  const size_t stride = source.blocks * ranks, count = nodes.front().infos.size();
  std::vector<ChunkKey> keys;
  for (size_t at = first / stride * stride; at < first + count && at + stride <= prompt.size();
       at += stride) {
    const auto last = prompt.subspan(at + stride - ranks, ranks);
    keys.insert(keys.end(), last.begin(), last.end());
  }
  LookupOptions options;
  options.deadline = options_.deadline;
  options.uncounted = true;
  std::vector<std::pair<Candidate*, StatusOr<OpId>>> ops;
  for (Candidate& node : nodes) {
    options.node = node.prefix->node.id;
    if (!keys.empty() && node.prefix->failure.ok() && std::ranges::any_of(node.infos, is_missing))
      ops.emplace_back(&node, client_->lookup(source.id, keys, options));
  }
  for (const auto& [node, op] : ops) {
    // Every operation completes by its deadline, so the wait has no limit of its own.
    const StatusOr<Completion> done =
        op.ok() ? client_->wait(*op, std::chrono::hours(1)) : op.status();
    const Status& status = done.ok() ? done->status : done.status();
    if (!done.ok() || (!status.ok() && status.code() != StatusCode::kNotFound)) {
      node->prefix->failure = status;
      continue;
    }
    for (size_t i = 0; i < count; ++i) {
      const size_t object = (first % stride + i) / stride * ranks + i % ranks;
      if (object >= done->keys.size() || !is_missing(node->infos[i])) continue;
      node->infos[i] = done->keys[object];
      node->infos[i].bytes /= source.blocks;
    }
  }
}

StatusOr<Location> Locator::locate(LocateQuery query) {
  TERRACE_ASSIGN_OR_RETURN(const Opened ns, choose(query));
  if (const uint32_t shards = shards_in(ns.layout); shards > 0 && !query.tokens.empty())
    query.ranks = shards;
  TERRACE_ASSIGN_OR_RETURN(const std::vector<ChunkKey> keys, keys_of(ns, query));
  Location location{ns.name, ns.block_tokens, keys.size() / query.ranks, {}};
  for (NodeInfo& node : client_->nodes()) location.nodes.emplace_back().node = std::move(node);
  const std::vector<Source> sources = sources_of(ns);
  std::vector<Candidate> asked;
  asked.reserve(location.nodes.size());
  for (NodePrefix& prefix : location.nodes) asked.push_back({&prefix});
  const size_t step = size_t{kKeysPerRequestMax} / query.ranks * query.ranks;
  for (size_t at = 0; at < keys.size() && !asked.empty(); at += step) {
    for (Candidate& node : asked) node.infos.assign(std::min(step, keys.size() - at), {});
    for (size_t n = 0; n < asked.size(); n += kNodesAskedAtOnce) {
      const auto some = std::span(asked).subspan(n, std::min(kNodesAskedAtOnce, asked.size() - n));
      for (const Source& source : sources) ask(source, keys, at, query.ranks, some);
    }
    std::erase_if(asked, [&](const Candidate& node) {
      return !add_blocks(node.infos, query.ranks, node.prefix);
    });
  }
  std::ranges::stable_sort(location.nodes, [](const NodePrefix& a, const NodePrefix& b) {
    return std::tie(b.blocks, a.load_s) < std::tie(a.blocks, b.load_s);
  });
  return location;
}
}  // namespace terrace
