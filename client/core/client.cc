// The SDK's public class, which forwards client/terrace.h to client/core/client_core.h.
#include <system_error>

#include "client/core/client_core.h"
#include "client/endpoints.h"
#include "client/session/fork_check.h"
#include "client/session/grpc_control.h"
#include "client/terrace.h"

namespace terrace {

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
    TERRACE_RETURN_IF_ERROR(client->core_->open(client.get()));
    if (config.device != nullptr) TERRACE_RETURN_IF_ERROR(client->core_->open_pool(client.get()));
    return client;
  } catch (const std::system_error& failed) {  // the machine refuses a thread
    return error(StatusCode::kResourceExhausted,
                 "client of " + std::to_string(config.endpoints.size()) +
                     " nodes, a thread for each and one more: " + failed.what());
  }
}

Client::Client(std::unique_ptr<Core> core) : core_(std::move(core)) {}

Client::~Client() {
  if (core_->in_this_process()) {
    core_->close();
  } else {
    // The threads and the rings belong to the parent process: using them here would harm it.
    [[maybe_unused]] Core* const parents = core_.release();
  }
}

void Client::close() {
  if (core_->in_this_process()) core_->close();
}

StatusOr<NamespaceId> Client::open_namespace(const std::string& name,
                                             const Fingerprint& fingerprint) {
  TERRACE_RETURN_IF_ERROR(fingerprint.validate());
  return core_->open_namespace(info_of(name, fingerprint));
}
StatusOr<NamespaceId> Client::open_coded_namespace(const std::string& name,
                                                   const Fingerprint& fingerprint,
                                                   std::span<const CodedPlane> planes) {
  TERRACE_RETURN_IF_ERROR(fingerprint.validate());
  TERRACE_ASSIGN_OR_RETURN(NamespaceInfo info, coded_info_of(name, fingerprint, planes));
  return core_->open_namespace(std::move(info));
}
StatusOr<RegionId> Client::register_memory(std::span<std::byte> memory) {
  return core_->register_memory(memory);
}
Status Client::unregister_memory(RegionId region) {
  return core_->unregister_memory(region);
}

StatusOr<std::vector<ChunkKey>> Client::prefix_keys(NamespaceId ns,
                                                    std::span<const uint32_t> tokens,
                                                    uint32_t shard, std::string_view extra) const {
  return core_->prefix_keys(ns, tokens, shard, extra);
}
StatusOr<std::vector<ChunkKey>> Client::layer_input_keys(NamespaceId ns,
                                                         std::span<const ChunkKey> keys,
                                                         uint32_t token_bytes) const {
  return core_->layer_input_keys(ns, keys, token_bytes);
}
StatusOr<ChunkKey> Client::raw_key(NamespaceId ns, std::string_view key) const {
  return core_->raw_key(ns, key);
}

