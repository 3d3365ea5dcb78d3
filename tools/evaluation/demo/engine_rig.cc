#include "tools/evaluation/demo/engine_rig.h"

#include <fcntl.h>
#include <unistd.h>

#include <cerrno>
#include <optional>

#include "base/limits.h"
#include "storage/format/object_format.h"
#include "storage/index/metadata_store.h"
#include "tools/evaluation/bench/session.h"

namespace terrace {
namespace {

constexpr const char* kDemoNamespace = "demo";
constexpr uint64_t kDemoDramBytes = 512 * kMiB;
constexpr uint64_t kDemoNvmeBytes = 512 * kMiB;
constexpr uint32_t kQuestionTokens = 256;  // more than any question has
constexpr milliseconds kProbe{200};
constexpr milliseconds kDemoPatience{30'000};
}  // namespace

Status EngineRig::start(LoadedModel model, uint32_t document_tokens) {
  node_->options().dram_bytes = kDemoDramBytes;
  node_->options().nvme_bytes = kDemoNvmeBytes;
  TERRACE_RETURN_IF_ERROR(node_->start());
  node_->options().flags = {"--promote-hits", "0"};  // for restart_node()
  node_->keep_port();
  EngineOptions engine;
  engine.tokens_per_chunk = kChunkTokens;
  engine.context = document_tokens + 2 * kQuestionTokens;
  TERRACE_ASSIGN_OR_RETURN(engine_, Engine::create(std::move(model), engine, &clock_));
  ClientConfig config;
  config.endpoints = {node_->process().endpoint()};
  TERRACE_ASSIGN_OR_RETURN(client_, Client::open(config));
  KvStoreOptions store;
  store.namespace_name = kDemoNamespace;
  TERRACE_ASSIGN_OR_RETURN(
      store_, KvStore::open(client_.get(), engine_->pool(), engine_->fingerprint(), store));
  return ok_status();
}

Status EngineRig::wait_for_nvme(std::span<const uint32_t> prompt) {
  const Nanos deadline = clock_.now() + kDemoPatience;
  const Geometry& geometry = engine_->fingerprint().geometry;
  const uint64_t bytes = total_bytes(sections_of(geometry, geometry.tokens_per_chunk));
  TERRACE_ASSIGN_OR_RETURN(AlignedBuffer memory, AlignedBuffer::allocate(bytes));
  NodeAccess node;
  node.globals.node = node_->process().endpoint();
  BenchSession session;
  TERRACE_RETURN_IF_ERROR(
      session.open(node, kDemoNamespace, engine_->fingerprint(), memory.span()));
  TERRACE_ASSIGN_OR_RETURN(const std::vector<ChunkKey> keys,
                           session.client().prefix_keys(session.ns(), prompt));
  Status last;
  while (clock_.now() < deadline) {
    const StatusOr<Completion> done = session.wait(session.fetch(keys.at(0), 0, bytes));
    if (done.ok() && done->tier_bytes[static_cast<size_t>(Tier::nvme)] == bytes) return ok_status();
    last = done.status();
  }
  return error(StatusCode::kDeadlineExceeded,
               "the node did not serve from nvme in time: " + last.to_string());
}

Status EngineRig::wait_for_session(std::span<const uint32_t> prompt) {
  const Nanos deadline = clock_.now() + kDemoPatience;
  TERRACE_ASSIGN_OR_RETURN(const std::vector<ChunkKey> keys,
                           client_->prefix_keys(store_->namespace_id(), prompt));
  LookupOptions options;
  options.deadline = kProbe;
  while (clock_.now() < deadline) {
    const StatusOr<OpId> op =
        client_->lookup(store_->namespace_id(), std::span(keys).first(1), options);
    if (!op.ok()) continue;
    const StatusOr<Completion> done = client_->wait(*op, 2 * kProbe);
    if (done.ok() && done->status.ok()) return ok_status();
  }
  return error(StatusCode::kDeadlineExceeded, "the engine's client did not reconnect in time");
}

Status EngineRig::flip_bit(std::span<const uint32_t> prompt, uint32_t chunk) {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<ChunkKey> keys,
                           client_->prefix_keys(store_->namespace_id(), prompt));
  const StoreConfig config = node_->files();
  MetadataStore::Options metadata;
  metadata.path = config.metadata_path();
  std::optional<MetadataRow> found;
  {
    TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<MetadataStore> rows,
                             MetadataStore::open(metadata, nullptr));
    TERRACE_RETURN_IF_ERROR(rows->recover(
        [&](const MetadataRow& row) {
          if (row.key == keys.at(chunk)) found = row;
        },
        [](std::string_view, const Status&) {}));
  }
  if (!found) return error(StatusCode::kNotFound, "the index has no row for the chunk");
  const uint64_t middle = (found->header_bytes + found->stored_bytes) / 2 / kSectorBytes;
  const std::vector<Extent> at = slice(found->extents, middle * kSectorBytes, kSectorBytes);
  if (at.empty()) return error(StatusCode::kNotFound, "the row names no place for the chunk");
  const Fd file(::open(config.data_paths().front().c_str(), O_RDWR | O_CLOEXEC));
  const auto offset = static_cast<off_t>(at[0].offset() + 100);
  uint8_t byte = 0;
  if (!file || ::pread(file.get(), &byte, 1, offset) != 1) {
    return errno_status(errno, "read " + config.data_paths().front());
  }
  byte ^= 1;
  if (::pwrite(file.get(), &byte, 1, offset) != 1 || ::fsync(file.get()) != 0) {
    return errno_status(errno, "write " + config.data_paths().front());
  }
  return ok_status();
}
}  // namespace terrace
