#include "tools/evaluation/prefill/prefill_rig.h"

#include <algorithm>
#include <fstream>

#include "base/limits.h"

namespace terrace {
namespace {

constexpr uint32_t kPrefillChunkTokens = 128;
/// A tenant has whole slabs of the node's memory, of 128 MiB or less.
constexpr uint64_t kLinkBytesMin = 256 * kMiB;
constexpr int kSavesMax = 10;
constexpr milliseconds kSlowestLoad{120'000};  // so that slow loads end, too

std::string tenant_of(size_t link) {
  return "link-" + std::to_string(link);
}
}  // namespace

bool same_bits(const std::vector<float>& a, const std::vector<float>& b) {
  return std::ranges::equal(std::as_bytes(std::span(a)), std::as_bytes(std::span(b)));
}

Nanos middle_time(std::vector<Nanos> times) {
  std::sort(times.begin(), times.end());
  return times[times.size() / 2];
}

StatusOr<std::unique_ptr<PrefillRig>> PrefillRig::create(LoadedModel model, uint32_t context) {
  std::unique_ptr<PrefillRig> rig(new PrefillRig());
  EngineOptions options;
  options.tokens_per_chunk = kPrefillChunkTokens;
  options.context = context;
  options.layer_inputs = rig->has_inputs_ = model.config.kv_heads == model.config.heads;
  TERRACE_ASSIGN_OR_RETURN(rig->engine_, Engine::create(std::move(model), options, &rig->clock_));
  const Geometry& geometry = rig->engine_->fingerprint().geometry;
  rig->token_bytes_ = total_bytes(sections_of(geometry, kPrefillChunkTokens)) / kPrefillChunkTokens;
  return rig;
}

StatusOr<double> PrefillRig::even_rate(std::span<const uint32_t> prompt) {
  std::vector<Nanos> times(3);
  for (Nanos& time : times) {
    TERRACE_ASSIGN_OR_RETURN(const Answer answer, engine_->answer(prompt, {}));
    time = answer.time_to_first_token;
  }
  const auto bytes = static_cast<double>(token_bytes_ * prompt.size());
  return std::max(bytes / std::chrono::duration<double>(middle_time(times)).count(), kLinkRateMin);
}

Status PrefillRig::start_node(const std::vector<double>& rates, const std::string& directory) {
  TERRACE_RETURN_IF_ERROR(node_.make_directory("prefill", directory));
  const std::string config = node_.directory() + "/node.toml";
  std::ofstream file(config);
  for (size_t link = 0; link < rates.size(); ++link) {
    if (rates[link] == 0) continue;
    file << "[[tenant]]\nname = \"" << tenant_of(link)
         << "\"\nbytes_per_s_max = " << static_cast<uint64_t>(rates[link]) << "\n";
  }
  file.close();
  const uint64_t prompt = engine_->context() * token_bytes_ * (has_inputs_ ? 3 : 2) / 2;
  node_.options().dram_bytes = rates.size() * std::max(kLinkBytesMin, 2 * prompt);
  node_.options().flags = {"--config", config};
  link_count_ = rates.size();
  return replace_node();
}

Status PrefillRig::replace_node() {
  links_.clear();
  stored_.clear();
  TERRACE_RETURN_IF_ERROR(node_.start());
  for (size_t link = 0; link < link_count_; ++link) TERRACE_RETURN_IF_ERROR(open_link(link));
  return ok_status();
}

Status PrefillRig::open_link(size_t index) {
  ClientConfig config;
  config.endpoints = {node().endpoint()};
  config.tenant = tenant_of(index);
  config.data_path = DataPath::tcp;
  config.default_deadline = kSlowestLoad;
  Link link;
  TERRACE_ASSIGN_OR_RETURN(link.client, Client::open(config));
  KvStoreOptions options;
  options.durability = Durability::memory;
  options.load_deadline = kSlowestLoad;
  options.save_deadline = kSlowestLoad;
  TERRACE_ASSIGN_OR_RETURN(link.store, KvStore::open(link.client.get(), engine_->pool(),
                                                     engine_->fingerprint(), options));
  links_.push_back(std::move(link));
  return ok_status();
}

Status PrefillRig::erase(const Link& link) const {
  const NamespaceId ns = link.store->namespace_id();
  TERRACE_ASSIGN_OR_RETURN(std::vector<ChunkKey> keys, link.client->prefix_keys(ns, stored_));
  if (keys.empty()) return ok_status();
  if (has_inputs_) {
    const auto input_bytes = static_cast<uint32_t>(engine_->config().hidden * sizeof(float));
    TERRACE_ASSIGN_OR_RETURN(const std::vector<ChunkKey> inputs,
                             link.client->layer_input_keys(ns, keys, input_bytes));
    keys.insert(keys.end(), inputs.begin(), inputs.end());
  }
  TERRACE_ASSIGN_OR_RETURN(const OpId op, link.client->erase(ns, keys, {}));
  TERRACE_ASSIGN_OR_RETURN(const Completion done, link.client->wait(op, kSlowestLoad));
  return done.status.code() == StatusCode::kNotFound ? ok_status() : done.status;
}

Status PrefillRig::store(std::span<const uint32_t> prompt, uint32_t tokens,
                         std::span<const size_t> links) {
  for (const Link& link : links_) TERRACE_RETURN_IF_ERROR(erase(link));
  stored_.assign(prompt.begin(), prompt.begin() + tokens);
  for (const size_t link : links) {
    AnswerOptions options;
    options.store = links_.at(link).store.get();
    options.load = false;
    options.save = true;
    // The node refuses a tenant's first puts until other tenants have given back memory.
    Status saved;
    for (int attempt = 0; attempt < kSavesMax; ++attempt) {
      TERRACE_ASSIGN_OR_RETURN(const Answer answer, engine_->answer(prompt.first(tokens), options));
      saved = answer.save.status;
      if (saved.code() != StatusCode::kResourceExhausted) break;
    }
    TERRACE_RETURN_IF_ERROR(saved);
  }
  return ok_status();
}

StatusOr<Answer> PrefillRig::answer(std::span<const uint32_t> prompt, size_t link, PrefillWay way) {
  AnswerOptions options;
  if (way != PrefillWay::compute_all) options.store = links_.at(link).store.get();
  options.plan = way != PrefillWay::load_all;
  links_.at(link).store->allow(way == PrefillWay::token_split || way == PrefillWay::planned,
                               way == PrefillWay::input_split || way == PrefillWay::planned);
  StatusOr<Answer> answer = engine_->answer(prompt, options);
  if (answer.ok() && way == PrefillWay::compute_all) {
    links_.at(link).client->report_compute(prompt.size(), answer->time_to_first_token);
  }
  return answer;
}

void PrefillRig::mistake(size_t link, size_t other) {
  links_.at(link).client->add_rates(links_.at(other).client->rates());
}
}  // namespace terrace
