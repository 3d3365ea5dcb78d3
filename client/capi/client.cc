// The calls on a client, its memory, its namespaces and their keys.
#include <cstring>
#include <string>

#include "base/limits.h"
#include "base/loop/io_threads.h"
#include "base/system/cpu.h"
#include "base/version.h"
#include "client/capi/handle.h"
#include "kernels/engine/engine_device.h"

namespace terrace::capi {
namespace {

thread_local std::string last_error;

/// User space ends below this address on every 64-bit Linux.
constexpr uint64_t kFirstAddress = 4096;
constexpr uint64_t kAddressSpace = uint64_t{1} << 56;

void set(std::string* field, const char* value) {
  if (value != nullptr) *field = value;
}
template <class Unit>
void set(Unit* field, uint32_t value) {
  if (value != 0) *field = Unit(value);
}

StatusOr<ClientConfig> config_of(const terrace_config* given) {
  TERRACE_ASSIGN_OR_RETURN(const terrace_config from, read(given));
  ClientConfig config;
  if (from.endpoints != nullptr && *from.endpoints != 0) config.endpoints = {from.endpoints};
  set(&config.tenant, from.tenant);
  set(&config.token, from.token);
  set(&config.token_file, from.token_file);
  set(&config.name, from.name);
  set(&config.rdma_devices, from.rdma_devices);
  set(&config.transport_options, from.transport_options);
  set(&config.copy_processors, from.copy_processors);
  config.gpu_direct = from.no_gpu_direct == 0;
  set(&config.cpus, from.cpus);
  set(&config.tls_ca_file, from.tls_ca_file);
  set(&config.tls_certificate_file, from.tls_certificate_file);
  set(&config.tls_key_file, from.tls_key_file);
  set(&config.tls_name, from.tls_name);
  if (from.data_path < TERRACE_AUTOMATIC || from.data_path > TERRACE_RDMA) {
    return error(StatusCode::kInvalidArgument,
                 "data_path " + std::to_string(from.data_path) + "; 0 to 3");
  }
  config.data_path = static_cast<DataPath>(from.data_path);
  config.data_connections = std::clamp(client_io_threads_for(from.io_threads, count_cpus({})),
                                       config.data_connections, kConnectionsPerSessionMax - 1);
  set(&config.data_connections, from.data_connections);
  set(&config.open_timeout, from.open_timeout_ms);
  set(&config.default_deadline, from.default_deadline_ms);
  set(&config.operations_max, from.operations_max);
  set(&config.poll_for, from.poll_for_us);
  config.open_without_node = from.require_node == 0;
  set(&config.rates_file, from.rates_file);
  set(&config.io_threads, from.io_threads);
  if (from.load_ring_bytes != 0) config.load_ring_bytes = from.load_ring_bytes;
  if (from.save_ring_bytes != 0) config.save_ring_bytes = from.save_ring_bytes;
  config.follow_cluster = from.only_endpoints == 0;
  set(&config.node_patience, from.node_patience_ms);
  if (from.copy_buffer_bytes != 0) {
    config.copy_buffer_bytes = static_cast<uint64_t>(std::max<int64_t>(from.copy_buffer_bytes, 0));
  }
  if (from.device != nullptr) {
    TERRACE_ASSIGN_OR_RETURN(config.device, open_device(from.device));
  }
  return config;
}
}  // namespace

StatusOr<Fingerprint> fingerprint_of(const terrace_fingerprint* given) {
  TERRACE_ASSIGN_OR_RETURN(const terrace_fingerprint from, read(given));
  if (from.layer_count > kLayersMax) {
    return error(
        StatusCode::kInvalidArgument,
        std::to_string(from.layer_count) + " layers; at most " + std::to_string(kLayersMax));
  }
  Fingerprint out;
  out.model_id = text(from.model_id);
  out.model_revision = text(from.model_revision);
  out.weights_digest = text(from.weights_digest);
  out.tokenizer_digest = text(from.tokenizer_digest);
  out.engine_layout = text(from.engine_layout);
  out.block_hash = text(from.block_hash);
  out.quantization = text(from.quantization);
  set(&out.tensor_parallel, from.tensor_parallel);
  set(&out.pipeline_parallel, from.pipeline_parallel);
  set(&out.context_parallel, from.context_parallel);
  set(&out.groups, from.groups);
  out.geometry.tokens_per_chunk = from.tokens_per_chunk;
  for (uint32_t i = 0; i < from.layer_count; ++i) {
    const terrace_layer& layer = from.layers[i];
    LayerGeometry to;
    to.kv_heads = layer.kv_heads;
    to.head_dim = layer.head_dim;
    to.v_head_dim = layer.v_head_dim;
    to.dtype = static_cast<Dtype>(layer.dtype);
    to.attention = static_cast<Attention>(layer.attention);
    to.window_tokens = layer.window_tokens;
    to.alias_of = layer.alias_of;
    to.planes = layer.joined != 0 ? Planes::joined : Planes::separate;
    out.geometry.layers.push_back(to);
  }
  return out;
}

int32_t open_namespace(terrace_client* client, const char* name, const Fingerprint& fingerprint,
                       uint32_t* ns) {
  const auto opened = client->client->open_namespace(text(name), fingerprint);
  if (opened.ok()) *ns = static_cast<uint32_t>(*opened);
  return report(opened.status());
}

int32_t report(const Status& status) {
  last_error = status.ok() ? std::string() : status.to_string();
  return static_cast<int32_t>(status.code());
}

Status Memory::open(Client* client, DataPath path) {
  client_ = client;
  registers_ = path == DataPath::rdma;
  if (registers_) return ok_status();
  // The whole address space has no object to point to. NOLINTNEXTLINE(performance-no-int-to-ptr)
  auto* const first = reinterpret_cast<std::byte*>(kFirstAddress);
  TERRACE_ASSIGN_OR_RETURN(everything_,
                           client->register_memory({first, kAddressSpace - kFirstAddress}));
  return ok_status();
}

Status Memory::add(std::span<std::byte> memory) {
  if (!registers_) return ok_status();
  TERRACE_ASSIGN_OR_RETURN(const RegionId region, client_->register_memory(memory));
  const std::lock_guard lock(mutex_);
  regions_.insert_or_assign(reinterpret_cast<uintptr_t>(memory.data()),
                            Region{region, memory.size()});
  return ok_status();
}

Status Memory::remove(const void* address) {
  if (!registers_) return ok_status();
  const std::lock_guard lock(mutex_);
  const auto found = regions_.find(reinterpret_cast<uintptr_t>(address));
  if (found == regions_.end()) {
    return error(StatusCode::kNotFound, "no region begins at this address");
  }
  TERRACE_RETURN_IF_ERROR(client_->unregister_memory(found->second.id));
  regions_.erase(found);
  return ok_status();
}

StatusOr<Memory::Place> Memory::find(const void* address, uint64_t bytes) const {
  const auto at = reinterpret_cast<uintptr_t>(address);
  if (!registers_) {
    if (at >= kFirstAddress) return Place{everything_, at - kFirstAddress};
    return error(StatusCode::kInvalidArgument, "memory at address " + std::to_string(at));
  }
  const std::lock_guard lock(mutex_);
  auto region = regions_.upper_bound(at);
  if (region != regions_.begin()) {
    --region;
    const uint64_t offset = at - region->first;
    if (offset <= region->second.bytes && bytes <= region->second.bytes - offset) {
      return Place{region->second.id, offset};
    }
  }
  return error(StatusCode::kInvalidArgument, std::to_string(bytes) + " bytes at address " +
                                                 std::to_string(at) +
                                                 " are not registered: RDMA needs it");
}
}  // namespace terrace::capi

