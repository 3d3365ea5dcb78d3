#include "client/copies/copier.h"

#include <algorithm>
#include <map>
#include <string>
#include <utility>

#include "base/limits.h"
#include "base/system/buffer.h"
#include "client/copies/node_calls.h"
#include "client/session/put_codes.h"

namespace terrace {
namespace {

/// Small, because the engine's loads share the connections.
constexpr uint64_t kCopyBatchBytesMax = 8 * kMiB;
/// A batch beyond this size gets a deadline by its size, in place of the client's default.
constexpr uint64_t kCopyLargeBytes = 64 * kMiB;
constexpr uint64_t kCopyBytesPerMs = 4 * kKiB;
/// A put without bytes waits so long if the target has just evicted its object.
constexpr milliseconds kCopyClaimDeadline{2'000};

struct CopiedObject {
  ChunkKey key;
  uint64_t generation = 0;  // on the source
  ObjectDescription description{};
  bool on_target = false;
  bool lacks_pin = false;  // on the target
  Fragment place{};        // in the buffer
};

/// Objects that one fetch reads and one put stores.
struct CopyBatch {
  std::vector<CopiedObject> objects;
  uint32_t layer_input_bytes = 0;
  Durability durability = Durability::memory;
  uint64_t offset = 0;  // in the buffer
  uint64_t bytes = 0;
  bool has_bytes = true;
  uint64_t put = 0;  // its ticket

  std::vector<ChunkKey> keys() const {
    std::vector<ChunkKey> all(objects.size());
    for (size_t i = 0; i < all.size(); ++i) all[i] = objects[i].key;
    return all;
  }
  /// A node takes the keys of one fetch for consecutive blocks, and would link two prompts.
  bool leads_to(const ObjectDescription& next) const {
    if (objects.empty()) return true;
    const CopiedObject& last = objects.back();
    return next.parent == last.key || (!next.parent && !last.description.parent);
  }
  milliseconds deadline() const {
    if (!has_bytes) return kCopyClaimDeadline;
    return milliseconds(bytes > kCopyLargeBytes ? bytes / kCopyBytesPerMs : 0);
  }
};

/// Whether more requests to the node are in vain, or would each take their whole deadline.
bool ends_copying(const Status& status) {
  return status.code() == StatusCode::kUnavailable || status.code() == StatusCode::kCancelled ||
         status.code() == StatusCode::kDeadlineExceeded;
}

/// Whether the source has lost or replaced the object since the copier first saw it.
bool is_outdated(const CopiedObject& object, const KeyInfo& now) {
  return now.code == StatusCode::kNotFound ||
         (held_by_node(now) && now.generation != object.generation);
}

/// Fetches a batch into one half of the buffer while the target stores the other half.
class BufferedCopier final : public Copier {
 public:
  BufferedCopier(Submitter* submitter, bool grows)
      : submitter_(submitter), grows_(grows), calls_(submitter) {}
  ~BufferedCopier() override { release_buffer(); }

  Status allocate(uint64_t bytes) {
    TERRACE_ASSIGN_OR_RETURN(AlignedBuffer buffer, AlignedBuffer::allocate(bytes));
    TERRACE_ASSIGN_OR_RETURN(const RegionId region, submitter_->register_memory(buffer.span()));
    release_buffer();
    buffer_ = std::move(buffer);
    region_ = region;
    return ok_status();
  }

  CopyResult copy(const CopyJob& job) override {
    job_ = &job;
    std::span<const ChunkKey> rest = job.keys;
    while (!rest.empty() && !ended()) {
      const auto page = rest.first(std::min(rest.size(), NodeCalls::kKeysPerCall));
      rest = rest.subspan(page.size());
      copy_page(page);
    }
    finish_put();
    fail(rest, result_.status);
    return std::exchange(result_, {});
  }

  void cancel() override { calls_.cancel(); }

 private:
  void release_buffer() {
    // No operation uses the buffer, so it may be freed also if the client is closed or busy.
    if (buffer_.size() > 0) (void)submitter_->unregister_memory(region_);
  }

  bool ended() const { return result_.failed_node != kAnyNode; }

  void fail(std::span<const ChunkKey> keys, const Status& why) {
    result_.failed += keys.size();
    result_.failed_keys.insert(result_.failed_keys.end(), keys.begin(), keys.end());
    result_.status.update(why);
  }

  /// Ends the job, and returns `why`.
  Status give_up(NodeId node, const Status& why) {
    if (!ended()) result_.failed_node = node;
    result_.status.update(why);
    return why;
  }

  void copy_page(std::span<const ChunkKey> keys) {
    StatusOr<std::vector<CopiedObject>> objects = missing_objects(keys);
    if (!objects.ok()) return fail(keys, objects.status());
    const uint64_t bytes_max = std::min<uint64_t>(buffer_.size() / 2, kCopyBatchBytesMax);
    CopyBatch batch;
    for (CopiedObject& object : *objects) {
      const ObjectDescription& description = object.description;
      const uint64_t bytes = total_bytes(description.sections);
      const uint32_t input_bytes = layer_input_bytes(description);
      const Durability durability =
          job_->keeps_source ? Durability::memory : description.durability;
      if (batch.bytes + bytes > bytes_max || input_bytes != batch.layer_input_bytes ||
          durability != batch.durability || !batch.leads_to(description)) {
        copy_batch(std::exchange(batch, {}));
      }
      batch.layer_input_bytes = input_bytes;
      batch.durability = durability;
      batch.bytes += bytes;
      batch.objects.push_back(std::move(object));
    }
    copy_batch(std::move(batch));
  }

  /// The objects of the source that the target lacks. If the source leaves, also those that the
  /// target has with weaker guarantees.
  StatusOr<std::vector<CopiedObject>> missing_objects(std::span<const ChunkKey> keys) {
    const auto on_target = calls_.lookup(job_->to, job_->ns, keys);
    if (!on_target.ok()) return give_up(job_->to, on_target.status());
    const auto present =
        static_cast<size_t>(std::count_if(on_target->begin(), on_target->end(), held_by_node));
    std::vector<CopiedObject> objects;
    if (job_->keeps_source && present == keys.size()) {
      result_.present += present;
      return objects;
    }
    const auto on_source = calls_.lookup(job_->from, job_->ns, keys);
    if (!on_source.ok()) return give_up(job_->from, on_source.status());
    CopyBatch wanted;
    for (size_t i = 0; i < keys.size(); ++i) {
      if (job_->keeps_source && held_by_node((*on_target)[i])) {
        ++result_.present;
      } else if (held_by_node((*on_source)[i])) {
        wanted.objects.push_back({keys[i], (*on_source)[i].generation});
        wanted.objects.back().on_target = held_by_node((*on_target)[i]);
      }
    }
    if (wanted.objects.empty()) return objects;
    auto described = calls_.describe(job_->from, job_->ns, wanted.keys());
    if (!described.ok()) return give_up(job_->from, described.status());
    for (size_t i = 0; i < described->size(); ++i) {
      wanted.objects[i].description = std::move((*described)[i]);
      if (!wanted.objects[i].description.sections.empty()) {
        objects.push_back(std::move(wanted.objects[i]));
      }
    }
    if (job_->keeps_source || present == 0) return objects;
    return unclaimed(std::move(objects));
  }

  /// What the target has may be a replica, which it evicts first. A put makes it an original. That
  /// put offers no bytes, because the target needs none. Returns the objects that still need a
  /// copy.
  StatusOr<std::vector<CopiedObject>> unclaimed(std::vector<CopiedObject> objects) {
    CopyBatch all{std::move(objects)};
    const auto theirs = calls_.describe(job_->to, job_->ns, all.keys());
    if (!theirs.ok()) return give_up(job_->to, theirs.status());
    std::vector<CopiedObject> rest;
    std::map<uint32_t, CopyBatch> claims;  // by layer_input_bytes
    for (size_t i = 0; i < theirs->size(); ++i) {
      CopiedObject& object = all.objects[i];
      const ObjectDescription& ours = object.description;
      object.lacks_pin = object.on_target && ours.retention.pin && !(*theirs)[i].retention.pin;
      object.place = {0, region_, 0, total_bytes(ours.sections)};
      const bool enough = object.on_target && !object.lacks_pin &&
                          (*theirs)[i].durability >= ours.durability &&
                          object.place.length <= buffer_.size();
      (enough ? claims[layer_input_bytes(ours)].objects : rest).push_back(std::move(object));
    }
    for (auto& [input_bytes, claim] : claims) {
      claim.layer_input_bytes = input_bytes;
      claim.has_bytes = false;
      start_put(&claim);
      const Completion done = calls_.finish(claim.put);
      for (size_t i = 0; i < claim.objects.size(); ++i) {
        const bool claimed = key_code(done, i) == StatusCode::kAlreadyExists;
        result_.present += claimed;
        if (!claimed) rest.push_back(std::move(claim.objects[i]));
      }
    }
    return rest;
  }

  /// 0: the object is a chunk, or a raw object.
  uint32_t layer_input_bytes(const ObjectDescription& description) const {
    const SectionSpec& first = description.sections.front();
    if (first.kind != SectionKind::auxiliary) return 0;
    const auto ns = submitter_->namespaces().find(job_->ns);
    if (!ns.ok() || (*ns)->tokens_per_chunk == 0) return 0;
    const auto bytes = static_cast<uint32_t>(first.bytes / (*ns)->tokens_per_chunk);
    // A raw object may have such sections too. Its namespace has no layer inputs.
    return for_layer_inputs(*ns, bytes).ok() ? bytes : 0;
  }

  void copy_batch(CopyBatch batch) {
    if (batch.objects.empty()) return;
    Status status = ended() ? result_.status : find_room(&batch);
    if (status.ok()) status = fetch(&batch);
    finish_put();
    if (status.ok() && ended()) status = result_.status;
    if (!status.ok()) return fail(batch.keys(), status);
    if (batch.objects.empty()) return;
    // A node ignores the pin of a put whose object it has.
    erase_on_target(batch, [&batch](size_t i) { return batch.objects[i].lacks_pin; });
    start_put(&batch);
    storing_ = std::move(batch);
  }

  Status find_room(CopyBatch* batch) {
    const uint64_t half = buffer_.size() / 2;
    if (batch->bytes > half || storing_.bytes > half) finish_put();
    if (batch->bytes > buffer_.size()) {
      if (!grows_) {
        return error(StatusCode::kResourceExhausted,
                     "an object of " + std::to_string(batch->bytes) + " bytes does not fit into " +
                         "copy_buffer_bytes=" + std::to_string(buffer_.size()));
      }
      TERRACE_RETURN_IF_ERROR(allocate(batch->bytes));
    }
    batch->offset = storing_.bytes > 0 && storing_.offset == 0 ? half : 0;
    uint64_t offset = batch->offset;
    for (CopiedObject& object : batch->objects) {
      object.place = {0, region_, offset, total_bytes(object.description.sections)};
      offset += object.place.length;
    }
    return ok_status();
  }

  /// Leaves in the batch the objects whose bytes are in the buffer.
  Status fetch(CopyBatch* batch) {
    std::vector<FetchItem> items;
    items.reserve(batch->objects.size());
    for (const CopiedObject& object : batch->objects) {
      items.push_back({object.key, {&object.place, 1}});
    }
    FetchOptions wanted;
    wanted.uncounted = true;
    wanted.layer_input_bytes = batch->layer_input_bytes;
    wanted.deadline = batch->deadline();
    const Completion done =
        calls_.finish(calls_.start(job_->from, wanted, [&](const auto& options) {
          return submitter_->fetch(job_->ns, items, options);
        }));
    if (ends_copying(done.status)) return give_up(job_->from, done.status);
    // The bytes of an object that was replaced meanwhile do not match its description.
    const auto now = calls_.lookup(job_->from, job_->ns, batch->keys());
    if (!now.ok()) return give_up(job_->from, now.status());
    std::vector<CopiedObject> fetched;
    for (size_t i = 0; i < items.size(); ++i) {
      const StatusCode code = key_code(done, i);
      if (code == StatusCode::kNotFound || is_outdated(batch->objects[i], (*now)[i])) continue;
      if (code == StatusCode::kOk) {
        fetched.push_back(std::move(batch->objects[i]));
      } else {
        fail({&items[i].key, 1}, done.status);
      }
    }
    batch->objects = std::move(fetched);
    return ok_status();
  }

  void start_put(CopyBatch* batch) {
    std::vector<PutItem> items;
    for (const CopiedObject& object : batch->objects) {
      const ObjectDescription& description = object.description;
      PutItem& item = items.emplace_back(
          PutItem{object.key, description.sections, {&object.place, 1}, description.raw_key});
      item.recompute_us = description.recompute_us;
      item.importance = description.importance;
      item.retention = description.retention;
      item.retention.pin = description.retention.pin && !job_->keeps_source;
      item.parent = description.parent;
      item.purge_stamp = description.purge_stamp;
      // A later drain of the target needs the position to keep the conversation together.
      if (!job_->keeps_source) item.stored_position = description.position;
    }
    PutOptions wanted;
    wanted.sources_ready = batch->has_bytes;
    wanted.copy = job_->keeps_source;
    wanted.durability = batch->durability;
    wanted.layer_input_bytes = batch->layer_input_bytes;
    wanted.deadline = batch->deadline();
    batch->put = calls_.start(job_->to, wanted, [&](const PutOptions& options) {
      return submitter_->put(job_->ns, items, options);
    });
  }

  void finish_put() {
    CopyBatch batch = std::exchange(storing_, {});
    if (batch.objects.empty()) return;
    const Completion done = calls_.finish(batch.put);
    Status status = done.status;
    std::vector<StatusCode> codes(batch.objects.size());
    for (size_t i = 0; i < codes.size(); ++i) codes[i] = key_code(done, i);
    // A node refuses a durability for which it has no tier.
    while (batch.durability != Durability::memory && status.code() == StatusCode::kUnavailable) {
      batch.durability =
          batch.durability == Durability::shared ? Durability::nvme : Durability::memory;
      start_put(&batch);
      const Completion again = calls_.finish(batch.put);
      status = again.status;
      for (size_t i = 0; i < codes.size(); ++i) {
        if (!is_stored(codes[i])) codes[i] = key_code(again, i);
      }
    }
    if (ends_copying(status)) (void)give_up(job_->to, status);
    for (size_t i = 0; i < codes.size(); ++i) {
      if (codes[i] == StatusCode::kOk) {
        ++result_.copied;
        result_.bytes += batch.objects[i].place.length;
      } else if (codes[i] == StatusCode::kAlreadyExists) {
        ++result_.present;
      } else {
        fail({&batch.objects[i].key, 1}, status);
      }
    }
    if (!ended()) undo_outdated(batch, codes);
  }

  /// An erase may have reached the target before the copy. The copy must not bring the object back.
  void undo_outdated(const CopyBatch& batch, std::span<const StatusCode> codes) {
    const auto now = calls_.lookup(job_->from, job_->ns, batch.keys());
    if (!now.ok()) return;  // the copies may be all that is left
    erase_on_target(batch, [&](size_t i) {
      return codes[i] == StatusCode::kOk && is_outdated(batch.objects[i], (*now)[i]);
    });
  }

  template <class Chosen>
  void erase_on_target(const CopyBatch& batch, const Chosen& chosen) {
    std::vector<ChunkKey> keys;
    for (size_t i = 0; i < batch.objects.size(); ++i) {
      if (chosen(i)) keys.push_back(batch.objects[i].key);
    }
    if (keys.empty()) return;
    const Completion done =
        calls_.finish(calls_.start(job_->to, OpOptions(), [&](const OpOptions& options) {
          return submitter_->erase(job_->ns, keys, options);
        }));
    if (ends_copying(done.status)) (void)give_up(job_->to, done.status);
  }

  Submitter* const submitter_;
  const bool grows_;
  NodeCalls calls_;
  AlignedBuffer buffer_;
  RegionId region_{};
  // Of the running job.
  const CopyJob* job_ = nullptr;
  CopyResult result_;
  CopyBatch storing_;  // its put is in flight, unless it is empty
};
}  // namespace

StatusOr<std::unique_ptr<Copier>> Copier::create(Submitter* submitter, uint64_t buffer_bytes,
                                                 bool grows) {
  auto copier = std::make_unique<BufferedCopier>(submitter, grows);
  TERRACE_RETURN_IF_ERROR(copier->allocate(buffer_bytes));
  return std::unique_ptr<Copier>(std::move(copier));
}
}  // namespace terrace
