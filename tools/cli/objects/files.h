// Stores files as raw objects, fetches them and compares them, through a client. Blocking;
// single-threaded.
#pragma once
#include <array>
#include <functional>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/system/buffer.h"
#include "client/terrace.h"
#include "tools/cli/command.h"

namespace terrace {

/// The sections for a file of `bytes` (1 to kObjectBytesMax). All have the same size, a power of
/// two from 64 KiB to 1 MiB, except that the last one has the rest. The size is the smallest with
/// at most 1024 sections.
std::vector<SectionSpec> file_sections(uint64_t bytes);

/// Called with the number of bytes that are done so far.
using OnBytes = std::function<void(uint64_t done)>;

/// A client with a namespace and registered memory for file contents.
class FileMover {
 public:
  /// `create`: also if the namespace does not exist yet. Errors as connect() and open_existing().
  static StatusOr<FileMover> open(const Globals& globals, const std::string& ns,
                                  bool create = false);

  /// The node's hit ratio leaves out all lookups and fetches from now on. For commands that do not
  /// want the object's bytes.
  void leave_uncounted() { counted_ = false; }
  /// Looks up `key`. kNotFound: there is no such object.
  StatusOr<KeyInfo> find(const ChunkKey& key);
  /// Stores the file at `path` as the object `name`. kInvalidArgument: the file is empty or larger
  /// than kObjectBytesMax.
  Status put(const std::string& path, const std::string& name, Durability durability,
             const Retention& retention = {});
  /// As put(), with `bytes` bytes generated from `seed` (tools/cli/objects/content.h).
  Status put_content(uint64_t seed, uint64_t bytes, const std::string& name, Durability durability,
                     const Retention& retention);
  /// Fetches the whole object, which must have `bytes` bytes, in windows. Passes each verified
  /// window to `take` in order; an error from `take` ends the call and is returned. Adds the bytes
  /// from each tier to `tier_bytes`. kAborted: the object was replaced, erased or evicted
  /// meanwhile; call find() for its present state. kNotFound: there is no such object. kDataLoss: a
  /// checksum was wrong.
  Status get(const ChunkKey& key, uint64_t bytes,
             const std::function<Status(std::span<const std::byte>)>& take,
             std::array<uint64_t, kTierCount>* tier_bytes = nullptr);
  Status erase(const ChunkKey& key);
  /// Whether the object has exactly the bytes of the file. kAborted: as get(), or the object does
  /// not exist any more.
  StatusOr<bool> same_as_file(const ChunkKey& key, uint64_t bytes, const std::string& path);

  Client& client() { return *client_; }
  NamespaceId ns() const { return ns_; }
  const Globals& globals() const { return globals_; }

 private:
  FileMover(Globals globals, std::unique_ptr<Client> client, NamespaceId ns)
      : globals_(std::move(globals)), client_(std::move(client)), ns_(ns) {}
  /// As find(), without counting in the hit ratio. With `lease`, the object is not evicted until
  /// release(*lease), at most for 30 s.
  StatusOr<KeyInfo> inspect(const ChunkKey& key, LeaseId* lease = nullptr);
  StatusOr<KeyInfo> look_up(const ChunkKey& key, const LookupOptions& options, LeaseId* lease);
  /// Stores the first `bytes` bytes of memory_ as the object `name`.
  Status store(uint64_t bytes, const std::string& name, Durability durability,
               const Retention& retention);
  /// Fetches [at, at + bytes) of the object into memory_.
  Status fetch(const ChunkKey& key, uint64_t at, uint64_t bytes, const FetchOptions& options,
               std::array<uint64_t, kTierCount>* tier_bytes);
  /// get() while the lease of `options` protects `object` from eviction.
  Status get_leased(const ChunkKey& key, const KeyInfo& object, const FetchOptions& options,
                    const std::function<Status(std::span<const std::byte>)>& take,
                    std::array<uint64_t, kTierCount>* tier_bytes);
  /// Makes memory_ at least `bytes` long and registered.
  Status reserve(uint64_t bytes);

  Globals globals_;
  AlignedBuffer memory_;  // declared before the client, which uses it
  std::unique_ptr<Client> client_;
  NamespaceId ns_{};
  RegionId region_{};
  bool counted_ = true;  // in the node's hit ratio
};

/// Decides whether a command tries again after another writer changed its object.
class Retries {
 public:
  explicit Retries(const Globals& globals) : limit_(milliseconds(globals.timeout_ms)) {}
  /// Returns true after a short pause if `result` is kAborted and --timeout-ms has not passed since
  /// the first kAborted.
  bool again(const Status& result);

 private:
  const Nanos limit_;
  const SystemClock clock_;
  std::optional<Nanos> first_;
};

/// The size of a file. kNotFound: it does not exist. kInvalidArgument: it is not a regular file, or
/// no object can have its size.
StatusOr<uint64_t> file_bytes(const std::string& path);
}  // namespace terrace