using terrace::Status;
using terrace::StatusCode;
using terrace::StatusOr;
namespace capi = terrace::capi;

uint32_t terrace_abi_version(void) {
  return TERRACE_ABI_VERSION;
}
const char* terrace_version(void) {
  return terrace::kVersion;
}
const char* terrace_last_error(void) {
  return capi::last_error.c_str();
}

int32_t terrace_open(const terrace_config* config, terrace_client** client) {
  *client = nullptr;
  const auto options = capi::config_of(config);
  if (!options.ok()) return capi::report(options.status());
  auto opened = terrace::Client::open(*options);
  if (!opened.ok()) return capi::report(opened.status());
  auto handle = std::make_unique<terrace_client>();
  handle->client = *std::move(opened);
  handle->config = *options;
  if (options->device != nullptr) handle->device_name = options->device->name();
  const Status status = handle->memory.open(handle->client.get(), options->data_path);
  if (status.ok()) *client = handle.release();
  return capi::report(status);
}

void terrace_close(terrace_client* client) {
  client->client->close();
}
void terrace_free(terrace_client* client) {
  delete client;
}

int32_t terrace_register(terrace_client* client, void* memory, uint64_t bytes) {
  return capi::report(client->memory.add({static_cast<std::byte*>(memory), bytes}));
}
int32_t terrace_unregister(terrace_client* client, void* memory) {
  return capi::report(client->memory.remove(memory));
}

