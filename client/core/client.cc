// The SDK's public class. It owns the parts of a client, and passes each call to one of them.
#include <mutex>
#include <system_error>

#include "base/limits.h"
#include "client/copies/background_copier.h"
#include "client/core/estimate.h"
#include "client/core/open_namespace.h"
#include "client/endpoints.h"
#include "client/plan/saved_rates.h"
#include "client/planned_load.h"
#include "client/pool/pool_transfers.h"
#include "client/session/fork_check.h"
#include "client/session/grpc_control.h"
#include "client/terrace.h"

namespace terrace {

class Client::Core {
 public:
  Core(const ClientConfig& config, std::vector<std::unique_ptr<ControlChannel>> controls)
      : tables(config, std::move(controls)),
        copier_(&submitter, config.copy_buffer_bytes, &tables.counters) {}
  /// The loop's last tasks may still use the submitter and the copier.
  ~Core() { loop.join(); }

  Status open() {
    std::function<void(CopyJob)> copy;
    if (tables.config.copy_buffer_bytes > 0)
      copy = [this](CopyJob job) { copier_.add(std::move(job)); };
    TERRACE_RETURN_IF_ERROR(loop.open(std::move(copy)));
    if (tables.config.device == nullptr) return ok_status();
    const MutexLock lock(&pool_mutex_);
    TERRACE_ASSIGN_OR_RETURN(pool_, PoolTransfers::create(&submitter, &tables));
    return ok_status();
  }
  /// The loop closes last, because the others need it to end their requests.
  void close() {
    const std::lock_guard lock(close_mutex_);
    const std::shared_ptr<PoolTransfers> pool = open_pool();
    if (pool != nullptr) pool->close();
    copier_.close();
    loop.close();
    const MutexLock swap(&pool_mutex_);
    pool_.reset();
  }
  /// A call that races with close() keeps the rings until it returns.
  StatusOr<std::shared_ptr<PoolTransfers>> pool() const {
    TERRACE_RETURN_IF_ERROR(loop.check_process());
    if (std::shared_ptr<PoolTransfers> pool = open_pool()) return pool;
    TERRACE_RETURN_IF_ERROR(loop.check_usable());
    return error(StatusCode::kFailedPrecondition,
                 "the client has no device: name the one that holds the blocks in its config");
  }

  ClientTables tables;
  ClientLoop loop{&tables};
  Submitter submitter{&tables, &loop};

 private:
  std::shared_ptr<PoolTransfers> open_pool() const {
    const MutexLock lock(&pool_mutex_);
    return pool_;
  }

