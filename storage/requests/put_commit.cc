// Commits a put. Its durability says which copy must be complete before the client gets the answer.
#include <string>
#include <utility>

#include "storage/catalog/object_catalog.h"
#include "storage/dram/arena.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/first_use_verifier.h"
#include "storage/placement/nvme_writer.h"
#include "storage/placement/shared_publisher.h"
#include "storage/placement/write_back.h"
#include "storage/requests/puts.h"
#include "storage/shared/shared_tier.h"

namespace terrace {
namespace {

Status invalid_commit(const std::string& what) {
  return error(StatusCode::kInvalidArgument, "put: " + what);
}
}  // namespace

Status Puts::commit(ChunkWriter* writer, Op* op) {
  const std::shared_ptr<Put> put = writer->put_;
  if (put->space == nullptr || put->committing)
    return invalid_commit("commit of a put that is not open");
  if (put->missing > 0) return invalid_commit(std::to_string(put->missing) + " units did not land");
  put->op = op;
  put->committing = true;
  put->header.generation = store_.catalog->next_generation();
  RetentionRecord kept = retention_record_of(put->spec.retention, unix_seconds());
  const uint32_t old = store_.index.find(put->spec.ns, put->spec.key);
  kept.pinned |= old != kNoEntry && store_.index[old].retained;
  set_hints(&put->header, kept, pack_worth(put->spec.worth));
  if (put->spec.durability == Durability::memory) {
    publish(put, nullptr);
    store_.later([this, put] { finish(put, ok_status()); });
    return ok_status();
  }
  if (put->spec.durability == Durability::shared) {
    commit_shared(put);
    return ok_status();
  }
  NvmeWriteSpec spec;
  spec.header = put->header;
  spec.header_bytes = put->header_bytes;
  spec.logical_bytes = put->logical_bytes;
  spec.source = put->space;
  spec.early = std::move(put->early);
  spec.durable = true;
  spec.header_unused = true;
  spec.priority = IoPriority::foreground;
  spec.done = [this, put](StatusOr<NvmeCopy> result) {
    if (result.ok()) {
      publish(put, &*result);
      finish(put, ok_status());
      return;
    }
    store_.metrics.puts_failed_device.add();
    finish(put, result.status());
    over(put);
  };
  store_.nvme_writer->start(std::move(spec));
  return ok_status();
}

/// The object becomes visible on this node once the shared tier has it, or has refused it.
void Puts::commit_shared(const std::shared_ptr<Put>& put) {
  SharedSource source;
  source.ns = put->spec.ns;
  source.header = put->header;
  put->space->memory(put->header_bytes, put->stored_bytes - put->header_bytes, &source.data);
  source.holds = {put->space};
  const auto done = [this, put](const Status& result) {
    if (result.ok()) {
      publish(put, nullptr);
      finish(put, ok_status());
      return;
    }
    // kAborted: the key was erased. kDataLoss: the bytes in DRAM are damaged.
    if (result.code() != StatusCode::kAborted) store_.metrics.puts_failed_device.add();
    if (result.code() != StatusCode::kAborted && result.code() != StatusCode::kDataLoss) {
      return keep_here(put, result);
    }
    finish(put, result);
    over(put);
  };
  const Status started =
      store_.shared->publish(std::move(source), SharedPriority::foreground, done);
  if (!started.ok()) store_.later([done, started] { done(started); });
}

void Puts::keep_here(const std::shared_ptr<Put>& put, const Status& why) {
  // An object that is there is durable on a device that does not answer: the new one may not
  // replace it.
  if (store_.index.find(put->spec.ns, put->spec.key) == kNoEntry) {
    const uint32_t id = make_visible(put);
    if (store_.config.write_through) store_.write_back->write_through(id);
    finish(put, error(why.code(),
                      "put: only this node has the object, not the shared tier: " + why.message()));
  } else {
    finish(put, why);
  }
  over(put);
}

uint32_t Puts::make_visible(const std::shared_ptr<Put>& put) {
  put->header.extents.clear();  // only the header on NVMe has them
  put->reserved.reset();
  const uint32_t id = store_.catalog->publish_in_dram(put->header, put->header_bytes, put->space);
  store_.catalog->set_copy(id, put->spec.copy);
  link_to_prompt(put->spec, id);
  store_.metrics.writes[kDram].add();
  store_.metrics.write_bytes[kDram].add(put->logical_bytes);
  store_.update_gauges();
  return id;
}

/// The puts of one prompt run at the same time, and end in any order.
void Puts::link_to_prompt(const PutSpec& spec, uint32_t id) {
  constexpr size_t kEarlyChildrenMax = 64;
  if (const auto own = lines_.find({spec.ns, spec.key}); own != lines_.end()) {
    for (const ChunkKey& key : std::exchange(own->second.children, {})) {
      const uint32_t child = store_.index.find(spec.ns, key);
      if (child != kNoEntry) store_.policy->follows(child, id);
    }
  }
  if (!spec.parent || *spec.parent == spec.key) return;
  const uint32_t parent = store_.index.find(spec.ns, *spec.parent);
  if (parent != kNoEntry) return store_.policy->follows(id, parent);
  const auto line = lines_.find({spec.ns, *spec.parent});
  if (line != lines_.end() && line->second.children.size() < kEarlyChildrenMax) {
    line->second.children.push_back(spec.key);
  }
}

void Puts::publish(const std::shared_ptr<Put>& put, const NvmeCopy* copy) {
  const uint32_t id = make_visible(put);
  if (copy != nullptr) store_.catalog->attach_nvme(id, *copy);
  store_.metrics.puts_committed.add();
  if (copy == nullptr && store_.config.write_through) store_.write_back->write_through(id);
  over(put);
}

void Puts::answer_duplicate(const std::shared_ptr<Put>& put, uint32_t id) {
  // A copy is no use by an engine.
  if (!put->spec.copy) {
    store_.catalog->touch(id);
    store_.catalog->set_copy(id, false);
  }
  link_to_prompt(put->spec, id);
  const std::shared_ptr<ArenaSpace>& space = store_.dram_copy(id);
  if (space != nullptr && !space->verified() && !store_.index[id].has(IndexEntry::on_nvme)) {
    // The only copy is from an earlier run and was not verified since. The client still has the
    // bytes, so it must not be told that the node has them before that is certain.
    store_.first_use->verify(id, true, [this, put](const Status& good) {
      const uint32_t now = store_.index.find(put->spec.ns, put->spec.key);
      if (good.ok() && now != kNoEntry) return answer_duplicate(put, now);
      finish(put, error(StatusCode::kAborted, "put: the copy that was there is gone: again"));
    });
    return;
  }
  const Durability asked = put->spec.durability;
  const IndexEntry& entry = store_.index[id];
  const bool durable =
      entry.has(IndexEntry::durable) && store_.nvme->serves({&entry.first_extent, 1});
  if (asked == Durability::memory || (asked == Durability::nvme && durable)) {
    store_.metrics.puts_deduplicated.add();
    store_.later([this, put] { finish(put, StatusCode::kAlreadyExists); });
    return;
  }
  const auto done = [this, put](const Status& result) {
    if (result.ok()) {
      store_.metrics.puts_deduplicated.add();
    } else if (result.code() != StatusCode::kAborted) {  // an erase causes kAborted
      store_.metrics.puts_failed_device.add();
    }
    const bool evicted = result.code() == StatusCode::kNotFound;  // while it was being written
    if (result.ok()) return finish(put, StatusCode::kAlreadyExists);
    finish(put, evicted ? error(StatusCode::kAborted, "put: the copy was evicted: again") : result);
  };
  if (asked == Durability::nvme) return store_.write_back->make_durable(id, done);
  store_.shared_publisher->share(id, SharedPriority::foreground, done);
}
}  // namespace terrace