int32_t terrace_open_namespace(terrace_client* client, const char* name,
                               const terrace_fingerprint* fingerprint, uint32_t* ns) {
  const auto identity = capi::fingerprint_of(fingerprint);
  if (!identity.ok()) return capi::report(identity.status());
  return capi::open_namespace(client, name, *identity, ns);
}

// NOLINTNEXTLINE(readability-function-size): the arguments of Client::prefix_keys in C
int32_t terrace_prefix_keys(terrace_client* client, uint32_t ns, const uint32_t* tokens,
                            size_t count, uint32_t shard, const void* extra, size_t extra_bytes,
                            uint8_t* keys) {
  const auto found = client->client->prefix_keys(terrace::NamespaceId{ns}, {tokens, count}, shard,
                                                 {static_cast<const char*>(extra), extra_bytes});
  if (found.ok()) std::memcpy(keys, found->data(), found->size() * sizeof(terrace::ChunkKey));
  return capi::report(found.status());
}

int32_t terrace_raw_keys(terrace_client* client, uint32_t ns, const void* names,
                         const uint32_t* name_bytes, size_t count, uint8_t* keys) {
  const char* name = static_cast<const char*>(names);
  for (size_t i = 0; i < count; ++i) {
    const auto key = client->client->raw_key(terrace::NamespaceId{ns}, {name, name_bytes[i]});
    if (!key.ok()) return capi::report(key.status());
    std::memcpy(keys + i * sizeof(*key), key->digest.data(), sizeof(*key));
    name += name_bytes[i];
  }
  return capi::report(terrace::ok_status());
}

void terrace_get_statistics(terrace_client* client, terrace_statistics* statistics) {
  const terrace::ClientStatistics from = client->client->statistics();
  terrace_statistics to{};
  to.operations = from.operations;
  to.completed_ok = from.completed_ok;
  to.misses = from.misses;
  to.expired = from.expired;
  to.cancelled = from.cancelled;
  to.failed = from.failed;
  to.bytes_fetched = from.bytes_fetched;
  to.bytes_stored = from.bytes_stored;
  to.crc_failures = from.crc_failures;
  to.puts_deduplicated = from.puts_deduplicated;
  to.reconnects = from.reconnects;
  to.scatters = from.scatters;
  to.gathers = from.gathers;
  to.bytes_from_views = from.bytes_from_views;
  to.bytes_gpu_direct = from.bytes_gpu_direct;
  to.device_fallbacks = from.device_fallbacks;
  to.failovers = from.failovers;
  to.nodes_late = from.nodes_late;
  to.chunks_coded = from.chunks_coded;
  to.chunks_exact = from.chunks_exact;
  to.chunks_hot = from.chunks_hot;
  to.cold_missing = from.cold_missing;
  to.cold_foreign = from.cold_foreign;
  to.bytes_copied = from.bytes_copied;
  to.rdma_paths_up = from.rdma_paths_up;
  to.rdma_paths_down = from.rdma_paths_down;
  to.rdma_paths_skipped = from.rdma_paths_skipped;
  to.rdma_path_failures = from.rdma_path_failures;
  to.rdma_paths_restored = from.rdma_paths_restored;
  to.rdma_spare_paths = from.rdma_spare_paths;
  to.rdma_strict_ports = from.rdma_strict_ports;
  for (const terrace::NodeInfo& node : client->client->nodes()) {
    ++to.nodes;
    to.nodes_up += node.up ? 1 : 0;
  }
  const size_t size = std::min(statistics->size, sizeof(to));
  to.size = statistics->size;
  std::memcpy(statistics, &to, size);
}
