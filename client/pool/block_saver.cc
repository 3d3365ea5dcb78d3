#include "client/pool/block_saver.h"

#include <algorithm>
#include <tuple>
#include <utility>

#include "base/limits.h"

namespace terrace {

StatusOr<BlockSaver::Batch> BlockSaver::checked(const BlockBatch& batch, size_t first_key) const {
  TERRACE_ASSIGN_OR_RETURN(const auto ns, parts_.submitter->namespaces().find(batch.ns));
  TERRACE_ASSIGN_OR_RETURN(BlockMap blocks,
                           BlockMap::create(*ns, batch.pool, batch.block_ids, batch.keys.size()));
  Batch own{batch.ns, batch.place.home, std::move(blocks)};
  own.is_remote = parts_.submitter->is_remote(own.home);
  if (ns->codec != nullptr) {
    own.encodes = batch.form != KvForm::automatic ||
                  parts_.measurements->coding().parts_pay(ns->codec->usual_share());
    own.scores.assign(batch.scores.values.begin(), batch.scores.values.end());
    own.score_heads = batch.scores.heads;
    own.score_tokens = batch.scores.tokens;
  }
  // Only a CPU encodes.
  own.mirrored = parts_.ring->has_mirror() && !own.encodes && !batch.keys.empty() &&
                 parts_.submitter->home_reaches_device(batch.keys[0], own.home);
  const auto retention = std::make_shared<const Retention>(batch.retention);
  own.chunks.reserve(batch.keys.size());
  for (size_t i = 0; i < batch.keys.size(); ++i) {
    own.chunks.push_back({first_key + i, batch.keys[i], std::span<std::byte>(),
                          batch.raw_keys.empty() ? "" : std::string(batch.raw_keys[i]),
                          batch.recompute_us.empty() ? 0 : batch.recompute_us[i], retention,
                          batch.parent && i > 0 ? batch.keys[i - 1] : batch.parent,
                          batch.positions.empty() ? PromptPosition() : batch.positions[i],
                          batch.claim_stamp, ns->codec != nullptr ? ns : nullptr,
                          i < batch.exact_first ? KvForm::exact : batch.form});
    if (ns->shape->raw()) own.chunks.back().sections = own.blocks.shape()->sections;
  }
  return own;
}

StatusOr<OpId> BlockSaver::submit(const BlockTransfer& transfer) {
  const BlockOptions& options = transfer.options;
  TERRACE_ASSIGN_OR_RETURN(
      const RunBatches resolved,
      RunBatches::resolve(parts_.submitter->namespaces(), transfer, RunBatches::Use::save));
  const auto save = std::make_shared<Save>();
  save->keys = resolved.keys();
  for (const BlockBatch& batch : resolved.batches()) {
    TERRACE_ASSIGN_OR_RETURN(Batch own, checked(batch, save->waiting));
    save->batches.push_back(std::move(own));
    save->waiting += batch.keys.size();
  }
  TERRACE_RETURN_IF_ERROR(parts_.submitter->check_submit({.deadline = options.deadline}));
  TERRACE_ASSIGN_OR_RETURN(const OpId op, transfer.op ? StatusOr<OpId>(*transfer.op)
                                                      : parts_.operations->begin(options));
  save->options = options;
  save->submitted = clock_.now();
  save->result.op = op;
  save->result.user_tag = options.user_tag;
  save->result.key_codes.assign(save->waiting, StatusCode::kResourceExhausted);
  const std::vector<CopyPiece> pieces = take_slots(save.get());
  parts_.thread->post([this, op, save] { saves_[op] = save; });
  // The operation cannot end before this thread has published that its gather is done.
  const auto ordered = std::make_shared<Mutex>();
  const MutexLock lock(ordered.get());
  const bool done =
      parts_.gathers->start(pieces, options.after, [this, save, ordered](const Status& status) {
        const MutexLock after_submit(ordered.get());
        parts_.thread->post([this, save, status] { gathered(save.get(), status); });
      });
  if (done && save->waiting == 0) parts_.operations->completions().set_layers(op, 1);
  return op;
}

/// Chooses the next part of the save, and returns its gather.
std::vector<CopyPiece> BlockSaver::take_slots(Save* save) const {
  SlotRing& ring = *parts_.ring;
  const bool in_parts = save->options.in_parts;
  std::vector<CopyPiece> pieces;
  uint64_t taken = 0;
  for (Batch& batch : save->batches) {
    const uint64_t bytes = batch.blocks.object_bytes();
    while (batch.end < batch.chunks.size() &&
           !(in_parts && taken > 0 && taken + bytes > ring.bytes() / 4)) {
      // A slow node must leave room for the saves to other nodes.
      const NodeId holder = batch.is_remote ? batch.home : kAnyNode;
      const uint64_t held = batch.is_remote ? ring.held_by(holder) : 0;
      if (held > taken && held + bytes > ring.bytes() / 4 * 3) break;
      std::span<std::byte>& slot = batch.chunks[batch.end].slot = ring.take(bytes, holder);
      if (slot.empty()) break;
      if (batch.mirrored) slot = ring.mirrored(slot);
      batch.blocks.add_pieces(batch.end++, 0, slot, PagedDirection::gather, &pieces);
      taken += bytes;
      ++save->in_ring;
      --save->waiting;
    }
    const size_t rest = batch.chunks.size() - batch.end;
    if (rest == 0) continue;
    if (in_parts && ring.could_hold(bytes)) break;
    save->result.status.update(
        error(StatusCode::kResourceExhausted, "the save ring of " + std::to_string(ring.bytes()) +
                                                  " bytes has no room for " + std::to_string(rest) +
                                                  " chunks: raise save_ring_bytes"));
    batch.chunks.resize(batch.end);
    save->waiting -= rest;
  }
  if (taken > 0) parts_.counters->gathers.add();
  return pieces;
}

void BlockSaver::gathered(Save* save, const Status& status) {
  if (save->waiting == 0) parts_.operations->completions().set_layers(save->result.op, 1);
  save->stopped.update(status);
  if (save->in_ring == 0) return end_part(save);
  save->puts.emplace(
      ObjectPuts::Parts{parts_.submitter, parts_.thread, parts_.ring, parts_.gathers},
      save->options, &save->result, [this, save] { end_part(save); });
  if (!save->stopped.ok()) save->puts->stop(save->stopped);
  if (!save->stopped.ok() || std::ranges::none_of(save->batches, &Batch::encodes)) return put(save);
  parts_.encoder->post([this, save] {
    for (Batch& batch : save->batches) encode(&batch);
    parts_.thread->post([this, save] { put(save); });
  });
}

/// Values without the statistics of KV grow. Their chunk stays whole.
void BlockSaver::encode(Batch* batch) {
  const size_t each = batch->scores.empty() ? 0 : size_t{batch->score_heads} * batch->score_tokens;
  for (size_t i = batch->first; batch->encodes && i < batch->end; ++i) {
    SavedChunk& chunk = batch->chunks[i];
    const ChunkCodec& codec = *chunk.coded->codec;
    const Scores scores{std::span(batch->scores).subspan(i * each, each), batch->score_heads,
                        batch->score_tokens};
    encoded_.resize(std::max<size_t>(encoded_.size(), codec.parts_bytes_max()));
    const uint64_t cold_bytes = codec.encode(chunk.slot, scores, encoded_);
    if (codec.hot_bytes() + cold_bytes >= chunk.slot.size()) continue;
    std::copy_n(encoded_.begin(), codec.hot_bytes() + cold_bytes, chunk.slot.begin());
    chunk.cold_bytes = cold_bytes;
    parts_.counters->chunks_coded.add(chunk.coded->run_chunks);
  }
}

/// The chunks of a namespace, a prompt's home and one kind of memory go into the same puts.
void BlockSaver::put(Save* save) {
  std::map<std::tuple<NamespaceId, NodeId, bool>, ObjectPuts::Group> groups;
  for (Batch& batch : save->batches) {
    const ObjectPuts::Group none{batch.ns, batch.home};
    for (; batch.first < batch.end; ++batch.first) {
      const bool mirrored = parts_.ring->in_mirror(batch.chunks[batch.first].slot);
      ObjectPuts::Group& group =
          groups.try_emplace({batch.ns, batch.home, mirrored}, none).first->second;
      group.chunks.push_back(&batch.chunks[batch.first]);
      if (group.chunks.size() == kKeysPerRequestMax / 2)
        save->puts->start(std::exchange(group, none));
    }
  }
  for (const auto& [target, group] : groups) save->puts->start(group);
}

void BlockSaver::end_part(Save* save) {
  save->in_ring = 0;
  between_parts_.push_back(save);
  resume();
}

void BlockSaver::resume() {
  for (Save* const save : std::exchange(between_parts_, {})) next_part(save);
}

void BlockSaver::next_part(Save* save) {
  Completion& result = save->result;
  if (save->waiting > 0) result.status.update(save->stopped);
  if (save->waiting > 0 && result.status.ok()) {
    const std::vector<CopyPiece> pieces = take_slots(save);
    if (pieces.empty() && result.status.ok() && waits_for_room(save)) return;
    save->waiting_since.reset();
    // The first gather has waited for the engine's work.
    parts_.gathers->start(pieces, std::nullopt, [this, save](const Status& status) {
      parts_.thread->post([this, save, status] { gathered(save, status); });
    });
    return;
  }
  for (const Batch& batch : save->batches) {
    for (const SavedChunk& chunk : std::span(batch.chunks).subspan(batch.end)) {
      result.key_codes[chunk.index] = result.status.code();
    }
  }
  result.key_codes = save->keys.key_codes(result.key_codes);
  const auto ended = saves_.extract(result.op);
  result.elapsed = clock_.now() - save->submitted;
  parts_.operations->completions().set_layers(result.op, 1);
  parts_.operations->publish(std::move(result));
}

/// False: the save has waited for its whole deadline, and fails.
bool BlockSaver::waits_for_room(Save* save) {
  const Nanos now = clock_.now(), end = save->waiting_since.value_or(now) + save->options.deadline;
  if (now >= end) {
    save->result.status = error(StatusCode::kDeadlineExceeded,
                                "the deadline passed while other saves held the save ring of " +
                                    std::to_string(parts_.ring->bytes()) + " bytes");
    return false;
  }
  if (!save->waiting_since) parts_.thread->post_at(end, [this] { resume(); });
  save->waiting_since = save->waiting_since.value_or(now);
  between_parts_.push_back(save);
  return true;
}

void BlockSaver::cancel(OpId op) {
  const auto found = saves_.find(op);
  if (found == saves_.end()) return;
  Save& save = *found->second;
  save.stopped.update(error(StatusCode::kCancelled, "the save was cancelled"));
  if (save.puts) save.puts->stop(save.stopped);
  resume();
}
}  // namespace terrace
