// The running puts: which one writes a key, and which ones wait for it. Thread-confined.
#pragma once
#include <cstdint>
#include <list>
#include <memory>
#include <optional>
#include <unordered_map>
#include <vector>

#include "storage/catalog/store_parts.h"
#include "storage/placement/nvme_writer.h"
#include "storage/requests/chunk_writer.h"
#include "storage/requests/space_queue.h"
#include "storage/types/object_name.h"

namespace terrace {

/// One put, from its admission to its commit. The writer and the running steps share it, so that
/// the writer can be destroyed at any time.
struct Put {
  PutSpec spec;             // without its sections, which are in the header
  bool has_source = false;  // it is a copy from another node
  /// Of its tenant when it began, because that decides the size of the header.
  std::chrono::seconds max_age{0};
  ObjectHeader header;
  std::optional<ObjectLayout> layout;
  uint64_t header_bytes = 0;
  uint64_t stored_bytes = 0;
  uint64_t logical_bytes = 0;
  std::shared_ptr<ArenaSpace> space;  // null while it waits for it, or for another put of its key
  std::shared_ptr<void> reserved;     // its bytes in the quotas, until the object counts itself
  std::shared_ptr<EarlyWrite> early;  // for durability nvme, if the device had space
  std::vector<bool> landed;           // by unit of the object
  uint32_t missing = 0;
  uint32_t prompt_unit = kNoEntry;  // PromptUnits::reserve()
  bool states_position = false;     // its client has given spec.position
  bool holds_prefix = false;        // PromptUnits::begin_put()
  Op* op = nullptr;                 // of open_writer or commit, while it runs
  bool counted = false;             // included in in_flight()
  bool committing = false;
};

class Puts {
 public:
  explicit Puts(StoreParts& store) : store_(store), spaces_(store) {}
  void stop() { spaces_.stop(); }
  /// The parent of a block in `blocks` may be a run in `runs`.
  void set_runs(NamespaceId blocks, NamespaceId runs) { runs_of_[blocks] = runs; }
  void forget_namespace(NamespaceId ns) { runs_of_.erase(ns); }
  // As the functions of ChunkStore with the same names.
  Status open_writer(PutSpec spec, ChunkWriter* writer, Op* op);
  void cancel_open(ChunkWriter* writer);
  std::vector<iovec> memory(const ChunkWriter& writer, uint32_t section, uint64_t offset,
                            uint64_t bytes) const;
  Status landed(ChunkWriter* writer, uint32_t section, uint32_t first_unit,
                std::span<const uint32_t> crcs, std::span<const uint32_t> computed);
  Status commit(ChunkWriter* writer, Op* op);
  /// The writer was destroyed. Ends the put, unless its commit has begun.
  void abandon(const std::shared_ptr<Put>& put);
  uint32_t in_flight() const { return in_flight_; }
  /// A put of this object is running, and may make it visible.
  bool writing(const ObjectName& name) const { return lines_.contains(name); }

 private:
  StatusOr<std::shared_ptr<Put>> open(PutSpec spec, Op* op);
  struct Line {  // the puts of one key
    std::shared_ptr<Put> first;
    std::list<std::shared_ptr<Put>> waiting;
    std::vector<ObjectName> children;  // became visible before this object, their parent
  };
  Status validate(const PutSpec& spec) const;
  uint32_t readable(const PutSpec& spec) const;
  std::vector<uint32_t> replaced_by(const PutSpec& spec) const;
  Durability durability_of(const PutSpec& spec) const;
  Status check_durability(const PutSpec& spec) const;
  static RetentionRecord retention_of(const Put& put, int64_t now_s);
  Status check_not_purged(const PutSpec& spec) const;
  bool undo_if_purged(const PutSpec& spec, uint32_t id);
  Status check_quotas(const Put& put) const;
  std::shared_ptr<void> reserve(const Put& put);
  /// OK: the put is the first of its line. Its Op completes when it has its space, or gets none.
  Status take_space(const std::shared_ptr<Put>& put);
  void hold_prefix(Put* put, bool holds);
  std::optional<uint16_t> device_for(const Put& put);
  void space_came(const std::shared_ptr<Put>& put, std::shared_ptr<ArenaSpace> space);
  /// Counts the refusal.
  Status no_room(const Put& put);
  void count_refusal(const Put& put);
  /// Writes units that have landed, [offset, offset + bytes) of the object, to the device.
  void write_landed(const Put& put, const ObjectLayout& layout, uint64_t offset, uint64_t bytes);
  /// The object exists already. Completes the put once the object is as durable as requested.
  void answer_duplicate(const std::shared_ptr<Put>& put, uint32_t id);
  void commit_shared(const std::shared_ptr<Put>& put);
  void publish(const std::shared_ptr<Put>& put, const NvmeCopy* copy);
  uint32_t make_visible(const std::shared_ptr<Put>& put);
  /// Tells the policy which object `id` follows, and which ones follow it.
  void link_to_prompt(const PutSpec& spec, uint32_t id);
  /// The shared tier did not take the object. It stays on this node, and the client hears that.
  void keep_here(const std::shared_ptr<Put>& put, const Status& why);
  /// The first put of a line has ended. Answers the waiting puts, or continues with the next one.
  void over(const std::shared_ptr<Put>& put);
  void finish(const std::shared_ptr<Put>& put, Status result);
  void count(Put& put);
  void forget(Put& put);

  StoreParts& store_;
  std::unordered_map<ObjectName, Line, ObjectNameHash> lines_;
  SpaceQueue spaces_;
  std::unordered_map<NamespaceId, NamespaceId> runs_of_;
  uint32_t in_flight_ = 0;
  uint64_t bytes_in_flight_ = 0;
};
}  // namespace terrace