StatusOr<OpId> Client::lookup(NamespaceId ns, std::span<const ChunkKey> keys,
                              const LookupOptions& options) {
  return core_->lookup(ns, keys, options);
}
StatusOr<OpId> Client::match_prefix(NamespaceId ns, std::span<const GroupKeys> groups,
                                    const LookupOptions& options) {
  return core_->match_prefix(ns, groups, options);
}
StatusOr<OpId> Client::lookup_prompt(std::span<const PromptPart> parts,
                                     const PromptOptions& options) {
  return core_->lookup_prompt(parts, options);
}
StatusOr<OpId> Client::describe(NamespaceId ns, std::span<const ChunkKey> keys,
                                const OpOptions& options) {
  return core_->describe(ns, keys, options);
}
void Client::add_hints(NamespaceId ns, std::span<const ChunkKey> keys, NodeId holder) {
  core_->add_hints(ns, keys, holder);
}
StatusOr<uint32_t> Client::tokens_per_chunk(NamespaceId ns) const {
  return core_->tokens_per_chunk(ns);
}
StatusOr<OpId> Client::fetch(NamespaceId ns, std::span<const FetchItem> items,
                             const FetchOptions& options) {
  return core_->fetch(ns, items, options);
}
StatusOr<OpId> Client::put(NamespaceId ns, std::span<const PutItem> items,
                           const PutOptions& options) {
  return core_->put(ns, items, options);
}
Status Client::source_ready(OpId put, uint32_t item, uint32_t first, uint32_t count) {
  return core_->source_ready(put, item, first, count);
}
StatusOr<OpId> Client::generate_or_wait(NamespaceId ns, const ChunkKey& key,
                                        const GenerateOptions& options) {
  return core_->generate_or_wait(ns, key, options);
}
void Client::release_right(const ComputeRight& right) {
  core_->release_right(right);
}
StatusOr<OpId> Client::prefetch(NamespaceId ns, std::span<const ChunkKey> keys,
                                const OpOptions& options) {
  return core_->prefetch(ns, keys, options);
}
StatusOr<OpId> Client::erase(NamespaceId ns, std::span<const ChunkKey> keys,
                             const OpOptions& options) {
  return core_->erase(ns, keys, options);
}
StatusOr<OpId> Client::list(NamespaceId ns, const std::string& cursor, uint32_t limit,
                            const OpOptions& options) {
  return core_->list(ns, cursor, limit, options);
}
StatusOr<OpId> Client::view(NamespaceId ns, std::span<const ChunkKey> keys,
                            const OpOptions& options) {
  return core_->view(ns, keys, options, false);
}
StatusOr<OpId> Client::device_view(NamespaceId ns, std::span<const ChunkKey> keys,
                                   const OpOptions& options) {
  return core_->view(ns, keys, options, true);
}
bool Client::view_valid(ViewId view) const {
  return core_->in_this_process() && core_->views().valid(view);
}
Status Client::verify(ViewId view) const {
  TERRACE_RETURN_IF_ERROR(core_->check_process());
  return core_->views().verify(view);
}
std::vector<ViewMemory> Client::view_memory() const {
  if (!core_->in_this_process()) return {};
  return core_->views().memory();
}
uint64_t Client::view_memory_version() const {
  return core_->in_this_process() ? core_->views().memory_version() : 0;
}
void Client::release_view(ViewId view) {
  core_->release_view(view);
}
void Client::cancel(OpId op) {
  core_->cancel(op);
}
void Client::release(LeaseId lease) {
  core_->release(lease);
}
void Client::touch(NamespaceId ns, std::span<const ChunkKey> keys) {
  core_->touch(ns, keys);
}
void Client::report_output(NamespaceId ns, const ChunkKey& last, uint32_t tokens) {
  core_->report_output(ns, last, tokens);
}

StatusOr<OpId> Client::load_blocks(std::span<const BlockBatch> batches,
                                   const BlockOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(PoolTransfers* const pool, core_->pool());
  return pool->load(batches, options);
}
StatusOr<OpId> Client::save_blocks(std::span<const BlockBatch> batches,
                                   const BlockOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(PoolTransfers* const pool, core_->pool());
  return pool->save(batches, options);
}
Status Client::copy_blocks(const BlockBatch& from, std::span<const uint32_t> to,
                           const DeviceOrder& after) {
  TERRACE_ASSIGN_OR_RETURN(PoolTransfers* const pool, core_->pool());
  return pool->copy(from, to, after);
}

StatusOr<Estimate> Client::estimate(NamespaceId ns, std::span<const ChunkKey> keys,
                                    std::span<const KeyInfo> found,
                                    const EstimateOptions& options) const {
  return core_->estimate(ns, keys, found, options);
}
void Client::report_compute(uint64_t tokens, std::chrono::nanoseconds elapsed) {
  core_->report_compute(tokens, elapsed);
}
std::string Client::rates() const {
  return core_->rates();
}
void Client::add_rates(std::string_view rates) {
  core_->add_rates(rates);
}

uint32_t Client::layers_ready(OpId fetch) const {
  return core_->completions().layers(fetch);
}
StatusOr<std::vector<uint32_t>> Client::keys_lost(OpId fetch) const {
  TERRACE_RETURN_IF_ERROR(core_->check_process());
  return core_->completions().keys_lost(fetch);
}
Status Client::wait_layer(OpId fetch, uint32_t layer, std::chrono::milliseconds timeout) {
  TERRACE_RETURN_IF_ERROR(core_->check_process());
  return core_->completions().wait_layer(fetch, layer, timeout);
}
int Client::event_fd() const {
  return core_->completions().event_fd();
}
size_t Client::drain(std::span<Completion> out) {
  // A forked child shares the eventfd with its parent: reading it would hide the parent's
  // completions.
  return core_->in_this_process() ? core_->completions().drain(out) : 0;
}
StatusOr<Completion> Client::wait(OpId op, std::chrono::milliseconds timeout) {
  TERRACE_RETURN_IF_ERROR(core_->check_process());
  return core_->completions().wait(op, timeout);
}

ClientStatistics Client::statistics() const {
  return core_->statistics();
}
void Client::count_plan(const PlannedLoadReport& report) {
  core_->count_plan(report);
}
std::vector<NodeInfo> Client::nodes() const {
  return core_->nodes();
}
}  // namespace terrace