  BackgroundCopier copier_;
  mutable Mutex pool_mutex_;
  /// Null without a device, and after close().
  std::shared_ptr<PoolTransfers> pool_ TERRACE_GUARDED_BY(pool_mutex_);
  std::mutex close_mutex_;
};

Submitter* Submitter::of(Client* client) {
  return &client->core_->submitter;
}

StatusOr<std::unique_ptr<Client>> Client::open(const ClientConfig& given) {
  TERRACE_RETURN_IF_ERROR(given.validate());
  TERRACE_RETURN_IF_ERROR(check_grpc_not_inherited());
  ClientConfig config = given;
  TERRACE_ASSIGN_OR_RETURN(config.endpoints,
                           node_names_of(given.endpoints, !given.tls_ca_file.empty()));
  std::vector<std::unique_ptr<ControlChannel>> controls;
  for (const std::string& endpoint : config.endpoints) {
    controls.push_back(grpc_control(endpoint, config));
  }
  return open(config, std::move(controls));
}

StatusOr<std::unique_ptr<Client>> Client::open(
    const ClientConfig& config, std::vector<std::unique_ptr<ControlChannel>> controls) {
  TERRACE_RETURN_IF_ERROR(config.validate());
  if (controls.size() != config.endpoints.size()) {
    return error(StatusCode::kInvalidArgument,
                 std::to_string(controls.size()) + " control planes for " +
                     std::to_string(config.endpoints.size()) + " endpoints");
  }
  try {
    auto client =
        std::unique_ptr<Client>(new Client(std::make_unique<Core>(config, std::move(controls))));
    TERRACE_RETURN_IF_ERROR(client->core_->open());
    return client;
  } catch (const std::system_error& failed) {  // the machine refuses a thread
    return error(StatusCode::kResourceExhausted,
                 "client of " + std::to_string(config.endpoints.size()) +
                     " nodes, a thread for each and one more: " + failed.what());
  }
}

Client::Client(std::unique_ptr<Core> core) : core_(std::move(core)) {}

Client::~Client() {
  if (core_->loop.in_this_process()) {
    core_->close();
  } else {
    // The threads and the rings belong to the parent process: using them here would harm it.
    [[maybe_unused]] Core* const parents = core_.release();
  }
}

void Client::close() {
  if (core_->loop.in_this_process()) core_->close();
}

StatusOr<NamespaceId> Client::open_namespace(const std::string& name,
                                             const Fingerprint& fingerprint) {
  TERRACE_RETURN_IF_ERROR(fingerprint.validate());
  return open_on_nodes(&core_->tables, core_->loop, info_of(name, fingerprint));
}
StatusOr<NamespaceId> Client::open_coded_namespace(const std::string& name,
                                                   const Fingerprint& fingerprint,
                                                   std::span<const CodedPlane> planes) {
  TERRACE_RETURN_IF_ERROR(fingerprint.validate());
  TERRACE_ASSIGN_OR_RETURN(NamespaceInfo info, coded_info_of(name, fingerprint, planes));
  return open_on_nodes(&core_->tables, core_->loop, std::move(info));
}
StatusOr<NamespaceId> Client::open_runs(NamespaceId ns, uint32_t chunks) {
  TERRACE_ASSIGN_OR_RETURN(const auto single, core_->tables.namespaces.find(ns));
  TERRACE_ASSIGN_OR_RETURN(NamespaceInfo info, info_of_runs(*single, chunks));
  StatusOr<NamespaceId> runs = open_on_nodes(&core_->tables, core_->loop, std::move(info));
  if (runs.ok()) core_->tables.namespaces.set_runs(ns, *runs);
  return runs;
}
StatusOr<RegionId> Client::register_memory(std::span<std::byte> memory) {
  return core_->submitter.register_memory(memory);
}
Status Client::unregister_memory(RegionId region) {
  return core_->submitter.unregister_memory(region);
}

StatusOr<std::vector<ChunkKey>> Client::prefix_keys(NamespaceId ns,
                                                    std::span<const uint32_t> tokens,
                                                    uint32_t shard, std::string_view extra) const {
  TERRACE_ASSIGN_OR_RETURN(const auto info, core_->tables.namespaces.find(ns));
  if (info->chunk_shape->raw()) {
    return error(StatusCode::kInvalidArgument,
                 "namespace \"" + info->name + "\" holds raw objects: it has no prefix keys");
  }
  KeyParts parts;
  parts.fingerprint = info->digest;
  parts.salt = core_->tables.config.tenant;
  parts.kind = KeyKind::prefix;
  parts.shard = shard;
  parts.tokens_per_chunk = info->tokens_per_chunk;
  parts.tokens = tokens;
  parts.extra = extra;
  return chain_keys(parts);
}

StatusOr<std::vector<ChunkKey>> Client::layer_input_keys(NamespaceId ns,
                                                         std::span<const ChunkKey> keys,
                                                         uint32_t token_bytes) const {
  TERRACE_ASSIGN_OR_RETURN(const auto chunks, core_->tables.namespaces.find(ns));
  if (token_bytes == 0) {
    return error(StatusCode::kInvalidArgument, "layer inputs of 0 bytes per token");
  }
  TERRACE_RETURN_IF_ERROR(for_layer_inputs(chunks, token_bytes).status());
  std::vector<ChunkKey> inputs;
  for (const ChunkKey& key : keys) inputs.push_back(layer_input_key(key, token_bytes));
  return inputs;
}

StatusOr<uint32_t> Client::tokens_per_chunk(NamespaceId ns) const {
  TERRACE_ASSIGN_OR_RETURN(const auto info, core_->tables.namespaces.find(ns));
  return info->tokens_per_chunk;
}

StatusOr<ChunkKey> Client::raw_key(NamespaceId ns, std::string_view key) const {
  TERRACE_ASSIGN_OR_RETURN(const auto info, core_->tables.namespaces.find(ns));
  return info->raw_key(core_->tables.config.tenant, key);
}

StatusOr<OpId> Client::lookup(NamespaceId ns, std::span<const ChunkKey> keys,
                              const LookupOptions& options) {
  return core_->submitter.lookup(ns, keys, options);
}
StatusOr<OpId> Client::match_prefix(NamespaceId ns, std::span<const GroupKeys> groups,
                                    const LookupOptions& options) {
  return core_->submitter.match_prefix(ns, groups, options);
}
StatusOr<OpId> Client::lookup_prompt(std::span<const PromptPart> parts,
                                     const PromptOptions& options) {
  return core_->submitter.lookup_prompt(parts, options);
}
StatusOr<OpId> Client::lookup_named(std::vector<NamedPart> parts, const PromptOptions& options) {
  return core_->submitter.lookup_named(std::move(parts), options);
}
StatusOr<OpId> Client::describe(NamespaceId ns, std::span<const ChunkKey> keys,
                                const OpOptions& options) {
  return core_->submitter.describe(ns, keys, options);
}
void Client::add_hints(NamespaceId ns, std::span<const ChunkKey> keys, NodeId holder) {
  core_->submitter.add_hints(ns, keys, holder);
}
StatusOr<OpId> Client::fetch(NamespaceId ns, std::span<const FetchItem> items,
                             const FetchOptions& options) {
  return core_->submitter.fetch(ns, items, options);
}
StatusOr<OpId> Client::put(NamespaceId ns, std::span<const PutItem> items,
                           const PutOptions& options) {
  return core_->submitter.put(ns, items, options);
}
Status Client::source_ready(OpId put, uint32_t item, uint32_t first, uint32_t count) {
  return core_->submitter.source_ready(put, item, first, count);
}
StatusOr<OpId> Client::generate_or_wait(NamespaceId ns, const ChunkKey& key,
                                        const GenerateOptions& options) {
  return core_->submitter.generate_or_wait(ns, key, options);
}
void Client::release_right(const ComputeRight& right) {
  core_->submitter.release_right(right);
}
StatusOr<OpId> Client::prefetch(NamespaceId ns, std::span<const ChunkKey> keys,
                                const OpOptions& options) {
  return core_->submitter.prefetch(ns, keys, options);
}
StatusOr<OpId> Client::erase(NamespaceId ns, std::span<const ChunkKey> keys,
                             const OpOptions& options) {
  return core_->submitter.erase(ns, keys, options);
}
StatusOr<OpId> Client::erase_chunks(NamespaceId ns, std::span<const ChunkKey> keys,
                                    const OpOptions& options) {
  return core_->submitter.erase_chunks(ns, keys, options);
}
StatusOr<OpId> Client::prefetch_chunks(NamespaceId ns, std::span<const ChunkKey> keys, KvForm form,
                                       const OpOptions& options) {
  return core_->submitter.prefetch_chunks(ns, keys, form, options);
}
StatusOr<OpId> Client::list(NamespaceId ns, const std::string& cursor, uint32_t limit,
                            const OpOptions& options) {
  return core_->submitter.list(ns, cursor, limit, options);
}
StatusOr<OpId> Client::view(NamespaceId ns, std::span<const ChunkKey> keys,
                            const OpOptions& options) {
  return core_->submitter.view(ns, keys, options, Tier::dram);
}
StatusOr<OpId> Client::device_view(NamespaceId ns, std::span<const ChunkKey> keys,
                                   const OpOptions& options) {
  return core_->submitter.view(ns, keys, options, Tier::hbm);
}
bool Client::view_valid(ViewId view) const {
  return core_->loop.in_this_process() && core_->tables.views.valid(view);
}
Status Client::verify(ViewId view) const {
  TERRACE_RETURN_IF_ERROR(core_->loop.check_process());
  return core_->tables.views.verify(view);
}
std::vector<ViewMemory> Client::view_memory() const {
  if (!core_->loop.in_this_process()) return {};
  return core_->tables.views.memory();
}
uint64_t Client::view_memory_version() const {
  return core_->loop.in_this_process() ? core_->tables.views.memory_version() : 0;
}
void Client::release_view(ViewId view) {
  core_->submitter.release_views({&view, 1});
}
void Client::cancel(OpId op) {
  if (const auto pool = core_->pool(); pool.ok()) (*pool)->cancel(op);
  core_->submitter.cancel(op);
}
void Client::release(LeaseId lease) {
  core_->submitter.release(lease);
}
void Client::touch(NamespaceId ns, std::span<const ChunkKey> keys) {
  core_->submitter.touch(ns, keys);
}
void Client::report_replaced(NamespaceId ns, std::span<const ChunkKey> keys) {
  for (size_t at = 0; at < keys.size(); at += kKeysPerRequestMax)
    core_->submitter.touch(ns, keys.subspan(at), KeyHint::replaced);
}
void Client::claim(NamespaceId ns, std::span<const ChunkKey> keys) {
  for (size_t at = 0; at < keys.size(); at += kKeysPerRequestMax)
    core_->submitter.touch(ns, keys.subspan(at), KeyHint::claimed);
}
void Client::report_output(NamespaceId ns, const ChunkKey& last, uint32_t tokens) {
  core_->submitter.report_output(ns, last, tokens);
}

StatusOr<OpId> Client::load_blocks(std::span<const BlockBatch> batches,
                                   const BlockOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const auto pool, core_->pool());
  return pool->load(batches, options);
}
StatusOr<OpId> Client::save_blocks(std::span<const BlockBatch> batches,
                                   const BlockOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const auto pool, core_->pool());
  return pool->save(batches, options);
}
StatusOr<OpId> Client::load_named(std::vector<NamedBlocks> batches, const BlockOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const auto pool, core_->pool());
  return pool->start_named(RunBatches::Use::load, std::move(batches), options);
}
StatusOr<OpId> Client::save_named(std::vector<NamedBlocks> batches, const BlockOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const auto pool, core_->pool());
  return pool->start_named(RunBatches::Use::save, std::move(batches), options);
}
Status Client::copy_blocks(const BlockBatch& from, std::span<const uint32_t> to,
                           const DeviceOrder& after) {
  TERRACE_ASSIGN_OR_RETURN(const auto pool, core_->pool());
  return pool->copy(from, to, after);
}

