// What a terrace_client is, and how the C calls report errors.
#pragma once
#include <algorithm>
#include <bit>
#include <cstddef>
#include <cstring>
#include <map>
#include <memory>
#include <mutex>
#include <span>
#include <string>

#include "client/capi/terrace.h"
#include "client/capi/terrace_blocks.h"
#include "client/capi/terrace_prompt.h"
#include "client/terrace.h"

namespace terrace::capi {

/// Finds the region of an address. Thread-safe.
class Memory {
 public:
  /// Unless the data path is RDMA, one region contains every address of this process, so that
  /// engines need not register memory. That is safe: a node can access only the bytes that an
  /// operation in flight names (client/memory/delivery_check.h).
  Status open(Client* client, DataPath path);
  Status add(std::span<std::byte> memory);
  Status remove(const void* address);
  struct Place {
    RegionId region{};
    uint64_t offset = 0;
  };
  /// kInvalidArgument: not registered, with RDMA; or address 0.
  StatusOr<Place> find(const void* address, uint64_t bytes) const;

 private:
  struct Region {
    RegionId id{};
    uint64_t bytes = 0;
  };
  Client* client_ = nullptr;
  bool registers_ = false;
  RegionId everything_{};
  mutable std::mutex mutex_;
  std::map<uintptr_t, Region> regions_;  // by first address; guarded by mutex_
};

/// Stores the status for terrace_last_error() and returns its code.
int32_t report(const Status& status);

/// The caller's structure, with defaults for the fields that its version lacks. Null: all defaults.
/// kInvalidArgument: its size is not set, so its fields would be ignored.
template <class Struct>
StatusOr<Struct> read(const Struct* from) {
  Struct out{};
  if (from == nullptr) return out;
  if (from->size < sizeof(from->size)) {
    return error(StatusCode::kInvalidArgument, "a structure of size " + std::to_string(from->size) +
                                                   ": initialize it with its _INIT macro");
  }
  std::memcpy(&out, from, std::min(from->size, sizeof(Struct)));
  return out;
}
/// Writes the fields that the caller's version of the structure has.
template <class Struct>
void write(Struct from, Struct* to) {
  from.size = std::min(to->size, sizeof(Struct));
  std::memcpy(to, &from, from.size);
}
inline std::string text(const char* from) {
  return from == nullptr ? std::string() : std::string(from);
}
inline std::span<const ChunkKey> keys_of(const uint8_t* keys, size_t count) {
  return {reinterpret_cast<const ChunkKey*>(keys), count};
}
inline std::span<const ChunkRun> runs_of(const terrace_objects& objects) {
  static_assert(sizeof(ChunkRun) == sizeof(terrace_run));
  return {reinterpret_cast<const ChunkRun*>(objects.runs), objects.run_count};
}
inline PromptPlace place_of(const terrace_objects& objects) {
  return std::bit_cast<PromptPlace>(objects.place);
}

std::vector<DeviceSegment> pool_of(std::span<const terrace_segment> segments);
inline std::vector<DeviceSegment> pool_of(const terrace_objects& objects) {
  return pool_of(std::span(objects.segments, objects.segment_count));
}
/// kInvalidArgument names a field that is out of range.
StatusOr<BlockOptions> block_options_of(const terrace_block_options* given);
StatusOr<PromptOptions> prompt_options_of(const terrace_prompt* prompt,
                                          const terrace_options* options);
std::vector<KeyInfo> infos_of(const terrace_key_info* from, size_t count);
/// kInvalidArgument: too many layers.
StatusOr<Fingerprint> fingerprint_of(const terrace_fingerprint* given);
/// Reports the result of Client::open_namespace().
int32_t open_namespace(terrace_client* client, const char* name, const Fingerprint& fingerprint,
                       uint32_t* ns);
/// Null: the defaults. kInvalidArgument names a field that is out of range.
StatusOr<Retention> retention_of(const terrace_retention* given);
/// kInvalidArgument: not a TERRACE_FORM_.
StatusOr<KvForm> form_of(int32_t given);
/// Sets the fields of a batch that only coded namespaces use. Errors of form_of().
Status read_coding(const terrace_objects& objects, BlockBatch* batch);
/// kInvalidArgument: not a terrace_durability.
StatusOr<Durability> durability_of(int32_t given);
/// The names of a put, one for each object; none if it has no names.
std::vector<std::string_view> names_of(const terrace_objects& objects);
/// Reports the result of a submitting call.
int32_t report_op(const StatusOr<OpId>& op, uint64_t* out);

terrace_result* make_result(Completion completion);
}  // namespace terrace::capi

struct terrace_client {
  std::unique_ptr<terrace::Client> client;
  terrace::capi::Memory memory;
  std::string device_name;
  terrace::ClientConfig config;
};
