#include "tools/evaluation/reference_engine/input_store.h"

#include <utility>

namespace terrace {
namespace {
using std::chrono::milliseconds;

constexpr milliseconds kSaveDeadline{60'000};
/// Every operation ends by its deadline. If it has not ended after this extra time, there is a
/// fault.
constexpr milliseconds kInputGrace{2'000};
}  // namespace

InputStore::InputStore(Client* client, NamespaceId ns, const KvPool& pool, RegionId region)
    : client_(client),
      namespace_(ns),
      token_bytes_(pool.row_floats(KvPlane::inputs) * static_cast<uint32_t>(sizeof(float))) {
  const uint64_t block_bytes = pool.block_bytes(KvPlane::inputs);
  for (uint32_t layer = 0; layer < pool.layers(); ++layer) {
    segments_.push_back({static_cast<uint16_t>(layer), SectionKind::auxiliary, region,
                         pool.plane_offset(layer, KvPlane::inputs), block_bytes, block_bytes});
  }
}

void InputStore::save(const ChunkKey& chunk, std::span<const uint32_t> blocks,
                      Durability durability) {
  const auto keys = client_->layer_input_keys(namespace_, {&chunk, 1}, token_bytes_);
  if (!keys.ok()) return;
  PutItem item;
  item.key = keys->front();
  item.block_ids = blocks;
  PutOptions options;
  options.deadline = kSaveDeadline;
  options.durability = durability;
  options.pool = segments_;
  options.layer_input_bytes = token_bytes_;
  const StatusOr<OpId> op = client_->put(namespace_, {&item, 1}, options);
  if (op.ok()) saves_.push_back(*op);
}

void InputStore::cancel_saves() {
  for (const OpId op : saves_) client_->cancel(op);
}

uint32_t InputStore::finish_saves() {
  uint32_t stored = 0;
  for (const OpId op : std::exchange(saves_, {})) {
    const StatusOr<Completion> done = client_->wait(op, kSaveDeadline + kInputGrace);
    if (!done.ok() || done->key_codes.empty()) continue;
    const StatusCode code = done->key_codes[0];
    stored += code == StatusCode::kOk || code == StatusCode::kAlreadyExists ? 1 : 0;
  }
  return stored;
}

StoredInputs InputStore::look_up(std::span<const ChunkKey> chunks, milliseconds deadline,
                                 double tokens_per_s) {
  if (chunks.empty() || !(tokens_per_s > 0)) return {};
  auto keys = client_->layer_input_keys(namespace_, chunks, token_bytes_);
  if (!keys.ok()) return {};
  LookupOptions options;
  options.deadline = deadline;
  options.uncounted = true;  // a chunk without inputs is no miss
  const StatusOr<OpId> op = client_->lookup(namespace_, *keys, options);
  if (!op.ok()) return {};
  StatusOr<Completion> done = client_->wait(*op, deadline + kInputGrace);
  if (!done.ok() || done->keys.size() != keys->size()) return {};
  keys_ = *std::move(keys);
  found_ = std::move(done->keys);
  return {keys_, found_, tokens_per_s};
}
}  // namespace terrace