StatusOr<Estimate> Client::estimate(NamespaceId ns, std::span<const ChunkKey> keys,
                                    std::span<const KeyInfo> found,
                                    const EstimateOptions& options) const {
  TERRACE_RETURN_IF_ERROR(core_->loop.check_process());
  return estimate_load(core_->tables, ns, keys, found, options);
}

void Client::report_compute(uint64_t tokens, Nanos elapsed) {
  if (core_->loop.in_this_process())
    core_->tables.measurements.add_prefill(tokens, elapsed, core_->tables.clock.now());
}

void Client::count_plan(const PlannedLoadReport& report) {
  core_->tables.counters.plans.at(static_cast<size_t>(report.plan.kind)).add();
  const int64_t saved_us = report.saved.count() / 1000;
  if (saved_us > 0) core_->tables.counters.prefill_saved_us.add(static_cast<uint64_t>(saved_us));
  if (saved_us < 0) core_->tables.counters.prefill_lost_us.add(static_cast<uint64_t>(-saved_us));
  core_->tables.counters.chunks_given_up.add(report.given_up);
  core_->tables.counters.bytes_in_vain.add(report.bytes_vain);
}

std::string Client::rates() const {
  if (!core_->loop.in_this_process())
    return {};  // another thread may have held the lock during the fork
  return text_of_rates(core_->tables.measurements, core_->tables.nodes.endpoints(),
                       core_->tables.clock.now(), unix_seconds());
}

