#include "client/pool/object_puts.h"

#include <algorithm>
#include <utility>

#include "base/recompute_cost.h"
#include "client/coded/chunk_objects.h"
#include "client/session/put_codes.h"

namespace terrace {
namespace {

/// What the loss of a cold part costs an engine in KvForm::hot, of the chunk's time to compute.
constexpr float kColdWorth = 1.0F / 32;
using Repair = ObjectPuts::Group::Repair;

ObjectPuts::Group none_of(const ObjectPuts::Group& group) {
  return {group.ns, group.home, {}, group.repair};
}

/// Both keys of each chunk.
std::vector<ChunkKey> pairs_of(const ObjectPuts::Group& group) {
  std::vector<ChunkKey> keys;
  keys.reserve(group.chunks.size());
  for (const SavedChunk* chunk : group.chunks) keys.push_back(chunk->key);
  return objects_of_chunks(keys, true);
}

/// Makes `item` the hot or the cold part of the chunk. An exact load needs both, so they share the
/// chunk's worth by their bytes.
std::span<const std::byte> describe_part(const SavedChunk& chunk, bool cold, PutItem* item) {
  const uint64_t hot_bytes = chunk.coded->codec->hot_bytes();
  const auto bytes =
      cold ? chunk.slot.subspan(hot_bytes, chunk.cold_bytes) : chunk.slot.first(hot_bytes);
  if (item->recompute_us == 0) {
    item->recompute_us = static_cast<uint64_t>(1e6 * recompute_seconds(0, chunk.slot.size())) + 1;
  }
  item->importance =
      static_cast<float>(bytes.size()) / static_cast<float>(hot_bytes + chunk.cold_bytes);
  if (chunk.form == KvForm::hot) item->importance = cold ? kColdWorth : 1;
  if (cold) {
    item->key = cold_key(chunk.key);
    item->parent = chunk.key;
    item->position = {};  // it follows its hot part
    item->raw_key = {};
  }
  return bytes;
}
}  // namespace

ObjectPuts::ObjectPuts(const Parts& parts, const BlockOptions& options, Completion* result,
                       std::function<void()> idle)
    : parts_(parts),
      deadline_(clock_.now() + options.deadline),
      durability_(options.durability),
      result_(result),
      idle_(std::move(idle)) {}

void ObjectPuts::stop(const Status& why) {
  stopped_.update(why);
  for (const OpId op : requests_) parts_.submitter->cancel(op);
}

void ObjectPuts::request(const Group& group, const Submit& submit,
                         std::function<void(const Completion&)> done) {
  if (group.chunks.empty()) return;
  ++open_;
  requests_.push_back(parts_.thread->request(
      [&](OpOptions options) -> StatusOr<OpId> {
        TERRACE_RETURN_IF_ERROR(stopped_);
        options.deadline =
            std::max(std::chrono::ceil<milliseconds>(deadline_ - clock_.now()), milliseconds(1));
        options.priority = Priority::store;
        options.place.home = group.home;
        return submit(options);
      },
      [this, done = std::move(done)](const Completion& completion) {
        done(completion);
        end_request();
      }));
}

void ObjectPuts::end_request() {
  if (--open_ == 0) std::function<void()>{idle_}();  // a copy, which outlives this object
}

StatusOr<OpId> ObjectPuts::put(const Group& group, bool cold, const OpOptions& given) const {
  const size_t count = group.chunks.size();
  std::vector<Fragment> fragments(count);
  std::vector<SectionSpec> sections(count);
  std::vector<PutItem> items(count);
  for (size_t i = 0; i < count; ++i) {
    const SavedChunk& chunk = *group.chunks[i];
    PutItem& item = items[i];
    item = {.key = chunk.key,
            .fragments = {&fragments[i], 1},
            .raw_key = chunk.raw_key,
            .recompute_us = chunk.recompute_us,
            .retention = *chunk.retention,
            .parent = chunk.parent,
            .position = chunk.position,
            .claim_stamp = chunk.claim_stamp};
    std::span<const std::byte> bytes = chunk.slot;
    if (chunk.cold_bytes > 0) {
      bytes = describe_part(chunk, cold, &item);
      sections[i].bytes = bytes.size();
      item.sections = {&sections[i], 1};
    } else {
      item.sections = chunk.sections;
    }
    fragments[i] = parts_.ring->fragment(0, bytes);
  }
  PutOptions options;
  static_cast<OpOptions&>(options) = given;
  options.durability = durability_;
  options.replace = group.repair == Repair::replace;
  return parts_.submitter->put(group.ns, items, options);
}

void ObjectPuts::start(const Group& group) {
  const auto submit = [&](const OpOptions& options) { return put(group, false, options); };
  request(group, submit, [this, group](const Completion& done) {
    const bool out_of_reach =
        parts_.ring->in_mirror(group.chunks[0]->slot) &&
        std::ranges::count(done.key_codes, StatusCode::kFailedPrecondition) > 0;
    if (out_of_reach) {
      result_->bytes += done.bytes;
    } else {
      take_status(done);
    }
    Group again = none_of(group);
    Group with_cold = none_of(group), unsure = none_of(group), kept = none_of(group);
    for (size_t i = 0; i < group.chunks.size(); ++i) {
      SavedChunk* const chunk = group.chunks[i];
      const StatusCode code = result_->key_codes[chunk->index] = key_code(done, i);
      if (out_of_reach && !is_stored(code)) {
        again.chunks.push_back(chunk);
      } else if (code == StatusCode::kAlreadyExists && group.repair == Repair::replace) {
        kept.chunks.push_back(chunk);
      } else if (is_stored(code) && chunk->cold_bytes > 0) {
        with_cold.chunks.push_back(chunk);
      } else if (code == StatusCode::kAlreadyExists && chunk->coded != nullptr &&
                 group.repair == Repair::none) {
        unsure.chunks.push_back(chunk);
      } else {
        end(*chunk, code);
      }
    }
    put_from_host(again);
    put_cold(with_cold);
    check_whole(unsure);
    erase_and_put(std::move(kept));
  });
}

/// For chunks in the ring's mirror whose node does not reach it, as after the failure of their
/// home.
void ObjectPuts::put_from_host(const Group& group) {
  if (group.chunks.empty()) return;
  std::vector<CopyPiece> pieces;
  for (SavedChunk* const chunk : group.chunks) {
    const std::span<std::byte> from = std::exchange(chunk->slot, parts_.ring->on_host(chunk->slot));
    pieces.push_back({chunk->slot.data(), from.data(), from.size()});
  }
  ++open_;
  parts_.copies->start(pieces, std::nullopt, [this, group](const Status& copied) {
    parts_.thread->post([this, group, copied] {
      stopped_.update(copied);
      start(group);
      end_request();
    });
  });
}

void ObjectPuts::put_cold(const Group& group) {
  const auto submit = [&](const OpOptions& options) { return put(group, true, options); };
  request(group, submit, [this, group](const Completion& done) {
    take_status(done);
    Group mixed = none_of(group);
    for (size_t i = 0; i < group.chunks.size(); ++i) {
      SavedChunk* const chunk = group.chunks[i];
      const StatusCode code = key_code(done, i);
      if (is_stored(code) && code != result_->key_codes[chunk->index] &&
          group.repair == Repair::none) {
        mixed.chunks.push_back(chunk);
      } else {
        end(*chunk, code);
      }
    }
    check_mixed(mixed);
  });
}

void ObjectPuts::look_up(const Group& group, std::function<void(const Completion&)> done) {
  const auto submit = [&](const OpOptions& given) {
    LookupOptions options{given};
    options.uncounted = true;
    return parts_.submitter->lookup(group.ns, pairs_of(group), options);
  };
  request(group, submit, std::move(done));
}

/// Only one part of each chunk was new. If the node had the whole chunk, it keeps that.
void ObjectPuts::check_mixed(const Group& group) {
  look_up(group, [this, group](const Completion& done) {
    Group mixed = none_of(group), whole = none_of(group);
    std::vector<ChunkKey> needless;
    for (size_t i = 0; i < group.chunks.size(); ++i) {
      SavedChunk* const chunk = group.chunks[i];
      const bool is_whole =
          i * 2 < done.keys.size() && done.keys[2 * i].bytes == chunk->slot.size();
      (is_whole ? whole : mixed).chunks.push_back(chunk);
      if (is_whole) needless.push_back(cold_key(chunk->key));
    }
    const auto erase = [&](const OpOptions& options) {
      return parts_.submitter->erase(group.ns, needless, options);
    };
    request(whole, erase, [this, whole](const Completion&) {
      for (const SavedChunk* chunk : whole.chunks) end(*chunk, StatusCode::kAlreadyExists);
    });
    replace(std::move(mixed));
  });
}

/// The keys of these whole chunks exist, but may be those of hot parts that have lost their cold
/// ones.
void ObjectPuts::check_whole(const Group& group) {
  look_up(group, [this, group](const Completion& done) {
    Group alone = none_of(group);
    for (size_t i = 0; i < group.chunks.size(); ++i) {
      SavedChunk* const chunk = group.chunks[i];
      if (done.status.ok() && done.keys[2 * i].bytes != chunk->slot.size() &&
          done.keys[2 * i + 1].code == StatusCode::kNotFound) {
        alone.chunks.push_back(chunk);
      } else {
        end(*chunk, StatusCode::kAlreadyExists);
      }
    }
    replace(std::move(alone));
  });
}

/// Only once. If another writer interferes, the next load finds a foreign cold part and erases it.
void ObjectPuts::replace(Group group) {
  group.repair = Repair::replace;
  start(group);
}

/// For a node of an earlier release, which cannot replace an object.
void ObjectPuts::erase_and_put(Group group) {
  group.repair = Repair::erased;
  const auto submit = [&](const OpOptions& options) {
    return parts_.submitter->erase(group.ns, pairs_of(group), options);
  };
  request(group, submit, [this, group](const Completion&) { start(group); });
}

void ObjectPuts::take_status(const Completion& put) {
  if (!put.status.ok()) result_->status = put.status;
  result_->bytes += put.bytes;
}

void ObjectPuts::end(const SavedChunk& chunk, StatusCode code) {
  result_->key_codes[chunk.index] = code;
  parts_.ring->give_back(chunk.slot);
}
}  // namespace terrace
