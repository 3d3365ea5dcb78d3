// The description of an object that a client puts, and the handle for writing it.
#pragma once
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/chunk_key.h"
#include "base/prompt_position.h"
#include "base/retention.h"
#include "storage/format/object_format.h"
#include "storage/format/object_hints.h"
#include "storage/policy/learned/prompt_use.h"

namespace terrace {

class Puts;
struct Put;

struct PutSpec {
  NamespaceId ns{};
  ChunkKey key;
  std::string raw_key;
  std::string user_meta;
  std::vector<SectionSpec> sections;
  Durability durability = Durability::memory;
  WorthHint worth;  // of a duplicate: ignored, like `retention`
  Retention retention;
  std::optional<ChunkKey> parent;       // the block before it in its prompt
  PromptPosition position;              // no other tenant or model may have these names
  QueuedRequestSearch queued_requests;  // may be empty; valid until the writer is destroyed
  /// Another node has the object too, so eviction prefers it. A put without this, also a duplicate,
  /// makes it an original. So does a restart.
  bool copy = false;
  /// Of a copy: ObjectTraits::purge_stamp of its source. A purge that has come since refuses it.
  std::optional<uint64_t> purge_stamp;
  /// An engine saves a claimed object again. Its age is unknown, so a maximum age refuses it.
  bool is_second_save = false;
  /// The put is no duplicate: it replaces the object with its key. The new object has the pin and
  /// the durability of that one and of its other part (base/cold_key.h), if they are stronger.
  bool replace = false;
  Nanos patience{0};  // how long the put may wait for space in DRAM
  uint64_t pinned_bytes_max =
      ~uint64_t{0};  // quota of the namespace's pinned bytes, for retention.pin
};

/// An object that is being written. It is invisible until its commit has completed. The caller owns
/// the writer and keeps it at one address. Destroying it without a commit abandons the put and
/// frees its space.
class ChunkWriter {
 public:
  ChunkWriter() = default;
  ChunkWriter(const ChunkWriter&) = delete;
  ChunkWriter& operator=(const ChunkWriter&) = delete;
  ~ChunkWriter();  // storage/requests/puts.cc
  const ObjectLayout& layout() const { return *layout_; }

 private:
  friend class Puts;
  Puts* puts_ = nullptr;  // null: it was never opened
  std::shared_ptr<Put> put_;
  const ObjectLayout* layout_ = nullptr;  // of the put
};
}  // namespace terrace