void Client::add_rates(std::string_view rates) {
  if (!core_->loop.in_this_process()) return;
  resume_rates(rates, core_->tables.nodes.endpoints(), core_->tables.clock.now(), unix_seconds(),
               &core_->tables.measurements);
}

uint32_t Client::layers_ready(OpId fetch) const {
  return core_->tables.completions.layers(fetch);
}
StatusOr<std::vector<uint32_t>> Client::keys_lost(OpId fetch) const {
  TERRACE_RETURN_IF_ERROR(core_->loop.check_process());
  return core_->tables.completions.keys_lost(fetch);
}
Status Client::wait_layer(OpId fetch, uint32_t layer, std::chrono::milliseconds timeout) {
  TERRACE_RETURN_IF_ERROR(core_->loop.check_process());
  return core_->tables.completions.wait_layer(fetch, layer, timeout);
}
int Client::event_fd() const {
  return core_->tables.completions.event_fd();
}
size_t Client::drain(std::span<Completion> out) {
  // A forked child shares the eventfd with its parent: reading it would hide the parent's
  // completions.
  return core_->loop.in_this_process() ? core_->tables.completions.drain(out) : 0;
}
StatusOr<Completion> Client::wait(OpId op, std::chrono::milliseconds timeout) {
  TERRACE_RETURN_IF_ERROR(core_->loop.check_process());
  return core_->tables.completions.wait(op, timeout);
}

ClientStatistics Client::statistics() const {
  ClientStatistics totals = core_->tables.counters.snapshot();
  totals.device_fallbacks = device_fallbacks().size();
  return totals;
}
std::vector<std::string> Client::device_fallbacks() const {
  return core_->tables.fallbacks.all();
}
std::vector<NodeInfo> Client::nodes() const {
  return core_->tables.nodes.infos();
}
}  // namespace terrace
